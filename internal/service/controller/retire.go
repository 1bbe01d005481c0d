package controller

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/service/rollout"
)

const (
	// stopPoll is how often the job of a retiring replica is checked.
	stopPoll = 50 * time.Millisecond
	// signalRetry is the pause before a signal that failed, or SIGKILL, is sent again.
	signalRetry = 500 * time.Millisecond
	// lastDrain bounds the drain of a service's last replica, during which no new connection is served.
	lastDrain = 2 * time.Second
)

// followRetirements begins to stop the replicas that the record shows as retiring, and notes those that are fenced.
func (l *term) followRetirements(ctx context.Context, s *Status, t *tracked) {
	was := t.fenced
	t.fenced = map[ids.Job]*atomic.Bool{}
	for _, r := range s.Replicas {
		if !r.Retiring {
			continue
		}
		fenced := was[r.Job]
		if fenced == nil && s.awaitsSharers(r.Job) {
			continue
		} else if fenced == nil {
			fenced = new(atomic.Bool)
			o, v := s.Observed[r.Job], cmp.Or(s.VersionOf(&r), &s.Current)
			limit := drainLimit(s, v.Grace)
			l.retiring.Go(func() {
				if v.Listens() && !s.VM && o.Condition != rollout.Waiting && o.Condition != rollout.Ended {
					l.drain(ctx, o.Node, r.Job, limit)
				}
				end, ok := l.stop(ctx, r.Job, v.Grace)
				fenced.Store(ok && l.fence(ctx, r.Job, &end))
				l.wake.Notify()
			})
		}
		if t.fenced[r.Job] = fenced; fenced.Load() {
			s.Observed[r.Job] = rollout.Observation{Condition: rollout.Fenced}
		}
	}
}

// drainLimit returns how long a retiring replica may keep its connections before it gets SIGTERM. That is its grace
// period only if another replica takes the new connections meanwhile.
func drainLimit(s *Status, grace time.Duration) time.Duration {
	for _, r := range s.Replicas {
		if c := s.Observed[r.Job].Condition; !r.Retiring && c != rollout.Waiting && c < rollout.Ended {
			return grace
		}
	}
	return min(grace, lastDrain)
}

func (c *Controller) drain(ctx context.Context, n ids.Node, job ids.Job, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err := c.cfg.Drain(ctx, n, job); err != nil {
		c.cfg.Log.Debug("stopping a replica that may still have connections", "job", uint64(job), "err", err)
	}
}

// stop ends a job and returns its final record, which is zero if it is forgotten. It fails only if ctx ends.
func (c *Controller) stop(ctx context.Context, job ids.Job, grace time.Duration) (_ jobstate.Job, ok bool) {
	signal, due := syscall.SIGTERM, clock.Now()
	for ; ctx.Err() == nil; clock.Sleep(ctx, stopPoll) {
		j, err := c.cfg.State.View().Job(job)
		switch {
		case errs.Has(err, errs.NotFound), err == nil && j.State.Finished():
			return j, true
		case err != nil:
		case j.State == jobstate.Waiting: // if it starts just now, the fence kills it
			j.State, j.End, j.Text = jobstate.Killed, c.cfg.Clock.Wall().UnixNano(), "its service no longer needs it"
			err = c.cfg.Registry.Commit(ctx, j)
		case clock.Now() >= due:
			err = c.signal(ctx, job, signal)
			if due = clock.Now().Add(signalRetry); err == nil && signal == syscall.SIGTERM {
				signal, due = syscall.SIGKILL, clock.Now().Add(grace)
			}
		}
		if err != nil {
			c.cfg.Log.Debug("cannot stop a replica yet", "job", uint64(job), "err", err)
		}
	}
	return jobstate.Job{}, false
}

func (c *Controller) signal(ctx context.Context, job ids.Job, signal syscall.Signal) error {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	return c.cfg.Home.Kill(ctx, job, int(signal), 0)
}

// fence waits until no node can run a finished job or commit its writes. Only a job that has exited is known to
// have fenced its earlier incarnations. Any other record has lost the list of their nodes, so all nodes are asked.
func (c *Controller) fence(ctx context.Context, job ids.Job, end *jobstate.Job) bool {
	fenced := func(n ids.Node) bool {
		ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
		defer cancel()
		return c.cfg.Manager.Fenced(ctx, n, job, ^ids.Incarnation(0))
	}
	members, err := c.cfg.State.View().Members()
	for err != nil && clock.Sleep(ctx, idleEvery) {
		members, err = c.cfg.State.View().Members()
	}
	var wg sync.WaitGroup
	for _, m := range members {
		if m.Role == state.RoleStore && (end.State != jobstate.Exited || m.ID == end.Node) {
			wg.Go(func() {
				for !fenced(m.ID) && clock.Sleep(ctx, proto.OverRetry) {
				}
			})
		}
	}
	wg.Wait()
	return ctx.Err() == nil
}
