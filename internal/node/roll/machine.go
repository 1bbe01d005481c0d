// Package roll surveys the versions in a cluster, and restarts its daemons one at a time into their installed programs.
//
// It runs in the command's process, so it outlives the restart of its own daemon. It reaches all daemons through the local
// one's service Upgrades.
//
// Invariants:
//   - Nothing changes until every chosen node is known to be restartable and the cluster can spare a node.
//   - At most one daemon is down, and no daemon is restarted after a failure.
//
// Failures: a roll keeps no plan. Repeating it skips the daemons that run their installed program.
package roll

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/node/upgrade"
)

// askLimit bounds one request to the local daemon. It is longer than an election.
const askLimit = 20 * time.Second

// Machine is the machine on which the command runs.
type Machine struct {
	Socket  string // of its daemon
	PidFile string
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

func (m Machine) inspect(ctx context.Context, node uint64) (info *api.DaemonInfo, err error) {
	err = m.ask(ctx, upgrade.InspectLimit, func(ctx context.Context, c *api.Client) error {
		info, err = c.Upgrades.Inspect(ctx, &api.InspectDaemonRequest{Node: node})
		return err
	})
	return info, err
}

func (m Machine) restart(ctx context.Context, node uint64) (r *api.RestartDaemonResponse, err error) {
	err = m.ask(ctx, upgrade.InspectLimit, func(ctx context.Context, c *api.Client) error {
		r, err = c.Upgrades.Restart(ctx, &api.RestartDaemonRequest{Node: node})
		return err
	})
	return r, err
}
