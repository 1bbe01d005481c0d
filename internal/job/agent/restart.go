package agent

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// A job with Restart runs again where its node is lost. The record decides which
// incarnation there is and whose it is (package jobstate); here it is kept
// that the one before is over when the next begins:
//
//   - The record says that an incarnation runs on a node before it does.
//   - It lives within that node's session with the tree. When that expires the shim freezes
//     it, whatever became of the daemon. It thaws only if the cluster state confirms it.
//     A planned restart extends that time, and ManagerConfig.Fence waits the extension out.
//   - The next one begins when the node of the one before has said that it is dead and
//     its changes are in the tree, or when every volume has fenced it: what it had not
//     flushed is then never applied.

// sessionLimit is how long an incarnation waits for its node to have a session with the
// tree, until another node is looked for. After an outage of many nodes it takes some
// seconds; one that has none for a minute has a trouble of its own.
const sessionLimit = time.Minute

// Again starts an incarnation that the record has given to this node, when those before
// it are over. It returns at once; to say so again changes nothing.
func (m *Manager) Again(r jobstate.Job) error {
	if old, _, _ := m.find(r.ID); old != nil {
		if old.record().Incarnation < r.Incarnation { // it is called again, and finds it gone
			old.kill(proto.Killed("the job was declared lost"))
		}
		return nil
	}
	l, err := proto.StoredLaunch(&r)
	if err == nil {
		err = cmp.Or(m.checkDriver(l.Driver), m.become(&l, r.Home))
	}
	if errs.Has(err, errs.Permission) { // no node would do better
		r.State, r.Code, r.End, r.Text, r.Spec.Again = jobstate.Killed, jobapi.CodeFailed, m.cfg.Clock.Wall().UnixNano(), errs.Line(err), nil
		m.cfg.Registry.Put(r)
		return nil
	}
	if err != nil {
		return err
	}
	return m.startWaiting(m.newJob(l, r.Home), &r)
}

// startWaiting admits j, the incarnation that waits in r, and starts it in the background once those before it are over.
func (m *Manager) startWaiting(j *job, r *jobstate.Job) error {
	j.rec.State, j.rec.Past, j.rec.Moves = jobstate.Waiting, r.Past, r.Moves
	base, leave, err := m.enter(j)
	if err != nil {
		return err
	}
	go func() {
		defer leave()
		if j.l.Driver == container.Driver {
			if err := m.containers.Inherit(base); err != nil {
				m.cfg.Log.Warn("cannot find a container's earlier writable layer", "job", j.l.Job, "err", err)
			}
		}
		for _, n := range r.Before {
			if !j.awaitCondition(base, func(ctx context.Context) bool { return m.Fenced(ctx, n, j.l.Job, j.l.Incarnation-1) }) {
				return
			}
		}
		if m.fenceSteps(base, j.l.Job, j.l.Incarnation-1, r.Before); base.Err() != nil {
			return
		}
		late := time.AfterFunc(sessionLimit, func() {
			j.kill(&proto.Ending{State: jobstate.Killed, Text: fmt.Sprintf("node %v had no session with the shared file system for %v", m.cfg.Self, sessionLimit)})
		})
		defer late.Stop()
		if !j.awaitCondition(base, func(context.Context) bool { return m.cfg.Session() > clock.Now() && m.mounted() }) {
			return
		}
		if late.Stop(); !j.network.awaitProvider(base) {
			return
		}
		j.supervisor.(*detachment).run(base, make(chan *proto.Ending, 1))
	}()
	return nil
}

// awaitCondition waits, before the job starts, until a condition holds. It returns false if the job is killed first, or if
// the daemon ends; the next daemon finds the job waiting.
func (j *job) awaitCondition(ctx context.Context, holds func(context.Context) bool) bool {
	for {
		c, cancel := context.WithTimeout(ctx, proto.OverTimeout)
		is := holds(c)
		cancel()
		switch why := j.killed(); {
		case why != nil:
			j.mu.Lock()
			defer j.mu.Unlock()
			j.finish(why)
			return false
		case is:
			return true
		}
		if !clock.Sleep(ctx, proto.OverRetry) {
			return false
		}
	}
}

// handleOver answers when no incarnation up to the given one runs here and what it
// wrote is in the tree, or lost with a session.
func (s peerServer) handleOver(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var r proto.OverReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	s.m.mu.Lock()
	ready, j := s.m.base != nil, s.m.jobs[r.Job]
	s.m.mu.Unlock()
	if !ready { // it may have jobs that it does not know of yet
		return nil, nil, errs.E(errs.Unavailable, "", "", "node %v is not ready for jobs", s.m.cfg.Self)
	}
	if found, err := s.m.killSteps(ctx, r.Job, r.Incarnation); err != nil || r.StepsOnly && !found {
		return nil, nil, err
	}
	if j != nil && j.record().Incarnation <= r.Incarnation {
		j.kill(proto.Killed(fmt.Sprintf("node %v was declared lost", s.m.cfg.Self)))
		select {
		case <-j.task.Done():
		case <-j.over: // never started
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
		j.network.current().Remove()
		if !j.move.AwaitCheckpoint(ctx) {
			return nil, nil, ctx.Err()
		}
	}
	if s.m.cfg.Secure == nil {
		return nil, nil, nil
	}
	return nil, nil, s.m.cfg.Secure(ctx, clock.Now()) // what was lost before is not asked for
}

// Fenced reports whether node n can no longer run a job's incarnations up to the given one, nor commit their writes.
// A node that still runs one kills it.
func (m *Manager) Fenced(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	if m.cfg.Fence(ctx, n, job, upTo) {
		return true
	}
	_, err := m.cfg.RPC.Call(ctx, n, proto.MethodOver, proto.OverReq{Job: job, Incarnation: upTo}, nil, nil)
	return err == nil
}
