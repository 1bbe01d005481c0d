package server

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

// Commit makes an ApplyRequest atomic. Guards, Number and Fence are those of meta.Command.
type Commit struct {
	Guards []meta.Guard `cbor:"1,keyasint,omitempty"`
	Number uint64       `cbor:"2,keyasint,omitempty"`
	Fence  bool         `cbor:"3,keyasint,omitempty"`
	Quota  quota.Limits `cbor:"4,keyasint,omitempty"`
}

// CommitReply is the log's decision about a Commit, as in meta.Results.
type CommitReply struct {
	Aborted *meta.Result `cbor:"1,keyasint,omitempty"`
	Number  uint64       `cbor:"2,keyasint,omitempty"`
}

// MayHaveApplied reports whether a request that failed with err may have reached the log all the same.
func MayHaveApplied(err error) bool {
	return undecided(err) || errs.Has(err, errs.Corrupt) || errs.Has(err, errs.TooLarge) // these can concern the reply
}

// commit applies all operations of q or none. The client has changed nothing in its cache, so its
// leases are recalled like those of any other.
func (s *Server) commit(ctx context.Context, l *leadership, q *ApplyRequest) (ApplyReply, error) {
	c := q.Commit
	if err := meta.CheckAtomic(c.Guards, q.Ops); err != nil {
		return ApplyReply{}, err
	}
	inos := commitInodes(c.Guards, q.Ops)
	if err := l.awaitHold(ctx, inos...); err != nil {
		return ApplyReply{}, err
	}
	claim, err := l.claimMany(ctx, q.Session, inos)
	if err != nil {
		return ApplyReply{}, err
	}
	defer func() { l.unclaim(claim) }()
	if err := s.cfg.State.Fits(slices.Values(q.Ops), c.Quota); err != nil {
		return ApplyReply{}, err
	}
	if err := l.created(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	removed := s.keep(l, q)
	res, err := l.propose(l.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops,
		Brief: true, Atomic: true, Guards: c.Guards, Number: c.Number, Fence: c.Fence})
	if err != nil && undecided(err) {
		claim = 0 // never released, because the next leader may commit the entry
		return ApplyReply{}, err
	}
	removed()
	if err != nil {
		return ApplyReply{}, err
	}
	if res.Aborted == nil {
		s.count.done(q.Ops)
		l.moved(0, q.Ops, res.Ops) // the committer's kernel has not seen the moves either
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if res.Aborted == nil {
		l.changed(q.Session, q.Ops, res.Ops)
	} else if lock := res.Aborted.Lock; lock != nil {
		l.want(lock.Session) // a dead node's lock must not block later attempts
	}
	return ApplyReply{Results: res.Ops, Commit: &CommitReply{Aborted: res.Aborted, Number: res.Number}}, nil
}

// commitInodes returns the existing inodes that a commit changes or tests. A guard needs the claim too,
// because the holder of a write lease may have changes and locks that are not in the log.
func commitInodes(guards []meta.Guard, ops []meta.Op) []ids.Inode {
	var inos []ids.Inode
	for _, g := range guards {
		if inos = append(inos, g.Parent); g.Name == "" || g.Ctime != 0 || g.Unlocked {
			inos = append(inos, g.Ino)
		}
	}
	skip := map[ids.Inode]bool{0: true, meta.NoInode: true}
	for i := range ops {
		op := &ops[i]
		if op.Kind == meta.OpCreate { // if the number is in use, the commit is aborted
			skip[op.Ino] = true
		}
		inos = append(append(inos, op.Dirs()...), op.Ino, op.Unnames())
	}
	slices.Sort(inos)
	return slices.DeleteFunc(slices.Compact(inos), func(ino ids.Inode) bool { return skip[ino] })
}

// claimMany claims any number of inodes and returns the ticket. It first recalls their leases one page at a
// time: a holder that got all recalls at once could miss recallPatience and lose its session. It keeps
// no page while it waits for the next, which could deadlock.
func (l *leadership) claimMany(ctx context.Context, by ids.Session, inos []ids.Inode) (uint64, error) {
	if len(inos) > MaxAttrs {
		for page := range slices.Chunk(inos, MaxAttrs) {
			claim, err := l.claimMany(ctx, by, page)
			if err != nil {
				return 0, err
			}
			l.unclaim(claim)
		}
	}
	e, err := l.ask(ctx, by, Write, inos, func(now clock.Instant, ticket uint64) []lease.Effect {
		l.answerMany(l.table.Claim(now, ticket, inos, by, nil))
		return nil
	})
	if err == nil && e.Kind == lease.Gone {
		return 0, l.gone(by)
	}
	return e.Ticket, err
}
