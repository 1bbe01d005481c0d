package server

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// MissedFences knows the fences that did not reach a volume, whose jobs were replaced all the same.
type MissedFences interface {
	// Of lists those of a volume, if they have been read recently. It does not block.
	Of(ids.Group) []meta.FenceJob
	// Confirm lists all those of a volume whose successors may have started, or fails with class Busy.
	Confirm(context.Context, ids.Group) ([]meta.FenceJob, error)
}

// fence fences a job of an unresponsive node, or starts to end that node's session.
func (s *Server) fence(ctx context.Context, _ ids.Node, q *FenceRequest) (Empty, error) {
	l, err := s.leading()
	if err != nil {
		return Empty{}, err
	}
	if q.Job == 0 {
		return Empty{}, l.ifSilent(q.Node, func(ss *session) bool { return l.want(ss.id) })
	}
	f := meta.FenceJob{Node: q.Node, Job: q.Job, UpTo: q.UpTo}
	err = l.fenceJob(ctx, f, slices.Contains(l.missed(), f))
	if errs.Has(err, errs.Busy) && s.cfg.Missed != nil { // if the volume has missed this fence, the session must expire
		_, _ = s.cfg.Missed.Confirm(ctx, s.cfg.Group) // the caller asks again
	}
	return Empty{}, err
}

// ifSilent fails with class Busy if a node has a session that silent rejects. It calls silent under l.mu.
func (l *leadership) ifSilent(n ids.Node, silent func(*session) bool) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, ss := range l.sessions {
		if ss.node == n && !silent(ss) {
			err = errs.E(errs.Busy, "fence", "", "%v is still responsive", n)
		}
	}
	return err
}

// fenceJob commits a fence. It fails with class Busy while the node has a session that is not away.
func (l *leadership) fenceJob(ctx context.Context, f meta.FenceJob, missed bool) error {
	if _, done := l.adopted.Load(f); done {
		return nil
	}
	err := l.ifSilent(f.Node, func(ss *session) bool { return l.contest(ss.id) && ss.away })
	if err == nil {
		_, err = l.propose(ctx, &meta.Command{FenceJob: &f})
	}
	if err == nil && missed { // the log forgets it when the node has heard of it
		l.adopted.Store(f, nil)
	}
	return err
}

func (l *leadership) missed() []meta.FenceJob {
	if l.s.cfg.Missed == nil {
		return nil
	}
	return l.s.cfg.Missed.Of(l.s.cfg.Group)
}

// owesFence reports whether a session must expire, so that the log can take a fence that the volume has missed. The
// caller holds l.mu.
func (l *leadership) owesFence(ss *session) bool {
	owes := slices.ContainsFunc(l.missed(), func(f meta.FenceJob) bool {
		_, done := l.adopted.Load(f)
		return f.Node == ss.node && !done
	})
	ss.contested = ss.contested || owes // this node's own session would not expire otherwise
	return owes
}

// adoptFences tries to commit the missed fences of a node that is about to get a session, which would expire otherwise.
func (l *leadership) adoptFences(ctx context.Context, n ids.Node) {
	for _, f := range l.missed() {
		if f.Node == n && l.fenceJob(ctx, f, true) != nil {
			return
		}
	}
}

// honourFences precedes every change and lock request. It fails with class Busy while the log may lack the fence of a
// job that was replaced.
func (l *leadership) honourFences(ctx context.Context) error {
	if l.s.cfg.Missed == nil {
		return nil
	}
	missed, failed := l.s.cfg.Missed.Confirm(ctx, l.s.cfg.Group)
	for _, f := range missed {
		if err := l.fenceJob(ctx, f, true); err != nil { // whatever its class, the caller has proposed nothing
			failed = errs.E(errs.Busy, "serve", "", "the volume has yet to fence job %d: %s", f.Job, errs.Line(err))
		}
	}
	return failed
}

// contest reports whether a session that is in somebody's way is unresponsive. It will then soon be away, unless it
// resumes. The caller holds l.mu.
func (l *leadership) contest(id ids.Session) bool {
	ss := l.sessions[id]
	if ss == nil || !ss.losesInPart() { // a client node is not trusted to drop what its lock has protected
		return l.want(id)
	}
	ss.contested = ss.away || l.silent(ss) || l.apartOf(id) != nil
	return ss.contested
}

// breakLocks releases the locks that held's session has on a file, if it is away, and reports whether the caller should
// look again. A mere test does so only if the holder may be a fenced job, whose successor must find it dead.
func (l *leadership) breakLocks(ctx context.Context, held *meta.Lock, ino ids.Inode, test bool) (bool, error) {
	l.mu.Lock()
	ss, a := l.sessions[held.Session], l.apartOf(held.Session)
	away, expiring := ss != nil && ss.away && ss.losesInPart(), a == nil || !a.away
	l.mu.Unlock()
	if !away || expiring && !test { // a request for the lock waits for the expiry
		return false, nil
	}
	if test {
		if f, err := l.s.cfg.State.fences(ss.node); err != nil || !f.MayHold(held) {
			return false, err
		}
	}
	if expiring { // a fence can commit before dismiss has finished
		return false, errs.E(errs.Busy, "test a lock", "", "the session of its holder is expiring")
	}
	return true, l.take(ctx, a, []ids.Inode{ino}, meta.Unlocked)
}

// breakable reports whether a session that is apart or expiring holds one of the locks.
func (l *leadership) breakable(locks []meta.Lock) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(locks, func(k meta.Lock) bool {
		ss := l.sessions[k.Session]
		return ss != nil && ss.away || l.apartOf(k.Session) != nil
	})
}
