package lab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/slowdown"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/sys/signals"
)

// ExitError carries the exit code a program should end with. Err is nil when
// there is nothing to say: the code is that of the command that was run.
type ExitError struct {
	Code int
	Err  error
}

// Error returns the text of Err.
func (e *ExitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

// Unwrap returns Err.
func (e *ExitError) Unwrap() error { return e.Err }

// errQuiet is a failure of which there is nothing to say but its code.
var errQuiet = errors.New("interrupted")

// labFailure is the exit code when the lab, not the command, failed.
const labFailure = 125

// verb gives the errors of a command's function their codes.
func verb(f func(ctx context.Context, cmd *cobra.Command, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		err := f(cmd.Context(), cmd, args)
		var coded *ExitError
		if err == nil || errors.As(err, &coded) {
			return err
		}
		if s, hit := signals.Ended(cmd.Context()); hit {
			if err == errQuiet {
				cmd.SilenceErrors, err = true, nil
			}
			return &ExitError{Code: 128 + int(s), Err: err}
		}
		return &ExitError{Code: labFailure, Err: err}
	}
}

// names splits arguments like "n1 n2,n3" into node names.
func names(args ...string) []string {
	var out []string
	for _, a := range args {
		for _, n := range strings.Split(a, ",") {
			if n != "" {
				out = append(out, n)
			}
		}
	}
	return out
}

// Command returns `lab` and its verbs. They run under a context of package signals.
func Command(h Hooks) *cobra.Command {
	var name string
	root := &cobra.Command{
		Use:   "lab",
		Short: "Run a test cluster on this machine and inject faults",
		Long: `A lab is a complete cluster on one machine. Each node has its own network, host
name, processes, /run and disk, and mounts /unum at the same path. A node sees
the machine's other files unchanged, unless --root gives it a different root
directory. Nodes can reach only each other, until you run connect. Requires root.`,
		Example: `  unum lab up --nodes 3
  unum lab exec n2 -- sh -c 'echo hello > /unum/greeting'
  unum lab exec n3 -- cat /unum/greeting
  unum lab kill n2                    # power loss: only synced data survives
  unum lab start n2
  unum lab restart n2                 # kill and restart only the daemon
  unum lab cut n1 n2,n3               # partition n1 from the others
  unum lab heal
  unum lab delay n3 20ms; unum lab loss n3 5%; unum lab rate n3 10mbit
  unum lab pause n2; unum lab resume n2
  unum lab clock n2 +1h
  unum lab move n1,n2,n3              # give the nodes new addresses
  unum lab add --client               # n4
  unum lab login                      # mount /unum on the clients
  unum lab down`,
	}
	root.PersistentFlags().StringVar(&name, "name", DefaultName, "name of the lab; several labs can run at once")
	open := func() (*Lab, error) { return Open(name, h) }
	root.AddCommand(upCommand(h, &name), execCommand(&name, h), downCommand(&name))

	root.AddCommand(
		&cobra.Command{
			Use: "kill NODE...", Short: "Power off nodes; their disks keep only synced data",
			Long: `Power off nodes simultaneously. Their disks shut down without flushing the
journal, so only synced data and directory entries survive. Then all their
processes are killed. No program receives a signal beforehand.`,
			Example: "  unum lab kill n2\n  unum lab kill n1,n2,n3",
			Args:    cobra.MinimumNArgs(1),
			RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
				l, err := open()
				if err != nil {
					return err
				}
				return l.Kill(ctx, names(args...)...)
			}),
		},
		startCommand(open), restartCommand(open),
		statusCommand(open), logsCommand(open), addCommand(open), wipeCommand(open), failDiskCommand(open), connectCommand(open), loginCommand(open),
	)
	root.AddCommand(faultCommands(open)...)
	root.AddCommand(imageCommands(open)...)
	root.AddCommand(suspendCommands(open)...)
	return root
}

func startCommand(open opener) *cobra.Command {
	var noWait bool
	c := &cobra.Command{
		Use: "start NODE...", Short: "Power on nodes with the same disks and addresses",
		Long: `Power on nodes with their previous disks and addresses, and wait until they are
healthy. The command does not wait if they cannot become healthy: during a
network cut, or while a majority of the nodes is powered off or paused.`,
		Example: "  unum lab start n2\n  unum lab start --no-wait n2,n3",
		Args:    cobra.MinimumNArgs(1),
		RunE: verb(func(ctx context.Context, _ *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			return l.start(ctx, names(args...), !noWait)
		}),
	}
	c.Flags().BoolVar(&noWait, "no-wait", false, "start the daemons and return")
	return c
}

func restartCommand(open opener) *cobra.Command {
	var planned bool
	c := &cobra.Command{
		Use: "restart NODE...", Short: "Kill and restart the daemons of nodes",
		Long: `Kill the daemons of nodes simultaneously, as in a crash, and restart them as a
supervisor would. With --planned, the daemons hand over instead, as they do for
systemctl restart. Running jobs and programs that use /unum are left alone. Like
start, the command waits until the nodes are healthy. It prints the time since
the signal.`,
		Example: "  unum lab restart n2\n  unum lab restart --planned n2",
		Args:    cobra.MinimumNArgs(1),
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, args []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			if planned {
				return l.RestartPlanned(ctx, cmd.ErrOrStderr(), names(args...)...)
			}
			return l.Restart(ctx, cmd.ErrOrStderr(), names(args...)...)
		}),
	}
	c.Flags().BoolVar(&planned, "planned", false, "let the daemons hand over instead of killing them")
	return c
}

func upCommand(h Hooks, name *string) *cobra.Command {
	cfg := Config{Hooks: h}
	size := units.Size(4 << 30)
	var roots []string
	c := &cobra.Command{
		Use: "up", Short: "Create a lab and wait until every node is healthy",
		Example: "  unum lab up\n  unum lab up --nodes 5 --name big --disk-size 8G\n  unum lab up --nodes 2 --witness --clients 1   # n3 is the witness, n4 the client\n" +
			"  unum lab up --root n2=/srv/bookworm   # n2 has its own users and programs",
		Args: cobra.NoArgs,
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
			if size == 0 {
				return errs.E(errs.Invalid, "lab up", *name, "the disk size must be positive")
			}
			if cfg.Nodes < 1 {
				return errs.E(errs.Invalid, "lab up", *name, "%d nodes: want 1 to %d", cfg.Nodes, MaxNodes)
			}
			if cfg.Timeout <= 0 {
				return errs.E(errs.Invalid, "lab up", *name, "the timeout must be positive")
			}
			var err error
			if cfg.Roots, err = parseRoots(roots); err != nil {
				return err
			}
			cfg.Name, cfg.DiskSize, cfg.Progress = *name, int64(size), cmd.ErrOrStderr()
			l, err := Up(ctx, cfg)
			if err != nil {
				return err
			}
			unum, flag := program(), ""
			if os.Getenv("SUDO_UID") != "" {
				unum = "sudo " + unum
			}
			if l.name != DefaultName {
				flag = " --name " + l.name
			}
			fmt.Fprintf(cmd.ErrOrStderr(), "lab %s is up\n  try it:    %s lab exec%s n1 -- ls -la /unum\n  remove it: %[2]s lab down%[3]s\n", l.name, unum, flag)
			return nil
		}),
	}
	c.Flags().IntVar(&cfg.Nodes, "nodes", DefaultNodes, "number of storage nodes")
	c.Flags().IntVar(&cfg.Sites, "sites", 1, "number of clusters, with --nodes storage nodes each; all other nodes join the first")
	c.Flags().IntVar(&cfg.NoStore, "no-store", 0, "number of compute-only nodes, numbered after the storage nodes")
	c.Flags().BoolVar(&cfg.Witness, "witness", false, "add a witness, numbered after the nodes that run jobs")
	c.Flags().IntVar(&cfg.Clients, "clients", 0, "number of clients, numbered last")
	c.Flags().StringVar(&cfg.Dir, "dir", "", "directory for disks, logs and state (default "+defaultBase+"/NAME)")
	c.Flags().StringVar(&cfg.KeyCommand, "key-command", "", "encrypt the nodes' disks with the key that this shell command prints in each node")
	c.Flags().IntVar(&cfg.ExtraDisks, "extra-disks", 0, "number of extra data disks of each storage node, mounted at /run/disks/1 and so on")
	c.Flags().Var(&size, "disk-size", "size of each node's disk; only written data takes up space")
	c.Flags().Var(&cfg.Patience, "patience", "set the cluster's patience, as unum patience does; with 0, outages cause errors within seconds")
	c.Flags().StringVar(&cfg.Lend, "lend", "", "make "+workstation+" a workstation that lends itself by this `RULE`, such as idle=30s")
	c.Flags().BoolVar(&cfg.WeakLink, "weak-link", false, "let clients send their offline volumes' changes in the background from a round trip of "+weakLink)
	c.Flags().StringVar(&cfg.Resources, "resources", "", "what each node offers to the queue, as a `LIST` such as cpus=8,mem=2GiB,gpu=2")
	c.Flags().Var(units.DurationFlag(&cfg.Timeout, slowdown.Timeout(defaultTimeout)), "timeout", "give up and clean up after this time")
	c.Flags().BoolVar(&cfg.PrivateTmp, "private-tmp", false, "give each node its own /tmp, in memory, instead of the host's")
	c.Flags().BoolVar(&cfg.Keep, "keep", false, "on failure, keep the lab for inspection")
	c.Flags().StringArrayVar(&roots, "root", nil, "give a node a root directory, as `NODE=DIR`, which is not modified; may be repeated")
	return c
}

// parseRoots reads n2=DIR and n2,n3=DIR.
func parseRoots(args []string) (map[string]string, error) {
	roots := map[string]string{}
	for _, a := range args {
		nodes, dir, _ := strings.Cut(a, "=")
		if dir == "" || len(names(nodes)) == 0 {
			return nil, errs.E(errs.Invalid, "lab up: --root", a, "want a node and a directory, as in n2=/srv/bookworm")
		}
		for _, n := range names(nodes) {
			if roots[n] != "" {
				return nil, errs.E(errs.Invalid, "lab up: --root", a, "%s has a root already, %s", n, roots[n])
			}
			roots[n] = dir
		}
	}
	return roots, nil
}

func execCommand(name *string, h Hooks) *cobra.Command {
	c := &cobra.Command{
		Use: "exec NODE -- CMD...", Short: "Run a command in a node",
		Long: `Run a command in a node's network, mount and PID namespaces. Input, output, the
terminal and signals are passed through. If unum is not in PATH, this program's
directory is appended to PATH. The exit code is the command's own, 128+n if
signal n killed it, 126 if it cannot be executed, 127 if it was not found, or
125 if the lab failed.`,
		Example: "  unum lab exec n2 -- hostname\n  unum lab exec n2 -- unum ps\n  unum lab exec n1 -- bash",
		Args:    cobra.MinimumNArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			l, err := Open(*name, h)
			if err != nil {
				return &ExitError{Code: labFailure, Err: err}
			}
			node, argv := args[0], args[1:]
			if argv[0] == "--" {
				argv = argv[1:]
			}
			if len(argv) == 0 {
				return &ExitError{Code: labFailure, Err: errs.E(errs.Invalid, "lab exec", node, "no command given")}
			}
			if err := findable(h.Program); err != nil {
				return &ExitError{Code: labFailure, Err: err}
			}
			code, err := execHere(cmd.Context(), l, node, argv)
			if err != nil {
				return &ExitError{Code: labFailure, Err: err}
			}
			if code != 0 {
				cmd.SilenceErrors = true // it is the command's own to explain
				return &ExitError{Code: code}
			}
			return nil
		},
	}
	c.Flags().SetInterspersed(false)
	return c
}

// findable puts the directory of program at the end of this process's PATH, which the
// command gets, unless one of its name is found already.
func findable(program string) error {
	path := os.Getenv("PATH")
	if program == "" || path == "" { // without any the shell has its own
		return nil
	}
	if _, err := exec.LookPath(filepath.Base(program)); err == nil {
		return nil
	}
	return os.Setenv("PATH", path+":"+filepath.Dir(program))
}

// execHere runs argv in node as though it ran here.
func execHere(ctx context.Context, l *Lab, node string, argv []string) (int, error) {
	// The command gets every signal, also one that came before it existed.
	_, heard := signals.Take(ctx, unix.SIGQUIT, unix.SIGUSR1, unix.SIGUSR2, unix.SIGCONT, unix.SIGALRM)
	dir, err := os.Getwd()
	if err != nil {
		dir = "/"
	}
	p, err := l.ExecStart(node, ExecOptions{
		Argv: argv, Dir: dir, Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		TTY: term.IsTerminal(0) && term.IsTerminal(1),
	})
	if err != nil {
		return 0, err
	}
	done := make(chan struct{})
	defer close(done)
	go func() {
		for {
			select {
			case s := <-heard:
				_ = p.Signal(s.(unix.Signal)) // it may just have ended
			case <-done:
				return
			}
		}
	}()
	return p.Wait()
}

func statusCommand(open opener) *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use: "status", Short: "Show the status of the lab and its nodes", Args: cobra.NoArgs,
		Example: "  unum lab status\n  unum lab status --json",
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
			l, err := open()
			if err != nil {
				return err
			}
			st, err := l.Status(ctx)
			if err != nil {
				return err
			}
			if !asJSON {
				return st.Print(cmd.OutOrStdout())
			}
			e := json.NewEncoder(cmd.OutOrStdout())
			e.SetIndent("", "  ")
			return e.Encode(st)
		}),
	}
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return c
}

func downCommand(name *string) *cobra.Command {
	var all bool
	c := &cobra.Command{
		Use: "down", Short: "Remove a lab, even an incomplete one, and everything it created",
		Example: "  unum lab down\n  unum lab down --all",
		Args:    cobra.NoArgs,
		RunE: verb(func(ctx context.Context, cmd *cobra.Command, _ []string) error {
			out := cmd.ErrOrStderr()
			if !all {
				return downOne(ctx, *name, out)
			}
			labs, err := List()
			if err != nil {
				return err
			}
			if len(labs) == 0 {
				fmt.Fprintln(out, "there is no lab on this machine: nothing to do")
			}
			var failed []error
			for _, n := range labs {
				failed = append(failed, downOne(ctx, n, out))
			}
			return errors.Join(failed...)
		}),
	}
	c.Flags().BoolVar(&all, "all", false, "remove every lab on this machine")
	return c
}

func downOne(ctx context.Context, name string, out io.Writer) error {
	err := Down(ctx, name)
	switch {
	case errs.Has(err, errs.NotFound):
		fmt.Fprintf(out, "there is no lab %s on this machine: nothing to do\n", name)
		if labs, err := List(); err == nil && len(labs) == 1 {
			fmt.Fprintf(out, "there is one called %s: unum lab down --name %s\n", labs[0], labs[0])
		}
		return nil
	case err != nil:
		return err
	}
	fmt.Fprintf(out, "lab %s is gone\n", name)
	return nil
}
