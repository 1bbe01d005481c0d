package client

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// nameFlush is a batch with name changes that is being committed. The changes must not be applied twice, so the
// batch is resent under the same sequence number until it is answered, and no other batch overtakes it.
type nameFlush struct {
	batch
	under session.State
	slot  *fusefs.Slot // describes it to the next process

	ops     []meta.Op
	parts   [][]meta.Op      // the log entries of ops that have no reply yet
	seq     session.Sequence // of the first of them
	results []meta.Result
	born    []uint64      // the grant numbers of the leases on created inodes
	at      session.State // under which those were granted
}

func newNameFlush(s session.State, b batch, slot *fusefs.Slot) *nameFlush {
	if slices.ContainsFunc(b.Names, journal.Unnames) {
		b.Names = slices.Clone(b.Names) // judgeRemoved changes them
	}
	return &nameFlush{batch: b, under: s, slot: slot, seq: session.Sequence{Saved: &slot[flushSeq]}}
}

// flushNames flushes a batch with name changes. The caller holds backlog.turn.
func (fl *flusher) flushNames(ctx context.Context, req vfs.Request, s session.State, b batch) error {
	began := time.Now()
	nf := newNameFlush(s, b, fl.cfg.Memory.Take(slotFlush, uint64(fl.cfg.Group), uint64(s.ID), 0, b.End))
	fl.unanswered = nf
	err := fl.resend(ctx, req, s)
	if err == nil {
		fl.backlog.paceAfter(&nf.batch)
		fl.count.flushes.Observe(time.Since(began).Seconds())
	}
	return err
}

// packNames builds the operations of a batch with name changes.
func (fl *flusher) packNames(ctx context.Context, nf *nameFlush) error {
	fl.judgeRemoved(nf.under, nf.Names)
	files := nf.Lasting()
	if err := fl.packFiles(ctx, nf.under, &nf.batch, files); err != nil {
		return err
	}
	if fl.cfg.User == nil { // the leader limits the times of an untrusted node's operations, but not its mtimes
		journal.MergeTimes(files)
	}
	nf.ops = journal.Arrange(nf.Names, files) // without access times, which might not fit into the log entry
	nf.parts = journal.Records(nf.ops)
	nf.slot[flushParts].Store(uint64(len(nf.parts)))
	return nil
}

// judgeRemoved decides the fate of inodes that have lost their last name locally: open ones are kept for the
// session, and the others can no longer be opened.
func (fl *flusher) judgeRemoved(s session.State, names []meta.Op) {
	for i := range names {
		op := &names[i]
		ino := op.Unnames()
		if ino == 0 {
			continue
		}
		in := fl.inodes.get(ino)
		in.mu.Lock()
		op.Keep = nil
		if in.open.count > 0 { // Keep has no effect if the inode has another name
			op.Keep, in.open.reported = []ids.Session{s.ID}, true
		} else if !fl.backlog.voided(ino) {
			// A lost session takes the removal with it, and withdraw may already have cleared dead.
			in.dead = in.attr.Nlink == 0 && !in.hold.Blank() && fl.sess.Epoch() == s.Epoch
		}
		in.mu.Unlock()
	}
}

// resend sends the rest of the unanswered batch, if there is one. The caller holds backlog.turn.
func (fl *flusher) resend(ctx context.Context, req vfs.Request, first session.State) error {
	nf := fl.unanswered
	if nf == nil {
		return nil
	}
	if nf.under.ID != first.ID && fl.sess.Epoch() == nf.under.Epoch { // the caller's session has ended, but not the batch's
		return session.LostError()
	}
	if nf.under.ID != first.ID { // lost with its session
		fl.forgetUnanswered(nf)
		return nil
	}
	ctx, cancel := fl.sess.Uninterruptible(ctx, req)
	defer cancel()
	defer fl.progress.Extend(ctx)()
	if nf.ops == nil {
		if err := fl.packNames(ctx, nf); err != nil {
			if nf.seq.Seq == 0 { // never sent, so it can join later changes
				fl.forgetUnanswered(nf)
				fl.backlog.requeue(&nf.batch)
			}
			return err
		}
	}
	for len(nf.parts) > 0 {
		r, at, _, err := fl.sess.Apply(ctx, req, first, nf.parts[0], session.Options{Flush: true, Local: &nf.seq})
		if err != nil {
			switch errs.ClassOf(err) {
			case errs.Invalid, errs.TooLarge, errs.Corrupt, errs.Permission: // it will never be taken
				fl.sess.Lose(first.Epoch, "changes of names are refused: "+err.Error())
			}
			return err
		}
		if at != nf.at { // a new leader restarts the grant numbers
			clear(nf.born)
			nf.at = at
		}
		nf.results, nf.born = append(nf.results, r.Results...), append(nf.born, r.Born...)
		nf.parts, nf.seq.Seq = nf.parts[1:], 0
	}
	err := fl.namesCommitted(first, nf)
	fl.forgetUnanswered(nf)
	return err
}

// forgetUnanswered forgets a batch that is committed, requeued or lost.
func (fl *flusher) forgetUnanswered(nf *nameFlush) {
	fl.unanswered = nil
	fl.cfg.Memory.Free(nf.slot)
	nf.seq.Release()
}

// namesCommitted records that a batch with name changes is committed. It returns an error if a part was
// refused.
func (fl *flusher) namesCommitted(s session.State, nf *nameFlush) (err error) {
	after := make(map[ids.Inode]*meta.Attr, len(nf.Files))
	seqs := make(map[ids.Inode]uint64, len(nf.born))
	var gone []ids.Inode
	for i := range nf.ops {
		if op := &nf.ops[i]; op.Kind == meta.OpCreate && len(nf.born) > 0 {
			seqs[op.Ino], nf.born = nf.born[0], nf.born[1:]
		}
	}
	for i := range nf.results {
		r := &nf.results[i]
		for j := range r.Attrs {
			after[r.Attrs[j].Ino] = &r.Attrs[j]
		}
		gone = append(gone, r.Gone...)
		if len(nf.results) == len(nf.ops) {
			err = cmp.Or(err, fl.checkResult(&nf.ops[i], r))
		}
	}
	fl.backlog.commit(s, &nf.batch, after)
	fl.backlog.cut.RLock() // withdraw either waits for this or has already taken the changes
	defer fl.backlog.cut.RUnlock()
	if fl.sess.Epoch() != s.Epoch {
		return session.LostError()
	}
	fl.backlog.commitNames()
	nf.eachNamed(func(_ *meta.Op, in *inode) {
		if fl.backlog.voided(in.ino) {
			return
		}
		if now, _ := fl.sess.Current(); seqs[in.ino] != 0 && in.hold.Epoch() == s.Epoch && now == nf.at {
			in.hold.Numbered(seqs[in.ino])
			in.save()
		}
		in.changes.CommitName()
		in.changed()
	})
	var held []server.Held
	for _, ino := range gone {
		in := fl.inodes.get(ino)
		in.mu.Lock()
		// What was done to it behind the cut needs the lease, though it comes to nothing.
		if in.hold.Mode() != server.None && in.hold.Epoch() == s.Epoch && !in.hold.Revoking() && in.open.count == 0 && !in.changes.Uncommitted() {
			held = append(held, in.givenUp(in.hold.Seq()))
			in.forget()
		}
		in.mu.Unlock()
	}
	for part := range slices.Chunk(held, releasesAtOnce) {
		go fl.sess.Release(s, part...)
	}
	return err
}
