package server

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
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
func (mt *mutator) commit(ctx context.Context, q *ApplyRequest) (ApplyReply, error) {
	c := q.Commit
	if err := meta.CheckAtomic(c.Guards, q.Ops); err != nil {
		return ApplyReply{}, err
	}
	inos := commitInodes(c.Guards, q.Ops)
	if err := mt.holds.awaitInodes(ctx, inos...); err != nil {
		return ApplyReply{}, err
	}
	claim, err := mt.leases.claimMany(ctx, q.Session, inos)
	if err != nil {
		return ApplyReply{}, err
	}
	defer func() { mt.leases.unclaim(claim) }()
	if err := mt.cfg.State.Fits(slices.Values(q.Ops), c.Quota); err != nil {
		return ApplyReply{}, err
	}
	if err := mt.programs.spare(ctx, q.Session, inos, q.Ops, nil); err != nil {
		return ApplyReply{}, err
	}
	if err := mt.opens.awaitCreates(ctx, q); err != nil {
		return ApplyReply{}, err
	}
	removed := mt.opens.beginRemovals(q)
	res, err := mt.propose(mt.ctx, &meta.Command{Session: q.Session, Seq: q.Seq, Acked: q.Acked, At: int64(q.At), Stored: q.Stored, Ops: q.Ops,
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
		mt.count.done(q.Ops)
		mt.announceMoves(0, q.Ops, res.Ops) // the committer's kernel has not seen the moves either
	}
	mt.mu.Lock()
	defer mt.mu.Unlock()
	if res.Aborted == nil {
		mt.recordChanges(q.Session, q.Ops, res.Ops)
	} else if lock := res.Aborted.Lock; lock != nil {
		mt.sessions.endIfSilent(lock.Session) // a dead node's lock must not block later attempts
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
