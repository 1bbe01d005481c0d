package offline

import (
	"cmp"
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Programs that lock files share them with other nodes, often through mappings. A lock therefore connects the volume,
// however weak the link is. If the volume is reachable but cannot connect, the cluster still grants the locks.

// lockPoll is how often a waiting program asks again for a lock in a disconnected volume.
const lockPoll = 500 * time.Millisecond

// maxLockFile is the size in bytes up to which a file may be a lock file with its holder's PID or name.
const maxLockFile = 256

// GetLock implements vfs.Tree.
func (t *Tree) GetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock) (meta.Lock, error) {
	v := t.of(ino)
	if v == nil {
		return t.below.GetLock(ctx, req, ino, fh, l)
	}
	ask := func(ctx context.Context) (meta.Lock, error) {
		return t.below.GetLock(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh), l)
	}
	return serve(ctx, v, req, ino, ask, func() (meta.Lock, error) {
		found := v.locks.test(ino, l)
		if found.Type != syscall.F_UNLCK {
			return found, nil
		}
		err := v.inCluster(ctx, ino, func(ctx context.Context) error {
			theirs, err := ask(ctx)
			if err == nil {
				found = theirs
			}
			return err
		})
		return found, err
	})
}

// inCluster calls f, and succeeds without it if the cluster is unreachable or lacks the file.
func (v *volume) inCluster(ctx context.Context, id ids.Inode, f func(context.Context) error) error {
	if v.local.View.RemoteOf(id) == 0 {
		return nil
	}
	if err := v.demand(ctx, f); !isMiss(err) && !errs.Has(err, errs.NotFound) {
		return err
	}
	return nil
}

// SetLock implements vfs.Tree.
func (t *Tree) SetLock(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	v := t.of(ino)
	if v == nil {
		return t.below.SetLock(ctx, req, ino, fh, l, wait)
	}
	h, takes := v.handle(ino, fh), l.Type != syscall.F_UNLCK
	if v.locks.weakens(ino, l) {
		v.sendBeforeUnlock(req)
	}
	if takes {
		defer v.requestLock()()
	}
	for {
		if takes {
			if err := cmp.Or(v.connectForLock(ctx), v.checkNotCopied(h)); err != nil {
				return err
			}
		}
		changed := v.locks.changed.Wait()
		_, err := serve(ctx, v, req, ino, func(ctx context.Context) (none, error) { return none{}, v.lockConnected(ctx, req, h, l, wait) },
			func() (none, error) { return none{}, v.lockDisconnected(ctx, h, l) })
		if err == nil && takes && v.reachable.current() != nil && !v.isCoherent() { // older pages must not be read under it
			for _, open := range v.handles.all() {
				_ = v.revalidateNode(ctx, open.id) // the next read tries again, and reports a failure
			}
			v.invalidateOpen()
		}
		if !wait || !errs.Has(err, errs.LockHeld) {
			return err
		}
		select {
		case <-changed:
		case <-time.After(lockPoll):
		case <-ctx.Done():
			return errs.Interrupted.Err()
		}
	}
}

// requestLock keeps a weak link from disconnecting the volume, until done is called.
func (v *volume) requestLock() (done func()) {
	v.switching.Lock() // a withdrawal has either ended, or sees the request
	defer v.switching.Unlock()
	return v.locks.request()
}

// connectForLock connects the volume if that is possible. Only a signal makes it fail.
func (v *volume) connectForLock(ctx context.Context) error {
	if v.passHelps() {
		select {
		case <-v.startPass():
		case <-ctx.Done():
			return errs.Interrupted.Err()
		}
	}
	return nil
}

// isBusyLockFile reports whether a small file of a disconnected volume is locked in the cluster. Programs truncate such a
// file before they wait for its lock. In the local copy, that would conflict with what the holders write.
func (v *volume) isBusyLockFile(ctx context.Context, id ids.Inode) (busy bool) {
	if a, err := v.local.View.Stat(id); err != nil || a.Size > maxLockFile || v.connected.current() != nil {
		return false
	}
	for _, kind := range []meta.LockKind{meta.LockFlock, meta.LockPosix} {
		err := v.inCluster(ctx, id, func(ctx context.Context) error {
			held, err := v.t.below.GetLock(ctx, vfs.Request{}, v.local.View.RemoteOf(id), 0, meta.Lock{Kind: kind, Type: syscall.F_WRLCK, End: meta.LockEnd})
			busy = err == nil && held.Type != syscall.F_UNLCK
			return err
		})
		if busy || err != nil {
			break
		}
	}
	return busy
}

// checkNotCopied refuses the first lock through a handle whose file has become a conflict copy. It would exclude nobody
// who uses the name that the program has opened.
func (v *volume) checkNotCopied(h *handle) error {
	conflicts := v.local.Conflicts.List()
	if len(conflicts) == 0 || v.locks.has(h.id, takenThrough(h.number)) {
		return nil
	}
	p, err := v.local.View.Path(h.id)
	if err == nil && slices.ContainsFunc(conflicts, func(c localcopy.Conflict) bool { return c.Copy == p && c.Time.After(h.opened) }) {
		return errs.Stale.Err()
	}
	return nil
}

// passHelps reports whether a pass may connect the volume, or at least create the file that is about to be locked.
func (v *volume) passHelps() bool {
	if v.blocked() {
		return v.reachable.current() != nil && v.unoffered()
	}
	return !v.isCoherent() && v.t.link.quality(clock.Now()) != down
}

// unoffered reports whether there are changes that the cluster has neither accepted nor refused.
func (v *volume) unoffered() bool { return v.local.Editor.Changed() > localcopy.Tick(v.offered.Load()) }

func (v *volume) lockConnected(ctx context.Context, req vfs.Request, h *handle, l meta.Lock, wait bool) error {
	b, connected := h.below.Load(), func() bool { return v.connected.current() != nil }
	b.noteLock(l)
	if err := v.t.below.SetLock(ctx, req, v.local.View.RemoteOf(h.id), v.t.numberBelow(h.id, h.number), l, wait); err != nil {
		if l.Kind == meta.LockFlock && errs.Has(err, errs.LockHeld) { // a conversion gives the old lock up first
			v.locks.release(h.id, ownedBy(l.Kind, l.Owner))
		}
		return err
	}
	if !connected() {
		return localcopy.ErrDisconnected
	}
	return v.locks.set(h, l, b, connected)
}

// lockDisconnected does not wait for another owner.
func (v *volume) lockDisconnected(ctx context.Context, h *handle, l meta.Lock) error {
	v.locking.Lock()
	defer v.locking.Unlock()
	var grant *clientHandle
	err := errs.LockHeld.Err()
	if l.Type == syscall.F_UNLCK || v.locks.test(h.id, l).Type == syscall.F_UNLCK {
		err = v.inCluster(context.WithoutCancel(ctx), h.id, func(ctx context.Context) (err error) {
			grant, err = v.lockBelow(ctx, h, l)
			return err
		})
	}
	if l.Kind == meta.LockFlock && errs.Has(err, errs.LockHeld) { // as in Linux, a conversion gives the old lock up first
		v.unlockBelow(v.locks.release(h.id, ownedBy(l.Kind, l.Owner)))
	}
	if err != nil && l.Type != syscall.F_UNLCK {
		return err
	}
	return cmp.Or(v.locks.set(h, l, grant, func() bool { return false }), err)
}

// lockBelow changes locks in the cluster, and returns the client's handle with which they end.
func (v *volume) lockBelow(ctx context.Context, h *handle, locks ...meta.Lock) (*clientHandle, error) {
	b, err := v.attach(ctx, h)
	if b == nil {
		return nil, err
	}
	for _, l := range locks {
		b.noteLock(l)
		if err := v.t.below.SetLock(ctx, vfs.Request{}, b.ino, b.number, l, false); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// unlockBelow releases locks of a disconnected volume in the cluster. The caller holds v.locking.
func (v *volume) unlockBelow(released []heldLocks) {
	for _, held := range released {
		l := held.locks[0]
		l.Type, l.Start, l.End = syscall.F_UNLCK, 0, meta.LockEnd
		err := v.inCluster(context.Background(), held.handle.id, func(ctx context.Context) error {
			_, err := v.lockBelow(ctx, held.handle, l)
			return err
		})
		if err != nil { // the client keeps trying to release the locks of a closed handle
			held.handle.closeBelow(v.t.below)
		}
	}
}

// sendBeforeUnlock sends this machine's changes, so that a lock's next holder sees them even if a weak link fails. It
// gives up if the cluster refuses them, keeps failing or becomes unreachable.
func (v *volume) sendBeforeUnlock(req vfs.Request) {
	reachable := v.reachable.current()
	if reachable == nil {
		return
	}
	if period := v.connected.current(); period != nil && v.t.link.quality(clock.Now()) == weak {
		req.Waits()
		v.flushWithin(period)
	}
	if v.connected.current() == nil {
		req.Waits()
		v.writeBackMappings(req.Connection())
		changed, giveUp := uint64(v.local.Editor.Changed()), clock.Now().Add(opctx.Limit)
		for pause := time.Duration(0); v.offered.Load() < changed && v.connected.current() == nil && clock.Now().Before(giveUp) && clock.Sleep(reachable, pause); pause = lockPoll {
			<-v.startPass()
		}
	}
}

// relock asks the cluster for the locks that programs have taken, or kept, without it.
func (v *volume) relock(ctx context.Context) (err error) {
	v.locking.Lock()
	defer v.locking.Unlock()
	for _, held := range v.locks.all() {
		err = cmp.Or(err, errs.Wrap(v.relockOwner(ctx, held), "lock", v.pathOf(held.handle.id)))
	}
	return err
}

// relockOwner fails if the file has changed, because a program that holds a lock presumes that it has not.
func (v *volume) relockOwner(ctx context.Context, held heldLocks) error {
	if b, err := v.attach(ctx, held.handle); b == nil || b == held.grant {
		return err
	}
	unchanged := func() error {
		current, err := v.local.Fetcher.Current(ctx, held.handle.id)
		if err == nil && !current {
			err = errs.E(errs.LockHeld, "", "", "another node has changed the file, and a program here has it locked").WithRemedy("end that program")
		}
		return err
	}
	if err := unchanged(); err != nil { // a lock on an outdated version must not hinder other nodes
		return err
	}
	b, err := v.lockBelow(ctx, held.handle, held.locks...)
	if err == nil {
		err = unchanged()
	}
	if err == nil {
		v.locks.confirm(held, b)
	}
	return err
}
