package cli

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/sys/daemon"
)

func recoverCommand() *cobra.Command {
	var yes, discard bool
	cmd := &cobra.Command{
		Use:   "recover NODE...",
		Short: "Recover a cluster that has permanently lost its majority",
		Long: `Recover a cluster that has permanently lost its majority. Name the lost nodes, and run the
command on one surviving storage node. The daemons of all survivors must be running, although
they are unhealthy. The command starts the local daemon, unless systemd manages it. The
cluster continues from the most recent state that any survivor has.

The lost nodes must stay off, and the cluster refuses them from then on. The last writes that
they acknowledged may be missing. The command asks for confirmation, unless --yes is given.
If it is interrupted, run it again.

The command prints the files whose content is lost, one per line.

Exit code: 0 if no file is lost, 125 if the recovery was refused or did not finish. Otherwise the
cluster is running again, and the code is the sum of 4 if files or volumes are lost or damaged,
and 8 if not all files could be checked.`,
		Example: "  sudo unum recover n2 n3\n  sudo unum recover --yes beta gamma delta > lost-files",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			req := &api.RecoverRequest{Lost: strings.FieldsFunc(strings.Join(args, ","), func(r rune) bool { return r == ',' }), DiscardUnknown: discard}
			if err := startSurvivor(ctx); err != nil {
				return err
			}
			var r *api.RecoverResponse
			call := func(c *api.Client) (err error) { r, err = c.Node.Recover(ctx, req); return err }
			if err := cmdenv.Connect(ctx, call); err != nil {
				return err
			}
			lost := strings.Join(r.Lost, ", ")
			fmt.Fprintf(os.Stderr, "unum: lost: %s\nunum: surviving: %s\n", lost, strings.Join(r.Survivors, ", "))
			fmt.Fprintln(os.Stderr, "unum: warning: the last writes that the lost nodes acknowledged may be missing, and files that programs have open in /unum will give errors")
			fmt.Fprintln(os.Stderr, "unum: warning: deleted or overwritten files may return, without their content if that was already freed; the recovery lists each such file")
			fmt.Fprintln(os.Stderr, "unum: warning: the lost nodes must stay off; the cluster will refuse them, and this cannot be undone")
			fmt.Fprintln(os.Stderr, "unum: warning: recently revoked tokens and removed users may be valid again")
			for _, w := range r.Warnings {
				fmt.Fprintf(os.Stderr, "unum: warning: %s\n", w)
			}
			if !yes {
				if err := confirmOff(ctx, lost); err != nil {
					return err
				}
			}
			req.Confirmed = true
			warned := r.Warnings
			if err := cmdenv.Connect(ctx, call); err != nil {
				return err
			}
			for _, w := range r.Warnings {
				if !slices.Contains(warned, w) {
					fmt.Fprintf(os.Stderr, "unum: warning: %s\n", w)
				}
			}
			fmt.Fprintf(os.Stderr, "unum: the cluster continues without %s; checking the files\n", lost)
			return cmdenv.Exit(listLost(ctx, r))
		},
	}
	cmd.Flags().BoolVarP(&yes, "yes", "y", false, "confirm that the lost nodes stay off, without being asked")
	cmd.Flags().BoolVar(&discard, "discard-unknown", false, "at the limit on volumes, free the blocks of volumes that only the lost nodes knew")
	return cmd
}

// startSurvivor starts this machine's node if it is stopped. It cannot become healthy yet.
func startSurvivor(ctx context.Context) error {
	if _, runs, err := daemon.Running(pidPath()); err != nil || runs || os.Geteuid() != 0 {
		return err
	}
	if daemon.Configured() && unitObstacle(ctx, node.Config{Socket: socket.Path(), Exe: os.Getenv("UNUM_EXE")}) == nil {
		return errs.E(errs.Unavailable, "recover", "", "this node is stopped, and its settings are those of %s", daemon.Service).
			WithRemedy("sudo systemctl start unum, then repeat this command")
	}
	l, err := config.Load(config.DefaultFile, &config.Flags{})
	if err != nil {
		return err
	}
	if is, err := node.Exists(l.Dir); err != nil {
		return err
	} else if !is { // unum up would make a new cluster
		return errs.E(errs.NotFound, "recover", l.Dir, "no daemon is running, and there is no node in this directory").
			WithRemedy("sudo unum up -d --dir DIR, with the survivor's data directory; it does not become healthy yet. Then repeat this command")
	}
	fmt.Fprintln(os.Stderr, "unum: starting this node")
	up := exec.CommandContext(ctx, os.Getenv("UNUM_EXE"), "up", "-d", "--wait", "1s")
	if out, err := up.CombinedOutput(); err != nil && up.ProcessState.ExitCode() != 1 {
		return errs.E(errs.Unavailable, "recover", "", "this node does not start (%v): %s", err, strings.TrimSpace(string(out)))
	}
	for end := time.Now().Add(startWait); ; {
		err := cmdenv.Connect(ctx, func(c *api.Client) error { _, err := dataDir(ctx, c); return err })
		if !errs.Has(err, errs.Unavailable) || time.Now().After(end) {
			return err
		}
		if !clock.Sleep(ctx, lookLimit/10) {
			return context.Cause(ctx)
		}
	}
}

// confirmOff asks whether the lost nodes stay off.
func confirmOff(ctx context.Context, lost string) error {
	no := errs.E(errs.Invalid, "recover", "", "not confirmed; nothing was changed")
	if !term.IsTerminal(int(os.Stdin.Fd())) {
		return no.WithRemedy("if the lost nodes stay off: sudo unum %s --yes", cmdenv.Typed(os.Args[1:]))
	}
	fmt.Fprintf(os.Stderr, "Will %s stay off permanently? Type yes to continue: ", lost)
	answer := make(chan string, 1)
	go func() { // a signal does not interrupt the read
		line, _ := bufio.NewReader(os.Stdin).ReadString('\n')
		answer <- line
	}()
	select {
	case line := <-answer:
		if !strings.EqualFold(strings.TrimSpace(line), "yes") {
			return no
		}
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// listLost prints what the recovered cluster lacks, and returns the exit code of unum fsck for it.
func listLost(ctx context.Context, r *api.RecoverResponse) (code int) {
	for _, v := range r.LostVolumes {
		code |= fsckCodes["left"]
		fmt.Fprintf(os.Stderr, "unum: volume %s is lost: no survivor has a replica of it\n"+
			"  try: unum volume export, on the lost nodes' disks; or sudo unum backup restore DEST --backup ID --volume %[1]s --as NAME\n"+
			"  only afterwards, because pruning can then remove its last backup: sudo unum volume delete --force %[1]s\n", v)
	}
	type file struct {
		volume, snapshot string
		inode            uint64
	}
	lost := map[file]bool{}
	damaged := false
	err := cmdenv.Connect(ctx, func(c *api.Client) error {
		s, err := c.Volumes.Check(ctx, &api.CheckRequest{Volumes: r.Volumes, All: true})
		for err == nil {
			var m *api.CheckResponse
			if m, err = s.Recv(); err != nil || m.Fault == nil {
				continue
			}
			f := m.Fault
			switch id := (file{f.Volume, f.Snapshot, f.Inode}); {
			case lost[id]:
			case f.Lost > 0:
				lost[id] = true
				code |= fsckCodes["left"]
				if len(f.Path) == 0 { // the place of its volume is not known
					fmt.Printf("inode %d of volume %s\n", f.Inode, f.Volume)
				} else {
					fmt.Println(pathLine(string(f.Path)))
				}
			default:
				if f.State != "mended" && !f.Harmless {
					code |= fsckCodes[f.State]
					damaged = damaged || f.State == "left"
				}
				fmt.Fprintf(os.Stderr, "unum: %s\n", pathLine(f.Text))
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	})
	if err != nil {
		code |= fsckCodes["unknown"]
		fmt.Fprintf(os.Stderr, "unum: %v\n", err)
	}
	if len(lost) > 0 {
		fmt.Fprintf(os.Stderr, "unum: no survivor has all the content of %s, listed above, and reading the missing parts fails; restore each from a backup or remove it\n  try: sudo unum fsck, which lists those that remain\n", many(uint64(len(lost)), "file", "files"))
	}
	if damaged {
		fmt.Fprintln(os.Stderr, "unum: some metadata is damaged, as reported above\n  try: sudo unum fsck")
	}
	switch {
	case code&fsckCodes["unknown"] != 0:
		fmt.Fprintln(os.Stderr, "unum: not all files were checked; repeat this command")
	case code == 0:
		fmt.Fprintln(os.Stderr, "unum: the survivors have the content of every file")
	}
	fmt.Fprintln(os.Stderr, "unum: add machines soon (unum token): files may have only one copy now")
	return code
}

// pathLine returns a path as one line that is safe on a terminal: quoted if it has to be.
func pathLine(path string) string {
	if q := strconv.Quote(path); q[1:len(q)-1] != path {
		return q
	}
	return path
}
