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

// applyOwn does operations that were done at the client.
func (s *Server) applyOwn(ctx context.Context, l *leadership, q *ApplyRequest) (ApplyReply, error) {
	born, err := l.bear(q)
	if err != nil {
		return ApplyReply{}, err
	}
	if err := l.tell(ctx, q.Session, born...); err != nil { // they are in use there
		return ApplyReply{}, err
	}
	removed := s.keep(l, q)
	res, err := l.propose(l.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops, Brief: true})
	if err == nil || !undecided(err) {
		removed()
	}
	if err != nil {
		return ApplyReply{}, err
	}
	s.count.done(q.Ops)
	l.moved(q.Session, q.Ops, res.Ops)
	r := ApplyReply{Results: res.Ops}
	for _, g := range born {
		r.Born = append(r.Born, g.Seq)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range q.Ops {
		if q.Ops[i].Kind == meta.OpSetLock {
			wake(l.locks.changed, q.Ops[i].Ino)
		}
	}
	l.changed(q.Session, q.Ops, res.Ops)
	return r, nil
}

// bear gives the client the leases on what it has made, in order. It fails if the client did
// something without a lease: its session is over then, and what it did is set aside there.
func (l *leadership) bear(q *ApplyRequest) (born []Grant, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range q.Ops {
		op := &q.Ops[i]
		inos := append(op.Dirs(), op.Ino)
		switch op.Kind {
		case meta.OpCreate:
			inos = inos[:len(inos)-1]
			g := l.grantIfFree(q.Session, op.Ino, Write)
			if h, held := l.table.Find(q.Session, op.Ino); held { // it was sent before, and somebody wants it by now
				g.Seq, g.Mode = h.Seq, h.Mode
			}
			if op.Mode&syscall.S_IFMT == syscall.S_IFDIR {
				l.dirs.written[op.Ino] = true
			}
			born = append(born, g)
		case meta.OpRename:
			inos = append(inos, op.ToIno)
		case meta.OpAccess, meta.OpDrop:
			continue
		}
		if i := slices.IndexFunc(inos, func(ino ids.Inode) bool { return ino != 0 && !l.relyOn(q, ino) }); i >= 0 {
			return nil, errs.E(errs.Stale, "apply", "", "session %d has changed inode %d without a lease", q.Session, inos[i])
		}
	}
	return born, nil
}

// moved tells the other clients which directories one has moved or renamed.
func (l *leadership) moved(by ids.Session, ops []meta.Op, done []meta.Result) {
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
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, ss := range l.sessions {
		if id == by || ss.away {
			continue
		}
		q := MovedRequest{Caller: Caller{Group: l.s.cfg.Group, Session: id, Term: l.term}, Moves: moves}
		l.begin(func() {
			if q.Moves = l.visibleMoves(ss, moves); len(q.Moves) == 0 {
				return
			}
			ctx, cancel := context.WithTimeout(l.ctx, Term)
			defer cancel()
			var none Empty
			// Who does not hear of it has old paths of working directories, and no more.
			_, _ = l.s.cfg.Peers.Call(ctx, ss.node, MethodMoved, q, nil, &none)
		})
	}
}
