package roll

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/node/upgrade"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// stopLimit bounds the end of a daemon that this command restarts itself. Nothing starts the next one afterwards.
const stopLimit = 5 * time.Minute

// previous is this machine's daemon, if it is of release 0.4 and so cannot describe or restart itself.
type previous struct {
	info    *api.DaemonInfo
	launch  daemon.Launch
	mounted bool // the node's role has a mount
}

func (m Machine) findPrevious(ctx context.Context) (*previous, error) {
	if os.Geteuid() != 0 {
		return nil, errRootOnly
	}
	st, err := m.status(ctx)
	if err != nil {
		return nil, err
	}
	self := member(st, st.Node)
	if self.GetSelf() == nil {
		return nil, errs.E(errs.Unavailable, "", "", "the daemon does not report its version")
	}
	l, err := daemon.LaunchOfHolder(ctx, m.PidFile)
	if err != nil {
		return nil, err
	}
	// In a job, the daemon's environment is out of sight, but this command was then started from the daemon's file.
	info := upgrade.Describe(ctx, l, cmp.Or(l.Getenv("UNUM_EXE"), m.Exe), self.Version, clusterversion.Release04)
	p := &previous{info: info, launch: l, mounted: self.Role == state.RoleStore.String()}
	info.Conditions, info.LocalOnly = st.Conditions, l.Unit == "" && l.Pid == 0
	if info.Obstacle == "" && l.Unit == "" && l.Pid > 0 && !l.Detached() {
		info.Obstacle = "a daemon of release 0.4 that runs in the foreground cannot be restarted for you: run sudo unum down --keep, and start it again as before"
	}
	if p.mounted {
		if kernel, err := fusefs.Probe(); err != nil {
			info.Obstacle = api.Text("cannot learn whether the kernel lets release 0.4 hand the mount over: " + errs.Line(err))
		} else if !kernel.Resends {
			info.MountObstacle = "release 0.4 cannot hand the mount over before Linux 6.9"
		}
	}
	return p, nil
}

// errNotStarted marks the error of a restart after which no daemon runs.
var errNotStarted = errors.New("the new daemon did not start")

func (m Machine) restartPrevious(ctx context.Context, allowUnmount bool) (*api.RestartDaemonResponse, error) {
	refuse := func(why string) (*api.RestartDaemonResponse, error) {
		return &api.RestartDaemonResponse{Refusal: api.Text(why)}, nil
	}
	p, err := m.findPrevious(ctx)
	switch {
	case err != nil:
		return refuse(errs.Line(err))
	case p.info.Obstacle != "":
		return refuse(p.info.Obstacle)
	case p.info.LocalOnly:
		return refuse("the daemon was started by hand, and cannot be seen from here")
	case p.info.MountObstacle != "" && !allowUnmount:
		return refuse(p.info.MountObstacle)
	case p.info.MountObstacle == "" && p.mounted: // a daemon that is already ending can only unmount if this fails
		if err := m.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
			_, err := c.Node.HandOver(ctx, &api.HandOverRequest{})
			return err
		}); err != nil {
			return refuse(errs.Line(err))
		}
	}
	ctx = context.WithoutCancel(ctx) // Ctrl-C must not leave the node without a daemon
	if p.launch.Unit == "" {
		return &api.RestartDaemonResponse{}, m.relaunch(ctx, p)
	}
	if err := daemon.RestartUnit(ctx, p.launch.Unit); err != nil {
		return nil, err
	}
	return &api.RestartDaemonResponse{}, nil
}

// relaunch does what unum down --keep && unum up -d do, with the arguments, environment and log of the old daemon.
func (m Machine) relaunch(ctx context.Context, p *previous) error {
	if _, err := daemon.HandOver(ctx, m.PidFile, stopLimit, nil); err != nil {
		return err
	}
	_, err := daemon.Start(ctx, daemon.Spec{
		Argv: slices.Concat([]string{p.info.Program}, upgrade.UpArguments(p.launch.Args)), Env: p.launch.Env, Dir: p.launch.Dir, Log: p.launch.Log, Wait: askLimit,
		Healthy: func(ctx context.Context) error { _, err := m.status(ctx); return err },
	})
	if err != nil && !errs.Has(err, errs.Timeout) { // the roll waits for a slow daemon
		return fmt.Errorf("%w: %w", errNotStarted, err)
	}
	return nil
}
