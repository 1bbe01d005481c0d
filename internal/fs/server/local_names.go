package server

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A client that has a lease for writing on a directory changes names there by itself, and
// sends what it did, in order, when it ships. Nothing is claimed for that, for nobody else
// has a lease on any inode concerned: also none on those that it has made, whose numbers were
// reserved for it and which nobody else knows.

// grantCreated grants the client write leases on the inodes that it has created, in order. It fails if the client has
// changed an inode without a lease. The client then gives up its session, and saves its changes as lost.
func (mt *mutator) grantCreated(q *ApplyRequest) (born []Grant, err error) {
	mt.mu.Lock()
	defer mt.mu.Unlock()
	if ss := mt.sessions.get(q.Session); ss != nil && ss.away { // its reach would lack the new leases
		return nil, errAway(q.Session)
	}
	for i := range q.Ops {
		op := &q.Ops[i]
		inos := append(op.Dirs(), op.Ino)
		switch op.Kind {
		case meta.OpCreate:
			inos = inos[:len(inos)-1]
			g := mt.leases.grantIfFree(q.Session, op.Ino, Write)
			if h, held := mt.leases.Find(q.Session, op.Ino); held { // a repeated request, whose lease is being recalled by now
				g.Seq, g.Mode = h.Seq, h.Mode
			}
			if op.Mode&syscall.S_IFMT == syscall.S_IFDIR {
				mt.leases.markWrittenDir(op.Ino)
			}
			born = append(born, g)
		case meta.OpRename:
			inos = append(inos, op.ToIno)
		case meta.OpAccess, meta.OpDrop:
			continue
		}
		if i := slices.IndexFunc(inos, func(ino ids.Inode) bool { return ino != 0 && !mt.leases.pinWriteLease(q, ino) }); i >= 0 {
			return nil, errs.E(errs.Stale, "apply", "", "session %d has changed inode %d without a lease", q.Session, inos[i])
		}
	}
	return born, nil
}

// announceMoves tells the other clients which directories session by has moved or renamed.
func (mt *mutator) announceMoves(by ids.Session, ops []meta.Op, done []meta.Result) {
	if len(done) != len(ops) { // the results are of what an earlier process of the client has sent
		return
	}
	var moves []Move
	for i := range done {
		op := &ops[i]
		if op.Kind != meta.OpRename || done[i].Err != 0 {
			continue
		}
		for _, a := range done[i].Attrs {
			switch {
			case a.Mode&syscall.S_IFMT != syscall.S_IFDIR || a.Ino == op.Parent || a.Ino == op.ToParent:
			case a.Ino == done[i].Ino:
				moves = append(moves, Move{Ino: a.Ino, Parent: op.ToParent, Name: op.ToName})
			case op.Flags&meta.RenameExchange != 0:
				moves = append(moves, Move{Ino: a.Ino, Parent: op.Parent, Name: op.Name})
			}
		}
	}
	if moves == nil {
		return
	}
	mt.mu.Lock()
	defer mt.mu.Unlock()
	for id, ss := range mt.sessions.all() {
		if id == by || ss.away {
			continue
		}
		q := MovedRequest{Caller: mt.callerFor(id), Moves: moves}
		mt.spawn(func() {
			if q.Moves = mt.guard.visibleMoves(ss, moves); len(q.Moves) == 0 {
				return
			}
			ctx, cancel := context.WithTimeout(mt.ctx, Term)
			defer cancel()
			var none Empty
			// A client that misses the call only shows outdated paths for working directories.
			_, _ = mt.cfg.Peers.Call(ctx, ss.node, MethodMoved, q, nil, &none)
		})
	}
}

// applyOwn commits operations that the client has already made in its cache.
func (mt *mutator) applyOwn(ctx context.Context, q *ApplyRequest) (ApplyReply, error) {
	born, err := mt.grantCreated(q)
	if err != nil {
		return ApplyReply{}, err
	}
	if err := mt.reach.cover(ctx, q.Session, born...); err != nil { // the client already uses these leases
		return ApplyReply{}, err
	}
	removed := mt.opens.beginRemovals(q)
	res, err := mt.propose(mt.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops, Brief: true})
	if err == nil || !undecided(err) {
		removed()
	}
	if err != nil {
		return ApplyReply{}, err
	}
	mt.count.done(q.Ops)
	mt.announceMoves(q.Session, q.Ops, res.Ops)
	r := ApplyReply{Results: res.Ops}
	for _, g := range born {
		r.Born = append(r.Born, g.Seq)
	}
	mt.mu.Lock()
	defer mt.mu.Unlock()
	for i := range q.Ops {
		if q.Ops[i].Kind == meta.OpSetLock {
			mt.lockWaiters.wake(q.Ops[i].Ino)
		}
	}
	mt.recordChanges(q.Session, q.Ops, res.Ops)
	return r, nil
}
