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

// handOff commits the inheritance of a lock, or the succession of its predecessors. As for any lock request, a client
// that manages the file's locks first ships and forgets them.
func (lk *lockManager) handOff(ctx context.Context, q *LockRequest) (LockReply, error) {
	op := meta.Op{Kind: meta.OpInherit, Ino: q.Ino, Passes: q.Passes}
	if q.Succeed {
		op.Kind = meta.OpSucceed
	}
	claim, err := lk.undelegate(ctx, q.Session, q.Ino)
	if err != nil {
		return LockReply{}, err
	}
	conflict, err := lk.commit(q.Session, op)
	if err == nil || !undecided(err) { // else the next leader may commit it
		lk.leases.unclaim(claim)
	}
	if conflict != nil { // it may be left of a move to a node that died: then the next one will do
		lk.mu.Lock()
		lk.sessions.endIfSilent(conflict.Session)
		lk.mu.Unlock()
	}
	return LockReply{Conflict: conflict}, err
}

// keepOpen has a file live until the client says that it is closed, whether it has a name or not.
func (s *Server) keepOpen(ctx context.Context, from ids.Node, q *InodeRequest) (Empty, error) {
	l, err := s.enter(ctx, from, &q.Caller)
	if err != nil {
		return Empty{}, err
	}
	if err := l.opens.open(ctx, q.Session, q.Ino); err != nil {
		return Empty{}, err
	}
	res, err := l.proposer.propose(ctx, &meta.Command{Session: q.Session, Ops: []meta.Op{{Kind: meta.OpKeep, Ino: q.Ino}}})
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
