package node

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/secret"
)

// openSchedules builds the servers of schedules and secrets, after openShares.
func (n *Node) openSchedules(*cleanup) error {
	store := func(kind state.ObjectKind) owned.Store {
		return owned.Store{Kind: kind, State: n.state, Callers: n.callers, Users: n.shares}
	}
	n.svc.secrets = &secret.Server{Store: store(state.SecretObject), Key: n.fs.key, Clock: n.cfg.Clock}
	n.svc.schedules = schedule.New(schedule.Config{
		Log: n.part("schedule"), Store: store(state.ScheduleObject), Volumes: n.fs.volumes, Prepare: n.job.queue.Prepare,
		Now: func(ctx context.Context) (time.Time, error) {
			return n.monitor.MedianTime(ctx, n.state.Group().Status().Voters)
		},
	})
	api.RegisterSecretsServer(n.calls, n.svc.secrets)
	api.RegisterSchedulesServer(n.calls, n.svc.schedules)
	return nil
}

// secretValues is for the job manager, which is built before the secrets' server.
func (n *Node) secretValues(owner uint32, names []string) (map[string][]byte, error) {
	return n.svc.secrets.Open(owner, names)
}
