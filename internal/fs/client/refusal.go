package client

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Before a session resumes, the client refuses the changes of the jobs that were replaced or have lost a file or
// lock. It does not wait for those jobs to die, because their requests may be waiting for the session. Instead every
// change checks its author when it enters the journal or is sent to the leader.

// refusalLimit bounds the invalidation of refused files. A request that waits for the leader may have locked a page,
// and only the loss of the session ends that wait.
const refusalLimit = 10 * time.Second

// enforce refuses the fenced jobs before a session opens.
func (lr *lossRecovery) enforce(f meta.Fences) error {
	running, err := lr.cfg.authors.Running()
	if err != nil {
		return err
	}
	fenced := (&authors.Facts{Uses: lr.uses(), Fences: f, Running: running}).Fenced()
	lr.refuseAuthors(fenced)
	killAll(fenced)
	lr.reportFences(f)
	return nil
}

func (lr *lossRecovery) reportFences(f meta.Fences) {
	if f.Index != 0 && lr.cfg.Fenced != nil && lr.cfg.Group == ids.RootGroup {
		lr.cfg.Fenced()
	}
}

// mayOpen keeps a fenced job out of a new session. A volume without a session gets no fence, but the root volume gets
// all, and its session is valid only after the node has refused their jobs.
func (lr *lossRecovery) mayOpen() error {
	if lr.cfg.rooted == nil {
		return nil
	}
	if !lr.cfg.rooted() {
		running, err := lr.cfg.authors.Running()
		if err != nil {
			return err
		}
		if slices.ContainsFunc(running, func(a *authors.Author) bool { return a.Job().Restartable || a.Job().Root != 0 }) {
			return errs.E(errs.Unavailable, "open session", "", "jobs may have been replaced, and the root volume does not answer")
		}
	}
	for _, h := range lr.handles.all() { // see refuseAuthors
		if h.writes() && h.author != nil && h.author.Check() != nil {
			h.lose()
		}
	}
	return nil
}

// reconcile prepares the session s, which was away, to resume, or else gives it up. After an error the leader asks again.
func (lr *lossRecovery) reconcile(s session.State, q *server.TakeoverRequest) (err error) {
	volume, _ := lr.cfg.Group.Volume()
	f := authors.Facts{Losses: q.LossOf(), Fences: q.Fences, Reserved: q.Reserved, LocksElsewhere: lr.cfg.authors.LockedBesides(volume)}
	if len(f.Losses) > 0 || f.Fences.Index != 0 {
		if f.Running, err = lr.cfg.authors.Running(); err != nil {
			return err
		}
		f.Connected = lr.connected(f.Losses)
		lr.refuse(s, &f)
		lr.reportFences(f.Fences)
	}
	if lr.sess.Epoch() != s.Epoch {
		return nil
	}
	for _, in := range lr.inodes.all() {
		in.mu.Lock()
		if f.Losses[in.ino] != 0 && !f.Dirty[in.ino] || in.hold.Mode() == server.Read {
			in.forget()
		}
		in.mu.Unlock()
	}
	return nil
}

// refuse completes the facts, and carries out the verdict on them.
func (lr *lossRecovery) refuse(s session.State, f *authors.Facts) {
	lr.backlog.cut.Lock()
	unlocked := lr.gather(f)
	v, doubt := authors.Judge(f)
	if len(v.Harmed) > 0 && lr.cfg.authors.Jobs == nil { // a client node has no jobs to spare
		doubt = errors.New("other nodes took files or locks that programs here depend on")
	}
	if doubt != nil {
		v = authors.Verdict{Authors: f.Fenced()}
	}
	defer lr.reportLate(s.ID, v.Late, lr.copyAdditions(v.Closed))
	if doubt == nil && len(v.Authors)+len(v.Harmed) == 0 && f.Fences.Index == 0 {
		lr.backlog.cut.Unlock()
		return
	}
	lr.sess.BeginRefusal(s.ID)
	lr.harm(v, f)
	left, names, locked := lr.withdrawInodes(v.Inodes)
	lr.refuseAuthors(v.Authors)
	lr.backlog.cut.Unlock()
	if doubt != nil {
		lr.sess.Lose(s.Epoch, doubt.Error())
	}
	killAll(v.Authors)
	if v.HarmsPrograms() && lr.cfg.Evict != nil { // no flush of an opaque job can succeed any more
		go lr.cfg.Evict("the node has lost changes of its own programs after an outage")
	}
	lr.purgeRefused(s, left)
	if len(v.Harmed) > 0 {
		lr.cfg.Log.Warn("session lost in part", "session", uint64(s.ID), "why", describe(v, nil))
	}
	if len(left) > 0 {
		why := describe(v, names)
		lr.cfg.Log.Warn("changes refused", "inodes", len(left), "why", why)
		lr.save(s.ID, why, left)
	}
	lr.sess.EndRefusal(s.ID, append(unlocked, locked...))
}

// gather adds the uses and the dirty inodes to f. It returns the files whose lost locks are news, because the leader
// repeats a takeover whose answer is late. The caller holds backlog.cut.
func (lr *lossRecovery) gather(f *authors.Facts) (unlocked []ids.Inode) {
	for _, ino := range lr.sess.Unlocked() {
		f.Losses[ino] = meta.Taken
	}
	for ino, loss := range f.Losses {
		if loss == meta.Unlocked {
			unlocked = append(unlocked, ino)
		}
	}
	f.Uses, f.Dirty = lr.uses(), map[ids.Inode]bool{}
	changed := map[ids.Inode]bool{} // includes all that may be mapped for writing
	for _, u := range f.Uses {
		changed[u.Ino] = changed[u.Ino] || u.Role&authors.Changer != 0
	}
	for _, in := range lr.inodes.all() {
		in.mu.Lock()
		if changed[in.ino] && in.mayBeDirty() && in.hold.Mode() != server.None || in.changes.Uncommitted() {
			f.Dirty[in.ino] = true
		}
		in.mu.Unlock()
	}
	return unlocked
}

// refuseAuthors stops their changes. Pages of mappings come without a thread, but through a writable handle.
func (lr *lossRecovery) refuseAuthors(all map[*authors.Author]string) {
	for a, why := range all {
		lr.cfg.authors.Refuse(a)
		if a.Ended() && why != authors.Replaced { // the next daemon must not report its exit as a success either
			lr.last.saved.Store(uint64(clock.Now()))
		}
	}
	for _, h := range lr.handles.all() {
		if h.writes() && all[h.author] != "" {
			h.lose()
		}
	}
}

func killAll(all map[*authors.Author]string) {
	for a, why := range all {
		if !a.Ended() {
			a.Job().Kill(why)
		}
	}
}

// withdrawInodes is withdraw for the inodes of a verdict. It also returns those that may have locks. The caller
// holds backlog.cut.
func (lr *lossRecovery) withdrawInodes(inos map[ids.Inode]bool) (left []*remains, names []meta.Op, locked []ids.Inode) {
	names = lr.backlog.void(inos)
	made := map[ids.Inode]bool{}
	for _, op := range names {
		made[op.Ino] = made[op.Ino] || op.Kind == meta.OpCreate
	}
	for ino := range inos {
		in := lr.inodes.get(ino)
		in.mu.Lock()
		r := lr.takeRemains(in)
		r.made = made[ino] && in.attr.Nlink > 0 && in.attr.Mode&syscall.S_IFMT == syscall.S_IFREG
		r.copyParts()
		if left = append(left, r); in.locks.Used() {
			locked = append(locked, ino)
			in.locks.SetUsed(false)
		}
		in.dead, in.refused, in.names.former = false, true, nil
		in.save()
		in.hold.Lose()
		in.changed()
		in.mu.Unlock()
	}
	return left, names, locked
}

// purgeRefused invalidates the kernel's caches of the inodes, which collects their dirty pages.
func (lr *lossRecovery) purgeRefused(s session.State, left []*remains) {
	stuck := time.AfterFunc(refusalLimit, func() { lr.sess.Lose(s.Epoch, "the cached pages of a refused job could not be invalidated") })
	defer stuck.Stop()
	for _, r := range left {
		lr.kernel.purge(r.in)
		stuck.Reset(refusalLimit)
		r.in.mu.Lock()
		r.in.refused = false
		r.in.mu.Unlock()
	}
}

func describe(v authors.Verdict, names []meta.Op) string {
	var parts []string
	for _, all := range []map[*authors.Author]string{v.Authors, v.Harmed} {
		for a, why := range all {
			parts = append(parts, fmt.Sprintf("%v: %s", a, why))
		}
	}
	slices.Sort(parts)
	if parts = slices.Compact(parts); len(names) > 0 {
		parts = append(parts, "changes of names were lost: "+journal.Describe(names))
	}
	return strings.Join(parts, "; ")
}

// void removes the name changes of inodes from the journal and returns them, and hides all their changes from the next
// process. The batch in progress may already be committed, so it goes on under its sequence number, without them (see
// vet). The caller holds bl.cut.
func (bl *backlog) void(inos map[ids.Inode]bool) []meta.Op {
	bl.log.Void(func(entry []byte) bool {
		name, change, _ := journal.Decode(entry)
		return name != nil && inos[name.Ino] || inos[change.Ino]
	})
	bl.mu.Lock()
	defer bl.mu.Unlock()
	names, cost := bl.journal.Refuse(inos)
	bl.cost.Add(-int64(cost))
	return names
}

// voided reports whether an inode's part of the batch in progress is refused.
func (bl *backlog) voided(ino ids.Inode) bool {
	bl.mu.Lock()
	defer bl.mu.Unlock()
	return bl.journal.Refused(ino)
}

// unlessRefused is for a request that may wait for the leader while it keeps a file's pages from being invalidated. A
// refusal of its author ends that wait, because the session cannot resume before.
func (bl *backlog) unlessRefused(ctx context.Context, req vfs.Request) context.Context {
	began, thread := bl.sess.Losses(), req.Pid
	return session.UnlessRefused(ctx, func() bool {
		a := bl.cfg.authors.Of(thread)
		return a.Check() != nil || bl.harmedSince(a, began)
	})
}

// vet implements session.Hooks.Vet.
func (bl *backlog) vet(req vfs.Request, first session.State, flushed, own []meta.Op) error {
	bl.mu.Lock()
	for i := range flushed {
		if bl.journal.Refused(flushed[i].Ino) {
			flushed[i] = meta.Op{Kind: meta.OpDrop} // does nothing
		}
	}
	bl.mu.Unlock()
	author := bl.cfg.authors.Of(req.Pid)
	// The daemon releases locks and reserves numbers for all programs.
	if len(own) > 0 && own[0].Kind != meta.OpSetLock && own[0].Kind != meta.OpReserve && bl.harmedSince(author, first.Losses) {
		return session.LostError()
	}
	return author.Check()
}

// vetCommit refuses an atomic commit of a file that a refused job has open for writing. That is how a session volume
// would publish the job's draft.
func (lr *lossRecovery) vetCommit(first session.State, ops []meta.Op) error {
	if first.Losses != lr.sess.Losses() { // a commit does not name its author
		return session.LostError()
	}
	for _, h := range lr.handles.all() {
		if !h.writes() || h.author == nil {
			continue
		}
		if err := h.author.Check(); err != nil && slices.ContainsFunc(ops, func(op meta.Op) bool { return op.Ino == h.in.ino }) {
			return err
		}
	}
	return nil
}
