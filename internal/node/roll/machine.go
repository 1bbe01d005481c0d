// Package roll surveys the versions in a cluster, and restarts its daemons one at a time into their installed programs.
//
// It runs in the command's process, so it outlives the restart of its own daemon, and works where that daemon is of
// release 0.4. It reaches a daemon in the first way that works:
//
//  1. The control API's Upgrades, if the local daemon and the other one both have it.
//  2. For the local daemon: the API of release 0.4, signals and systemd (previous.go).
//  3. For another server node: a job of root's, which runs `unum upgrade local` there (job.go).
//
// Invariants:
//   - Nothing changes until every chosen node is known to be restartable and the cluster can spare a node.
//   - At most one daemon is down, and no daemon is restarted after a failure.
//   - A restart that unmounts the shared file system follows a complete drain, for which the administrator has asked.
//
// Failures: a roll keeps no plan. Repeating it skips the daemons that run their installed program.
package roll

import (
	"context"
	"os"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/upgrade"
)

// askLimit bounds one request to the local daemon. It is longer than an election.
const askLimit = 20 * time.Second

// Machine is the machine on which the command runs.
type Machine struct {
	Socket  string // of its daemon
	PidFile string
	Exe     string // the unum program that runs this command
}

// ask calls f with a new connection, because the daemon may have been replaced since the last one.
func (m Machine) ask(ctx context.Context, limit time.Duration, f func(context.Context, *api.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return api.Connect(ctx, m.Socket, func(c *api.Client) error { return f(ctx, c) })
}

func (m Machine) status(ctx context.Context) (st *api.StatusResponse, err error) {
	err = m.ask(ctx, askLimit, func(ctx context.Context, c *api.Client) error {
		st, err = c.Node.Status(ctx, &api.StatusRequest{})
		return err
	})
	return st, err
}

func (m Machine) inspectByAPI(ctx context.Context, node uint64) (info *api.DaemonInfo, err error) {
	err = m.ask(ctx, upgrade.InspectLimit, func(ctx context.Context, c *api.Client) error {
		info, err = c.Upgrades.Inspect(ctx, &api.InspectDaemonRequest{Node: node})
		return err
	})
	return info, err
}

func (m Machine) restartByAPI(ctx context.Context, node uint64, allowUnmount bool) (r *api.RestartDaemonResponse, err error) {
	err = m.ask(ctx, upgrade.InspectLimit, func(ctx context.Context, c *api.Client) error {
		r, err = c.Upgrades.Restart(ctx, &api.RestartDaemonRequest{Node: node, AllowUnmount: allowUnmount})
		return err
	})
	return r, err
}

// InspectLocal describes this machine's daemon.
func (m Machine) InspectLocal(ctx context.Context) (*api.DaemonInfo, error) {
	info, err := m.inspectByAPI(ctx, 0)
	if errs.Has(err, errs.NotSupported) {
		p, err := m.findPrevious(ctx)
		if err != nil {
			return nil, err
		}
		return p.info, nil
	}
	return info, err
}

// RestartLocal begins the restart of this machine's daemon. After an error, the daemon may be restarting or not.
func (m Machine) RestartLocal(ctx context.Context, allowUnmount bool) (*api.RestartDaemonResponse, error) {
	r, err := m.restartByAPI(ctx, 0, allowUnmount)
	if errs.Has(err, errs.NotSupported) {
		return m.restartPrevious(ctx, allowUnmount)
	}
	return r, err
}

// inspect describes a member's daemon. self is the local node.
func (m Machine) inspect(ctx context.Context, self uint64, n *api.Member) (*api.DaemonInfo, error) {
	if n.Id == self {
		return m.InspectLocal(ctx)
	}
	info, err := m.inspectByAPI(ctx, n.Id)
	switch {
	case !errs.Has(err, errs.NotSupported):
		return info, err
	case n.Role != state.RoleStore.String():
		return nil, errs.E(errs.NotSupported, "", "", "a witness cannot be asked while it or this node runs release 0.4")
	case os.Geteuid() != 0:
		return nil, errRootOnly
	}
	return m.inspectByJob(ctx, n)
}

// restart is RestartLocal for any member.
func (m Machine) restart(ctx context.Context, self uint64, n *api.Member, allowUnmount bool) (*api.RestartDaemonResponse, error) {
	if n.Id == self {
		return m.RestartLocal(ctx, allowUnmount)
	}
	r, err := m.restartByAPI(ctx, n.Id, allowUnmount)
	if errs.Has(err, errs.NotSupported) {
		return m.restartByJob(ctx, n, allowUnmount)
	}
	return r, err
}

var errRootOnly = errs.E(errs.Permission, "", "", "only root can ask while a daemon of release 0.4 is involved")
