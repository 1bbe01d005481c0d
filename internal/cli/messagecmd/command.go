// Package messagecmd implements unum group and unum port, with the public package message.
package messagecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/textfile"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/message"
)

const (
	// exitFailed says that a receiver could not handle the message.
	exitFailed cmdenv.Code = 1
	// exitUnknown says that the message may have been sent, as in unum tx.
	exitUnknown cmdenv.Code = 122
	// exitBrokenPipe says that the reader of the output has gone.
	exitBrokenPipe cmdenv.Code = 128 + cmdenv.Code(syscall.SIGPIPE)
	// maxRightFile is how many bytes of a file are read to find a right.
	maxRightFile = 512
)

// kind is "group" or "port".
type kind string

const group, port kind = "group", "port"

// Commands returns the two subcommands.
func Commands() []*cobra.Command {
	const rights = "\nIn place of PATH, the subcommands also take a file that holds a right from grant."
	g := &cobra.Command{
		Use: "group", Short: "Send messages to many readers, in one order",
		Long: `A group is a file in /unum. All its readers, on any node, get all its messages in one order.
Read permission allows receiving and write permission sending. Remove a group with rm.` + rights,
		Example: "  unum group create /unum/news\n  echo hello | unum group send /unum/news\n  unum group receive /unum/news --count 1",
	}
	p := &cobra.Command{
		Use: "port", Short: "Queue messages and requests for one receiver",
		Long: `A port is a file in /unum that queues messages for one receiver on any node. Senders wait while it
is full. Remove a port with rm.` + rights,
		Example: "  unum port create /unum/upper\n  unum run -d unum port serve /unum/upper -- tr a-z A-Z\n  unum port call /unum/upper hello",
	}
	for k, root := range map[kind]*cobra.Command{group: g, port: p} {
		root.AddCommand(k.create(), k.send(), k.receive(), k.ask(), k.serve(), k.show(), k.grant(), k.revoke())
	}
	g.AddCommand(&cobra.Command{
		Use: "forget PATH NAME", Short: "Remove the position of a named reader", Args: cobra.ExactArgs(2),
		Long: "Remove the position of a named reader that is not connected.", Example: "  unum group forget /unum/news indexer",
		RunE: group.run(func(cmd *cobra.Command, c *message.Channel, args []string) error {
			return c.Forget(cmd.Context(), args[0])
		}),
	})
	return []*cobra.Command{g, p}
}

// choose returns the text for a group or the one for a port.
func (k kind) choose(forGroup, forPort string) string {
	if k == port {
		return forPort
	}
	return forGroup
}

// example returns the help's example, in which each % stands for a subcommand's start and each @ for a path.
func (k kind) example(lines string) string {
	return "  " + strings.NewReplacer("%", "unum "+string(k), "@", k.choose("/unum/news", "/unum/work"), "\n", "\n  ").Replace(lines)
}

// run returns a RunE that opens the first argument and passes the others on.
func (k kind) run(f func(*cobra.Command, *message.Channel, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if err := refuseRights(args...); err != nil {
			return err
		}
		// After a migration the shell stands in for this program's executable, which is in memory. A restored job may
		// hold only files that it held before.
		if shell, err := os.Open("/bin/sh"); err == nil {
			defer shell.Close()
		}
		c, err := k.open(cmd.Context(), args[0])
		if err == nil {
			defer c.Close()
			err = f(cmd, c, args[1:])
		}
		return report(cmd, args[0], err)
	}
}

// refuseRights keeps rights out of arguments, which other users can see, and out of error messages.
func refuseRights(args ...string) error {
	if slices.ContainsFunc(args, func(a string) bool { return strings.HasPrefix(a, message.RightPrefix) }) {
		return errors.New("a right cannot be an argument, which other users can see; revoke it, and pass the next one in a file")
	}
	return nil
}

// report names the path in an error, and chooses the exit code.
func report(cmd *cobra.Command, path string, err error) error {
	var code cmdenv.Code
	if err == nil || errors.As(err, &code) {
		return err
	}
	var remote *message.RemoteError
	switch {
	case errors.Is(err, message.ErrUnknown), errors.Is(err, message.ErrNoReply):
		code = exitUnknown
	case errors.As(err, &remote):
		code = exitFailed
	case cmd.Context().Err() != nil:
		return errs.Interrupted.Err()
	}
	if e, ok := err.(*fs.PathError); ok && e.Op == "lstat" {
		err = e.Err
	}
	if err = errs.Wrap(err, "", printable.String(path)); code == 0 {
		return err
	}
	fmt.Fprintf(cmd.ErrOrStderr(), "unum: %v\n", err)
	return code
}

func (k kind) open(ctx context.Context, path string) (c *message.Channel, err error) {
	// A file that cannot be read may still be a channel to which the user can send.
	if text, _ := readStart(path); strings.Contains(text[:min(len(text), 2*len(message.RightPrefix))], message.RightPrefix) {
		// Whoever may write a channel could otherwise put a right there, and get the messages of others.
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Mode()&0o022 != 0 {
			return nil, errs.E(errs.Invalid, "", "", "the file holds a right, but other users may change it").WithRemedy("chmod 600 on that file, if the right is yours")
		}
		var right message.Right
		if right, err = message.ParseRight(text); err == nil {
			c, err = message.OpenRight(ctx, right)
		}
	} else {
		c, err = message.Open(ctx, path)
	}
	if err == nil && c.IsPort() != (k == port) {
		c.Close()
		other := k.choose("port", "group")
		return nil, errs.E(errs.Invalid, "", "", "this is a %s, not a %s", other, k).WithRemedy("unum %s --help", other)
	}
	return c, err
}

func readStart(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxRightFile))
	return string(textfile.Decode(b)), err
}

func (k kind) create() *cobra.Command {
	var o message.Options
	var mode string
	size := units.Size(64 << 20)
	cmd := &cobra.Command{
		Use: "create PATH", Short: "Create a " + string(k), Args: cobra.ExactArgs(1),
		Long: k.choose("Create a group. It keeps its newest messages, within --max-size and --max-age.",
			"Create a port. It keeps all unacknowledged messages, and other messages and replies within\n--max-size and --max-age."),
		Example: k.example("% create @\n% create @ " + k.choose("--max-size 1G --max-age 24h", "--capacity 10")),
		RunE: func(cmd *cobra.Command, args []string) error {
			umask := syscall.Umask(0)
			syscall.Umask(umask)
			if o.MaxBytes = int64(size); k == group {
				o.Mode = fs.FileMode(0o666 &^ umask)
			}
			if mode != "" {
				bits, err := strconv.ParseUint(mode, 8, 9)
				if o.Mode = fs.FileMode(bits); err != nil || bits == 0 {
					return fmt.Errorf("--mode takes octal permissions, such as 660, not %q", mode)
				}
			}
			switch {
			case size == 0:
				return errors.New("--max-size must be positive")
			case k == group:
				return report(cmd, args[0], message.CreateGroup(cmd.Context(), args[0], o))
			case o.Capacity < 1:
				return errors.New("--capacity must be positive")
			}
			return report(cmd, args[0], message.CreatePort(cmd.Context(), args[0], o))
		},
	}
	f := cmd.Flags()
	f.Var(&size, "max-size", "retain this much of the newest messages")
	f.Var(units.DurationFlag(&o.MaxAge, 0), "max-age", "retain messages for so long "+k.choose("(default: no limit)", "(default 1h)"))
	f.StringVar(&mode, "mode", "", "the file's permissions in octal "+k.choose("(default: 666 less the umask)", "(default 600)"))
	if k == port {
		f.IntVar(&o.Capacity, "capacity", 1024, "how many unacknowledged messages the port holds")
	}
	return cmd
}

func (k kind) show() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use: "show PATH", Short: "Show the settings, readers and rights", Args: cobra.ExactArgs(1),
		Long: "Show the settings, the retained messages, the readers and the IDs of the valid rights.", Example: k.example("% show @"),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, _ []string) error {
			info, err := c.Stat(cmd.Context())
			if err != nil {
				return err
			} else if asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), info)
			}
			w := table.New(cmd.OutOrStdout())
			if fmt.Fprintf(w, "retention\t%s", units.Bytes(uint64(info.MaxBytes))); info.MaxAge > 0 {
				fmt.Fprintf(w, ", %v", info.MaxAge)
			}
			switch fmt.Fprintln(w, k.choose("", " of replies and acknowledged messages")); {
			case info.First == 0: // the caller may only send
				return w.Flush()
			case info.First > info.Last:
				fmt.Fprintf(w, "messages\tnone; the next is number %d\n", info.First)
			default:
				fmt.Fprintf(w, "messages\t%d to %d\n", info.First, info.Last)
			}
			if info.Port {
				fmt.Fprintf(w, "queued\t%d of %d\n", info.Queued, info.Capacity)
				clear(info.Positions)
			}
			for _, m := range info.Members {
				fmt.Fprintf(w, "member\t%s, user %d\n", printable.String(m.Name), m.UID)
			}
			for _, name := range slices.Sorted(maps.Keys(info.Positions)) {
				fmt.Fprintf(w, "position\t%s, after %d\n", printable.String(name), info.Positions[name])
			}
			for _, r := range info.Rights {
				fmt.Fprintf(w, "right\t%s, %v, granted %s\n", r.ID, r.Kind, r.Granted.Format(time.DateTime))
			}
			return w.Flush()
		}),
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func (k kind) grant() *cobra.Command {
	var once, receive bool
	cmd := &cobra.Command{
		Use: "grant PATH", Short: "Print a new right to send" + k.choose("", " or receive"), Args: cobra.ExactArgs(1),
		Long: `Print a right, with which any user can send without permissions on the file. Keep it in a file
that others cannot read, and name that file in place of PATH. Its ID goes to standard error.` + k.choose("", `
A right from --receive hands the port over: its first use displaces the current receiver.`),
		Example: k.example("(umask 077; % grant @ > send.right)\n% send send.right hello"),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, _ []string) error {
			what := message.SendRight
			switch {
			case once && receive:
				return errors.New("--once and --receive exclude each other")
			case once:
				what = message.SendOnceRight
			case receive:
				what = message.ReceiveRight
			}
			right, err := c.Grant(cmd.Context(), what)
			if err != nil {
				return err
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "granted the %v right %s\n", what, right.ID())
			if info, err := os.Stdout.Stat(); err == nil && info.Mode().IsRegular() && info.Mode()&0o004 != 0 {
				fmt.Fprintln(cmd.ErrOrStderr(), "unum: warning: all users may read the right's file\ntry: chmod 600 on that file, and umask 077 next time")
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), right.Secret())
			return err
		}),
	}
	if cmd.Flags().BoolVar(&once, "once", false, "allow only one message"); k == port {
		cmd.Flags().BoolVar(&receive, "receive", false, "grant the receive right")
	}
	return cmd
}

func (k kind) revoke() *cobra.Command {
	return &cobra.Command{
		Use: "revoke PATH ID", Short: "End a right and all its copies", Args: cobra.ExactArgs(2),
		Long: "End a right and all its copies. The subcommands grant and show print its ID.", Example: k.example("% revoke @ 5f0c9a1be27d4c33"),
		RunE: k.run(func(cmd *cobra.Command, c *message.Channel, args []string) error {
			return c.Revoke(cmd.Context(), args[0])
		}),
	}
}
