package server

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// fence fences a job of an unresponsive node, or starts to end that node's session.
func (s *Server) fence(ctx context.Context, _ ids.Node, q *FenceRequest) (Empty, error) {
	l, err := s.leading()
	if err != nil {
		return Empty{}, err
	}
	ready := true
	l.mu.Lock()
	for id, ss := range l.sessions {
		if ss.node == q.Node && q.Job == 0 {
			ready = l.want(id)
		} else if ss.node == q.Node {
			ready = l.contest(id) && ss.away
		}
	}
	l.mu.Unlock()
	if !ready {
		return Empty{}, errs.E(errs.Busy, "fence", "", "%v is still responsive", q.Node)
	}
	if q.Job != 0 {
		_, err = l.propose(ctx, &meta.Command{FenceJob: &meta.FenceJob{Node: q.Node, Job: q.Job, UpTo: q.UpTo}})
	}
	return Empty{}, err
}

// contest reports whether a session that is in somebody's way is unresponsive. It will then soon be away, unless it
// resumes. The caller holds l.mu.
func (l *leadership) contest(id ids.Session) bool {
	ss := l.sessions[id]
	if ss == nil || ss.client != nil { // a client node is not trusted to drop what its lock has protected
		return l.want(id)
	}
	ss.contested = ss.away || l.silent(ss) || l.apartOf(id) != nil
	return ss.contested
}

// breakLocks releases the locks that held's session has on a file, if it is away, and reports whether the caller should
// look again. A mere test does so only if the holder may be a fenced job, whose successor must find it dead.
func (l *leadership) breakLocks(ctx context.Context, held *meta.Lock, ino ids.Inode, test bool) (bool, error) {
	l.mu.Lock()
	a := l.apartOf(held.Session)
	away := a != nil && a.away && a.ss.client == nil
	l.mu.Unlock()
	if !away {
		return false, nil
	}
	if test {
		if f, err := l.s.cfg.State.fences(a.ss.node); err != nil || !f.MayHold(held) {
			return false, err
		}
	}
	return true, l.take(ctx, a, []ids.Inode{ino}, meta.Unlocked)
}

// breakable reports whether a session that is apart holds one of the locks.
func (l *leadership) breakable(locks []meta.Lock) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(locks, func(k meta.Lock) bool { return l.apartOf(k.Session) != nil })
}
