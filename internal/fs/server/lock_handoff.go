package server

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// What a job needs of the leader when it moves to another node: see internal/fs/meta/lock_handoff.go.

// ownLocks tells a client its locks on an inode. Nothing is recalled: no other client changes
// them in its cache.
func (s *Server) ownLocks(ctx context.Context, from ids.Node, q *InodeRequest) (LocksReply, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err == nil {
		err = l.confirm(ctx)
	}
	if err != nil {
		return LocksReply{}, err
	}
	locks, err := s.cfg.State.locks(q.Ino)
	return LocksReply{Locks: slices.DeleteFunc(locks, func(k meta.Lock) bool { return k.Session != q.Session })}, err
}

// pass has a lock inherited, or predecessors succeeded. As for any lock, a client that deals with the
// file's locks by itself ships and forgets them first.
func (l *leadership) pass(ctx context.Context, q *LockRequest) (LockReply, error) {
	op := meta.Op{Kind: meta.OpInherit, Ino: q.Ino, Passes: q.Passes}
	if q.Succeed {
		op.Kind = meta.OpSucceed
	}
	claim, err := l.untellLocks(ctx, q.Session, q.Ino)
	if err != nil {
		return LockReply{}, err
	}
	conflict, err := l.changeLocks(q.Session, op)
	if err == nil || !undecided(err) { // else the next leader may commit it
		l.unclaim(claim)
	}
	if conflict != nil { // it may be left of a move to a node that died: then the next one will do
		l.mu.Lock()
		l.want(conflict.Session)
		l.mu.Unlock()
	}
	return LockReply{Conflict: conflict}, err
}

// keepOpen has a file live until the client says that it is closed, whether it has a name or not.
func (s *Server) keepOpen(ctx context.Context, from ids.Node, q *InodeRequest) (Empty, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return Empty{}, err
	}
	// A removal either sees the opener or is in the log before.
	l.mu.Lock()
	l.table.NoteOpen(q.Session, q.Ino)
	removals := l.opens.removals[q.Ino]
	l.mu.Unlock()
	if err := l.all(ctx, removals, "open"); err != nil {
		return Empty{}, err
	}
	res, err := l.propose(ctx, &meta.Command{Session: q.Session, Ops: []meta.Op{{Kind: meta.OpKeep, Ino: q.Ino}}})
	switch {
	case err != nil:
		return Empty{}, err
	case len(res.Ops) != 1:
		return Empty{}, errs.E(errs.Unknown, "open", "", "no result")
	case res.Ops[0].Err != 0:
		return Empty{}, errs.E(errs.Class(res.Ops[0].Err), "open", "", "%s", res.Ops[0].Why)
	}
	return Empty{}, nil
}
