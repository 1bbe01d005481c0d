package queueserver

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/consent"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/sched/queue"
)

// methodMove has the leader order a migration for the balancer: queuestate.Order -> nothing.
const methodMove = "queue.move"

// Destinations returns where each of some running tasks may move now, according to the local replica.
func (s *Server) Destinations(jobs []ids.Job) map[ids.Job][]ids.Node {
	in, err := s.inputs(new(reader))
	if err != nil {
		return nil
	}
	return queue.Destinations(in, jobs)
}

// Move has the queue migrate a task, and waits for the outcome. Class Busy: the queue has no room for it there.
func (s *Server) Move(ctx context.Context, job ids.Job, to ids.Node, receipt []byte, why string) error {
	if err := s.orderMove(ctx, job, queuestate.Transfer{To: to, Receipt: receipt}, why); err != nil {
		return err
	}
	if err := s.sync(ctx); err != nil {
		return err
	}
	return s.await(ctx, func() (over bool, err error) {
		err = s.cfg.State.Snapshot(func(v state.View) error {
			t, err := lookup(v, job)
			switch a := t.active; {
			case err != nil:
				return err
			case a == nil || !a.Placed():
				return errs.E(errs.NotFound, "", "", "job %d has ended", job)
			case a.Want != queuestate.Move && a.Nodes[0] != to:
				return errs.E(errs.Unavailable, "", "", "job %d has not moved: %s", job, a.Why)
			default:
				over = a.Want != queuestate.Move
				return nil
			}
		})
		return over, err
	})
}

func (s *Server) orderMove(ctx context.Context, job ids.Job, to queuestate.Transfer, why string) error {
	leader, _ := s.cfg.State.Group().Leader()
	if leader == 0 {
		return errs.E(errs.Busy, "", "", "the queue has no leader")
	}
	_, err := s.cfg.RPC.Call(ctx, leader, methodMove, queuestate.Order{Job: job, Want: queuestate.Move, Why: why, Move: &to}, nil, nil)
	return err
}

// keepRoomFor is how long the queue keeps room for a migration that has not begun, in case its requester has died.
const keepRoomFor = 30 * time.Second

// needsRoom reports whether a job is a running task that could migrate. The node of any other refuses that itself.
func (s *Server) needsRoom(job ids.Job) bool {
	t, err := s.read(job)
	a, q := t.active, &t.sub.Request
	return err == nil && a != nil && len(a.Nodes) == 1 && a.Want != queuestate.Suspend && len(a.Each.Resources) == 0 && len(q.On) == 0 && !q.Interactive && q.Visitor == nil
}

// NoRoom returns the nodes on which the queue has no room for a job.
func (s *Server) NoRoom(ctx context.Context, job ids.Job) (nodes []ids.Node) {
	if !s.needsRoom(job) {
		return nil
	}
	s.sync(ctx) // it may have started or moved just now
	in, err := s.inputs(new(reader))
	if err != nil { // KeepRoom decides
		return nil
	}
	room := queue.Room(in, job)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(in.Nodes)), func(n ids.Node) bool { return slices.Contains(room, n) })
}

// KeepRoom has the queue allocate a node for a job that the caller then migrates there. The caller passes the outcome to
// done. Class Busy: the queue has no room for it there. Class Exists: another move of the job is under way.
func (s *Server) KeepRoom(ctx context.Context, job ids.Job, to ids.Node) (done func(failure error), err error) {
	if !s.needsRoom(job) {
		return func(error) {}, nil
	}
	c, cancel := context.WithTimeout(ctx, 2*proposeLimit)
	defer cancel()
	if err := s.orderMove(c, job, queuestate.Transfer{To: to, Until: s.now() + int64(keepRoomFor)}, "it was asked to move"); errs.Has(err, errs.Exists) {
		return nil, err
	} else if err != nil {
		return nil, errs.E(errs.Busy, "", "", "%s", errs.Line(err)) // the job has certainly stayed
	}
	return func(failure error) {
		if failure == nil || errs.Has(failure, errs.Unavailable) || ctx.Err() != nil { // it may still be moving; its node gives the room back
			return
		}
		ctx, cancel := context.WithTimeout(ctx, proposeLimit)
		defer cancel()
		c := queuestate.Change{Op: queuestate.OpUnmovable, Job: job, Why: errs.Line(failure)}
		if _, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &c})); err != nil {
			s.cfg.Log.Debug("cannot give back the room for a migration", "job", uint64(job), "err", err)
		}
	}, nil
}

func (s *Server) serveMove(ctx context.Context, _ ids.Node, b, _ []byte) (any, []byte, error) {
	var o queuestate.Order
	if err := wire.Unmarshal(b, &o); err != nil {
		return nil, nil, err
	}
	if o.Want != queuestate.Move || o.Move == nil || o.Lost {
		return nil, nil, errs.E(errs.Invalid, "", "", "the order is not a migration")
	}
	unlock, err := s.lock(ctx)
	if err != nil {
		return nil, nil, err
	}
	defer unlock()
	in, err := s.inputs(&s.rounds)
	if err != nil {
		return nil, nil, err
	}
	var room []ids.Node
	if o.Move.Until == 0 {
		room = queue.Destinations(in, []ids.Job{o.Job})[o.Job]
	} else if a, err := s.cfg.State.View().Task(o.Job); err == nil && a.Want == queuestate.Move {
		return nil, nil, errs.E(errs.Exists, "", "", "it is moving to %v already: %s", a.Move.To, a.Why)
	} else {
		room = queue.Room(in, o.Job)
	}
	if !slices.Contains(room, o.Move.To) {
		return nil, nil, errs.E(errs.Busy, "", "", "%s", queue.WhyNoRoom(in, o.Job, o.Move.To))
	}
	return nil, nil, s.decide(ctx, &queuestate.Decision{Epoch: in.Queue.Epoch, Orders: []queuestate.Order{o}})
}

// MoveSettings returns what administrators have said about automatic moves. A setting that cannot be read allows nothing.
func MoveSettings(v state.View) (m consent.Settings) {
	k, err := v.Get(policy.BalanceSetting)
	if m.Balance = string(k.Value); errs.Has(err, errs.NotFound) {
		m.Balance = policy.BalanceMovable
	}
	if settings, _, err := v.QueueSettings(); err == nil {
		for _, p := range settings.Partitions {
			if p.Movable {
				m.Partitions = append(m.Partitions, p.Name)
			}
		}
	}
	return m
}

// movableOf returns a submission's choice about automatic moves.
func movableOf(req *api.SubmitRequest) jobstate.Movable {
	if req.Movable == nil {
		return 0
	}
	return jobstate.MovableIf(*req.Movable)
}
