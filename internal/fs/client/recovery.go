package client

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// purgesAtOnce is how many inodes are invalidated concurrently when a session expires or is lost.
const purgesAtOnce = 8

// lossRecovery cleans up the cache when the session expires or is lost.
type lossRecovery struct {
	cfg     *Config
	count   *counts
	sess    *session.Session
	inodes  *inodeTable
	handles *handleTable
	backlog *backlog
	kernel  *kernelCache

	last      lossTime
	lateBytes atomic.Int64 // the sum of all journal.Inode.Late
}

// maxLate bounds the bytes of pages that the kernel writes back after their session has ended, and that are
// quarantined with its other changes.
const maxLate = 64 << 20

// remains is what is left of a file whose session was lost.
type remains struct {
	in    *inode
	file  lostfound.File
	parts []*journal.Pending // not known to be committed, oldest first
	made  bool               // the file's creation was lost too
}

// recover cleans up after a lost session. It withdraws the pending changes and fails the handles that
// wrote them. In the background it then purges the kernel's caches, ends the jobs that run here for other
// nodes, saves the changes, and calls done.
func (lr *lossRecovery) recover(old session.State, why string, done func()) {
	lr.count.lost.Add(1)
	began := clock.Now()
	uses := lr.uses()
	ins, left, undone, harm, cut := lr.withdraw()
	if undone != "" {
		lr.cfg.Log.Error("directory changes lost", "session", uint64(old.ID), "what", undone)
		why += "; changes of names were lost: " + undone
	}
	// The caller may be a request that holds page locks, so this needs its own goroutine.
	go func() {
		var wg sync.WaitGroup
		if !harm {
			lr.restartUsers(uses, why)
		}
		evicted := lr.evict(harm, why, &wg)
		sem := make(chan struct{}, purgesAtOnce)
		for _, in := range ins {
			sem <- struct{}{}
			wg.Go(func() { defer func() { <-sem }(); lr.kernel.purge(in) })
		}
		wg.Wait()
		late := lr.last.since(began) // dirty mapped pages have come back
		if !evicted && lr.evict(late, why, &wg) {
			wg.Wait()
		}
		for _, s := range lr.cfg.Memory.Requests() { // for the next process: see session.Session.DoneBefore
			if lr.backlog.log.Holds(s[3].Load()) {
				s[2].CompareAndSwap(session.StepLocal, session.StepLost)
			}
		}
		lr.save(old.ID, why, left)
		lr.backlog.log.Drop(cut)()
		done()
	}()
}

// evict starts to end the jobs that run here for other nodes if changes or locks were lost, because they have
// seen a state that will never exist.
func (lr *lossRecovery) evict(harm bool, why string, wg *sync.WaitGroup) bool {
	if !harm || lr.cfg.Evict == nil || lr.sess.Gone() {
		return false
	}
	wg.Go(func() {
		lr.cfg.Evict("the node lost its session with the volume, and changes or locks with it: " + why)
	})
	return true
}

// withdraw removes all pending changes at one instant and fails the handles that wrote them. It returns all
// inodes, the remains of files that were changed or may have dirty mappings, a description of the lost name
// changes, whether changes or locks are lost, and the position in the log where later entries begin.
func (lr *lossRecovery) withdraw() (ins []*inode, left []*remains, undone string, harm bool, cut uint64) {
	lr.backlog.cut.Lock()
	defer lr.backlog.cut.Unlock()
	cut = lr.backlog.log.Cut()
	for _, u := range lr.uses() {
		lr.cfg.authors.Harm(u.Author)
	}
	lr.backlog.ledger.Clear()
	b := lr.backlog.withdrawNames(&lr.last)
	ins = lr.inodes.all()
	hurt := map[*inode]bool{} // true for all handles, false for the writable ones
	made := map[ids.Inode]bool{}
	b.eachNamed(func(op *meta.Op, in *inode) {
		if op.Kind == meta.OpCreate {
			made[op.Ino] = true
		}
		in.damaged = in.damaged || in.isDir() || op.Kind == meta.OpSetXattr || op.Kind == meta.OpRemoveXattr
	})
	for _, in := range ins {
		in.mu.Lock()
		r := lr.takeRemains(in)
		if len(r.parts) > 0 {
			hurt[in], in.damaged = false, true
		}
		if in.dead = false; made[in.ino] && in.attr.Nlink > 0 {
			hurt[in], r.made = true, in.attr.Mode&syscall.S_IFMT == syscall.S_IFREG
		}
		if in.hold.Mode() == server.Write && !in.isDir() || len(r.parts) > 0 {
			left = append(left, r)
		}
		if in.locks.Used() {
			hurt[in] = true
			in.locks.SetUsed(false)
		}
		in.save()
		in.hold.Lose()
		in.changed()
		in.mu.Unlock()
	}
	lr.handles.fail(hurt)
	return ins, left, journal.Describe(b.Names), len(hurt)+len(b.Names) > 0, cut
}

// takeRemains withdraws a file's changes. The caller holds backlog.cut and in.mu.
func (lr *lossRecovery) takeRemains(in *inode) *remains {
	return in.remains(lr.backlog.withdrawFile(in))
}

// copyParts is for parts whose memory the reply to a flush may free. The caller holds r.in.mu.
func (r *remains) copyParts() {
	for i, p := range r.parts {
		r.parts[i] = journal.NewPending()
		r.parts[i].Merge(p)
	}
}

func (in *inode) remains(flushing, pending *journal.Pending) *remains {
	r := &remains{in: in, file: lostfound.File{Attr: in.attr, Known: in.content.extents.Complete()}}
	if r.file.Known {
		r.file.Committed = in.content.extents.All()
	}
	if !flushing.Empty() {
		r.parts, r.file.Shipped = append(r.parts, flushing), flushing.Mtime
	}
	if !pending.Empty() {
		r.parts, r.file.After = append(r.parts, pending), true
	}
	return r
}

// lossTime records when changes were last lost with a session.
type lossTime struct {
	mu    sync.Mutex
	at    clock.Instant  // 0 if never
	saved *atomic.Uint64 // at, for the next process
}

func (l *lossTime) mark() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.at = clock.Now()
	l.saved.Store(uint64(l.at))
}

// when returns when changes were last lost, or 0.
func (l *lossTime) when() clock.Instant {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.at
}

// since reports whether changes were lost at or after t.
func (l *lossTime) since(t clock.Instant) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.at != 0 && l.at >= t
}

// takeDamage returns an error, once, if changes to the inode were lost. The handles that wrote them report
// that themselves, but a program that syncs or renames a file has often not written it.
func (in *inode) takeDamage() error {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.damaged {
		return nil
	}
	in.damaged = false
	in.save()
	return session.LostError()
}

// keepLate keeps a mapped page that the kernel writes back after the session has ended, so that it is saved
// with the other lost changes. It returns false if the page is dropped.
func (lr *lossRecovery) keepLate(in *inode, off uint64, data []byte) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if !in.refused {
		in.damaged = true
		in.save()
		lr.harmUsers(in)
		lr.last.mark() // the program that owns the page may exit without getting an error
	}
	if in.hold.Mode() != server.Write && !in.hold.Purging() || lr.lateBytes.Add(int64(len(data))) > maxLate {
		return false
	}
	if in.changes.Late == nil {
		in.changes.Late = journal.NewPending()
	}
	in.changes.Late.Write(off, data, false)
	if in.hold.Blank() { // its attributes were lost with the previous process
		in.attr.Mode, in.attr.Size = syscall.S_IFREG|0o600, max(in.attr.Size, off+uint64(len(data)))
	}
	return true
}

// save passes the remains of a lost session to Config.SetAside.
func (lr *lossRecovery) save(old ids.Session, why string, left []*remains) {
	var files []lostfound.File
	late := map[*inode]bool{}
	for _, r := range left {
		r.in.mu.Lock()
		if r.in.changes.Late != nil {
			r.parts, r.file.After = append(r.parts, r.in.changes.Late), true
			r.in.changes.Late, late[r.in] = nil, false
		}
		r.in.mu.Unlock()
		if len(r.parts) > 0 || r.made {
			r.file.Path = lr.inodes.path(r.in)
			r.finish()
			files = append(files, r.file)
		}
	}
	lr.lateBytes.Store(0)
	lr.handles.fail(late)
	if len(files) == 0 {
		return
	}
	if lr.cfg.SetAside == nil {
		lr.cfg.Log.Error("unflushed changes dropped", "files", len(files))
		return
	}
	lr.cfg.SetAside(lostfound.Rest{Group: lr.cfg.Group, Session: old, Time: now(), Why: why}, files)
}

// finish fills the file from its parts, which no longer change.
func (r *remains) finish() {
	f := &r.file
	f.Cut, f.Content, f.Changed = journal.Flatten(r.parts)
	if r.made {
		f.Cut, f.Content, f.Known = 0, true, true
	}
	f.Committed = journal.Extents(f.Committed).Below(f.Cut)
}

// purging reports whether the kernel's caches of the inode are being emptied because
// its session was lost.
func (in *inode) purging() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.hold.Purging()
}

// Secure makes all changes since an instant durable. It fails if any of them were lost with a session.
func (c *Client) Secure(ctx context.Context, since clock.Instant) error {
	err := c.flusher.settle(ctx, vfs.Request{})
	if err == nil && c.recovery.last.since(since) {
		return authors.ErrLost
	}
	return err
}

// Fate describes a file's state in the volume, relative to its lost changes.
type Fate string

// The fates. The empty string means unknown.
const (
	Unchanged Fate = "unchanged" // it is as it was before the lost changes
	InPart    Fate = "in part"   // those that were being flushed were committed, and later ones not
	Whole     Fate = "committed" // all lost changes were committed
	Changed   Fate = "changed"   // it has been changed since
	Removed   Fate = "removed"   // it no longer exists
)

func fate(f *lostfound.File, a *meta.Attr) Fate {
	switch {
	case a.Nlink == 0 && f.Attr.Nlink > 0:
		return Removed
	case a.Version == f.Attr.Version:
		return Unchanged
	case f.Shipped == 0 || a.Mtime != f.Shipped:
		return Changed
	case f.After:
		return InPart
	}
	return Whole
}

// Fate asks the volume about a file whose changes were lost with a session.
func (c *Client) Fate(ctx context.Context, f *lostfound.File) (Fate, error) {
	if err := c.flusher.settle(ctx, vfs.Request{}); err != nil { // pending local changes count as later changes too
		return "", err
	}
	e, err := c.GetAttr(ctx, vfs.Request{}, f.Attr.Ino)
	if errs.Has(err, errs.NotFound) {
		return Removed, nil
	}
	if err != nil {
		return "", err
	}
	return fate(f, &e.Attr), nil
}

// Committed returns the committed content under a file's lost changes. ok is false if the volume no longer has it.
func (c *Client) Committed(ctx context.Context, f *lostfound.File) (es []meta.Extent, ok bool, err error) {
	ctx, cancel := opctx.Bounded(ctx)
	defer cancel()
	if f.Known || f.Cut == 0 {
		return f.Committed, true, nil
	}
	if err := c.flusher.settle(ctx, vfs.Request{}); err != nil {
		return nil, false, err
	}
	in, unpin := c.inodes.pin(f.Attr.Ino)
	defer unpin()
	_, err = c.leases.ensure(ctx, in, need{mode: server.Read, content: true}, nil)
	if errs.Has(err, errs.NotFound) {
		return nil, false, nil
	}
	if err != nil {
		return nil, false, err
	}
	defer in.done()
	all, err := c.content.reload(ctx, in) // cached extents may predate a compaction
	if err != nil {
		return nil, false, err
	}
	defer in.mu.Unlock()
	if x := fate(f, &in.attr); x == Changed || x == Removed {
		return nil, false, nil
	}
	return all.Below(f.Cut), true, nil
}

// dropAllPages invalidates the kernel's pages of all inodes when the session falls into doubt.
func (lr *lossRecovery) dropAllPages() {
	ins := lr.inodes.all()
	var wg sync.WaitGroup
	defer wg.Wait()
	sem := make(chan struct{}, purgesAtOnce)
	for _, in := range ins {
		in.mu.Lock()
		waits := in.hold.Revoking() || in.hold.InUse()
		in.mu.Unlock()
		if waits { // possibly for long, which must not delay the others
			wg.Go(func() { lr.kernel.dropPages(in) })
			continue
		}
		sem <- struct{}{}
		wg.Go(func() { defer func() { <-sem }(); lr.kernel.dropPages(in) })
	}
}
