package cli

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/member/config"
	"github.com/unum-os/unum/internal/member/diskkey"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/node"
	"github.com/unum-os/unum/internal/node/doctor"
	"github.com/unum-os/unum/internal/store/disks"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// examine looks at this machine as a node with the settings in file.
func examine(ctx context.Context, file string) []doctor.Finding {
	m := doctor.Machine{LogDir: filepath.Dir(defaultLog), Port: members.DefaultPort, TryJob: tryJob}
	l, err := config.Load(file, nil)
	if err != nil {
		m.Settings = err
		d := config.Default()
		l = &config.Loaded{Settings: d}
	}
	m.Dir, m.Addr, m.JobSubnet, m.KeyCommand = l.Dir, l.Addr, l.JobSubnet, diskkey.Command(l.KeyCommand)
	pid, runs, err := daemon.Running(pidPath())
	switch {
	case err != nil:
		m.Health = err
	case runs:
		m.Pid = pid
		askDaemon(ctx, &m)
		applyDaemonFlags(ctx, &m)
	}
	// A node keeps using the disks that the settings no longer name.
	known, _ := disks.Known(disk.Real, m.Dir) // only root may read the list
	m.Disks = slices.Compact(slices.Sorted(slices.Values(append(l.Disks.Add, known...))))
	m.Disks = slices.DeleteFunc(m.Disks, func(p string) bool { return slices.Contains(l.Disks.Retire, p) })
	return m.Examine(ctx)
}

// applyDaemonFlags takes the data directory and its key from the running daemon's flags, which override the file.
func applyDaemonFlags(ctx context.Context, m *doctor.Machine) {
	running, _ := runningSettings(ctx) // askDaemon reports a daemon that does not answer
	for _, v := range running {
		switch {
		case v.Source != "flag":
		case v.Name == "dir":
			m.Dir = v.Value
		case v.Name == "key-command" && socket.Path() == socket.DefaultPath: // another socket may be an ordinary user's
			m.KeyCommand = diskkey.Command(v.Value)
		}
	}
}

// askDaemon takes over what the daemon says of itself and the others.
func askDaemon(ctx context.Context, m *doctor.Machine) {
	t0 := time.Now()
	st, err := getStatus(ctx)
	t1 := time.Now()
	if err != nil {
		m.Health = err
		return
	}
	if st.Problem != "" {
		m.Health = fmt.Errorf("%s", st.Problem)
	}
	m.DaemonAddr, m.People = st.Addr, peopleDiffer(st, func(string) bool { return true })
	m.Mount = st.Mount
	m.FailedDisks = map[string]string{}
	for _, c := range st.Conditions {
		if path, own := strings.CutPrefix(c.Subject, ids.Node(st.Node).String()+":"); own && c.Code == string(health.DiskFailed) {
			m.FailedDisks[path] = c.Text
		}
	}
	m.Clocks = map[string]time.Duration{}
	for _, p := range st.Members {
		m.Client = m.Client || p.Id == st.Node && p.Role == "client"
		if p.Self == nil || p.Id == st.Node {
			continue
		}
		// It answered between t0 and t1: what is outside of that is off for certain.
		at, off := p.Self.Clock.AsTime(), time.Duration(0)
		if at.Before(t0) {
			off = at.Sub(t0)
		} else if at.After(t1) {
			off = at.Sub(t1)
		}
		m.Clocks[ids.Node(p.Id).String()] = off
	}
}

// leaveOut has this machine's updatedb leave the tree of its node out.
func leaveOut(ctx context.Context, c node.Config) {
	if role, err := node.RoleIn(c); err != nil || role == state.RoleWitness || os.Geteuid() != 0 {
		return
	}
	if did, err := doctor.LeaveOut(ctx, doctor.UpdatedbConf); err != nil {
		c.Log.Warn("updatedb scans the shared file system each night: add fuse.unum to PRUNEFS", "file", doctor.UpdatedbConf, "err", err)
	} else if did {
		c.Log.Info("updatedb now skips the shared file system: fuse.unum was added to PRUNEFS", "file", doctor.UpdatedbConf)
	}
}

func doctorCommand() *cobra.Command {
	var asJSON, fix bool
	var file string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check this machine and suggest fixes",
		Long: `Report missing requirements of this machine, their effects and how to fix them. A node
cannot run without the items marked as needed. Items marked as wanted affect only some features.

--fix applies the safe fixes: it loads the FUSE module, mounts cgroups, installs the Debian
packages that containers and the lab need, fetches a private copy of CRIU from Debian, creates directories,
excludes /unum from updatedb and keeps needrestart from restarting the daemon. It prints each step first, and checks
everything again afterwards.

The exit code is 1 if a needed item is missing or the running daemon is unhealthy, otherwise 0.`,
		Example: "  unum doctor\n  unum doctor --json\n  sudo unum doctor --fix",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			fs := examine(cmd.Context(), file)
			if fix {
				if err := doctor.Fix(cmd.Context(), fs, func(s string) { fmt.Fprintln(os.Stderr, s) }); err != nil {
					return err
				}
				fs = examine(cmd.Context(), file)
			}
			if asJSON {
				if err := cmdenv.JSON(os.Stdout, fs); err != nil {
					return err
				}
			} else {
				printFindings(fs)
			}
			if !doctor.Good(fs) {
				return cmdenv.Code(1)
			}
			return nil
		},
	}
	fileFlag(cmd, &file)
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	cmd.Flags().BoolVar(&fix, "fix", false, "apply the safe fixes and report what remains")
	return cmd
}

func printFindings(fs []doctor.Finding) {
	fixable := false
	for _, f := range fs {
		if f.OK {
			fmt.Printf("ok      %s: %s\n", f.Code, f.Text)
			continue
		}
		fmt.Printf("%-6s  %s: %s\n", f.Severity, f.Code, f.Text)
		if f.Effect != "" {
			fmt.Printf("        effect: %s\n", f.Effect)
		}
		if f.Remedy != "" {
			fmt.Printf("        try: %s\n", f.Remedy)
		}
		fixable = fixable || f.Fixable()
	}
	if fixable {
		fmt.Println("unum doctor --fix applies the safe fixes")
	}
}
