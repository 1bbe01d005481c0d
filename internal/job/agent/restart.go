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
//   - The next one begins when the node of the one before has said that it is dead and
//     its changes are in the tree, or when every volume has fenced it: what it had not
//     flushed is then never applied.

const (
	// sessionLimit is how long an incarnation waits for its node to have a session with the
	// tree, until another node is looked for. After an outage of many nodes it takes some
	// seconds; one that has none for a minute has a trouble of its own.
	sessionLimit = time.Minute
	// restFirst is how long after the beginning of an incarnation the second one may begin;
	// it doubles with each further one up to restMost. One that ran for longer than that is
	// followed at once; what is lost again and again right after its beginning gets rarer.
	restFirst = time.Second
	restMost  = time.Minute
	// nextPoll is how often who follows a job's output looks whether it runs again.
	nextPoll = 200 * time.Millisecond
)

// Give finds a node for a job that waits for one, and has the record say which. Class
// Busy: it is not its time yet, or no node can take it.
func (h *Home) Give(ctx context.Context, r jobstate.Job) error {
	l, err := storedLaunch(&r)
	c, due := Candidate{Launch: l, Home: r.Home, Avoid: r.Before}, restartTime(&r)
	if l.Replica != nil { // it lives for years, and the nodes that it has lost must not slow its next failover
		c.Crowding, due = h.cfg.Crowding(l.Replica.Service, r.ID), time.Unix(0, r.Start).Add(restFirst)
	}
	if left := due.Sub(h.cfg.Clock.Wall()); left > 0 && left <= restMost { // else a clock is wrong
		return errs.E(errs.Busy, "", "", "earlier incarnations ended too quickly; the next one starts in %v", left)
	}
	if err != nil {
		return err
	}
	if r.Node, r.Receipt, err = h.Choose(ctx, c); err != nil {
		return errs.E(errs.Busy, "", "", "%w", err)
	}
	r.Spec.Again = nil
	return h.cfg.Registry.Commit(ctx, r)
}

// restartTime returns when the incarnation that waits may begin, by how the one before began.
func restartTime(r *jobstate.Job) time.Time {
	rest := restFirst
	for n := ids.Incarnation(2); n < r.Runs() && rest < restMost; n++ {
		rest *= 2
	}
	return time.Unix(0, r.Start).Add(min(rest, restMost))
}

// storedLaunch returns what starts a job that waits.
func storedLaunch(r *jobstate.Job) (proto.Launch, error) {
	var l proto.Launch
	if err := wire.Unmarshal(r.Spec.Again, &l); err != nil {
		return l, errs.Wrap(err, "restart", fmt.Sprintf("job %d", r.ID))
	}
	if l.Restart == nil || !l.Detach || len(l.Program.Argv) == 0 {
		return l, errs.E(errs.Corrupt, "restart", fmt.Sprintf("job %d", r.ID), "the job's stored launch specification is invalid")
	}
	l.Incarnation, l.Receipt, l.Pinned = r.Incarnation, r.Receipt, false
	if l.From != nil {
		l.From.Force = nil // that was said of what others had seen then
	}
	return l, nil
}

// Again starts an incarnation that the record has given to this node, when those before
// it are over. It returns at once; to say so again changes nothing.
func (m *Manager) Again(r jobstate.Job) error {
	if old, _, _ := m.find(r.ID); old != nil {
		if old.record().Incarnation < r.Incarnation { // it is called again, and finds it gone
			old.kill(proto.Killed("the job was declared lost"))
		}
		return nil
	}
	l, err := storedLaunch(&r)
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
		late.Stop()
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
