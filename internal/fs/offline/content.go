package offline

import (
	"cmp"
	"context"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/offline/localcopy"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func killMask(kill bool) uint32 {
	if kill {
		return meta.KillPriv
	}
	return 0
}

// Open implements vfs.Tree.
func (t *Tree) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	t.watches.note(t, req, ino)
	v := t.of(ino)
	if v == nil {
		return t.below.Open(ctx, req, ino, flags, killPriv)
	}
	local, writes, truncates := v.local, flags&syscall.O_ACCMODE != syscall.O_RDONLY, flags&syscall.O_TRUNC != 0
	truncate := meta.Op{Kind: meta.OpSetAttr, Ino: ino, Mask: meta.SetSize | killMask(killPriv)}
	if truncates && v.isBusyLockFile(ctx, ino) {
		defer v.requestLock()()
		if err := v.connectForLock(ctx); err != nil {
			return vfs.Opened{}, err
		}
	}
	if writes || truncates {
		v.awaitComplete(ctx)
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) (o vfs.Opened, err error) {
		remote := v.remote(ctx, req, ino)
		open := func() (_ meta.Attr, err error) {
			o, err = t.below.Open(ctx, req, remote, flags, killPriv)
			return meta.Attr{}, err
		}
		if truncates {
			err = local.Follower.Follow(ctx, truncate, false, open)
		} else if _, err = open(); err == nil && writes && !local.View.Fresh(ino) && v.worthCaching(ino) {
			_ = local.Fetcher.Fill(ctx, ino) // it would never catch up with the writes; without it, the file is only unavailable offline
		}
		if err != nil {
			t.below.Release(remote, o.Handle, 0, false)
			return o, err
		}
		o.Handle = v.open(req, ino, flags, &clientHandle{ino: remote, number: o.Handle})
		if v.want(ino); !req.InProcess && !v.isCoherent() { // the kernel may still have the local copy's version
			v.invalidate(ino, false)
			o.KeepCache = false
		}
		return o, nil
	}, func() (vfs.Opened, error) { return v.openDisconnected(ctx, req, flags, truncate) })
}

// openDisconnected opens the file that truncate would empty.
func (v *volume) openDisconnected(ctx context.Context, req vfs.Request, flags uint32, truncate meta.Op) (o vfs.Opened, err error) {
	local, ino := v.local, truncate.Ino
	if err := v.revalidateNode(ctx, ino); err != nil {
		return o, err
	}
	o = v.openLocal(req, ino, flags)
	switch h := v.handle(ino, o.Handle); {
	case local.View.Withdrawn(ino):
		err = errs.Stale.Err() // the kernel looks the name up again
	case flags&syscall.O_TRUNC != 0:
		_, err = local.Editor.Apply(truncate)
	case local.View.Cached(ino):
	case h.writes() || v.reachable.current() == nil:
		err = localcopy.MissError{ID: ino}
	default: // reads go to the cluster, which must keep the file even if it is removed
		err = v.demand(ctx, func(ctx context.Context) error {
			b, err := v.attach(ctx, h)
			if b == nil && err == nil {
				err = errs.Stale.Err()
			}
			return err
		})
	}
	if err != nil {
		v.handles.remove(o.Handle)
		local.Cache.Opened(ino, -1)
		return vfs.Opened{}, err
	}
	if flags&syscall.O_ACCMODE != syscall.O_RDONLY {
		v.noteWriter(req, ino)
	}
	if v.want(ino); !req.InProcess { // a fetch may have changed the size since the lookup
		v.invalidate(ino, false)
	}
	return o, nil
}

// openLocal chooses the page cache's use as the client does, because the handle may pass to it.
func (v *volume) openLocal(req vfs.Request, id ids.Inode, flags uint32) vfs.Opened {
	return vfs.Opened{Handle: v.open(req, id, flags, nil), Direct: client.Direct(flags)}
}

// check returns an error if changes through a handle were lost.
func (v *volume) check(id ids.Inode, fh uint64) error {
	if v.handle(id, fh).lost.Load() {
		return session.LostError()
	}
	return nil
}

// Read implements vfs.Tree.
func (t *Tree) Read(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, buf []byte) (int, error) {
	v := t.of(ino)
	if v == nil {
		return t.below.Read(ctx, req, ino, fh, off, buf)
	}
	forwarded := false
	n, err := serve(ctx, v, req, ino, func(ctx context.Context) (int, error) {
		forwarded = true
		return t.below.Read(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh), off, buf)
	}, func() (int, error) {
		if err := v.check(ino, fh); err != nil {
			return 0, err
		}
		n, err := v.readLocal(req, ino, off, buf)
		if remote := v.local.View.RemoteOf(ino); isMiss(err) && remote != 0 { // a reader does not wait for the whole file
			err = v.demand(ctx, func(ctx context.Context) (err error) {
				n, err = v.cluster.ReadAt(ctx, remote, buf, int64(off))
				return err
			})
		}
		return n, err
	})
	if !forwarded {
		v.refs.answered(vfs.OpRead, ino)
	}
	return n, err
}

// Write implements vfs.Tree.
func (t *Tree) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (n int, err error) {
	v := t.of(ino)
	if v == nil {
		return t.below.Write(ctx, req, ino, fh, off, data, w)
	}
	op := meta.Op{Kind: meta.OpWrite, Ino: ino, Off: off, Value: data, Mask: killMask(w.KillPriv)}
	if w.Append {
		op.Off = localcopy.AtEnd
	}
	var finish func(context.Context) error
	sync, forwarded := w.Sync, false
	w.Sync, w.Unrecorded = false, true // the local copy must know the write before the volume can have it
	if err = v.check(ino, fh); err == nil {
		_, err = serve(ctx, v, req, ino, func(ctx context.Context) (none, error) {
			return none{}, v.local.Follower.Follow(ctx, op, w.FromCache, func() (meta.Attr, error) {
				forwarded = true
				_, err := t.below.Write(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh), off, data, w)
				return meta.Attr{}, err
			})
		}, func() (_ none, err error) {
			switch err = v.check(ino, fh); {
			case err != nil: // the volume has disconnected meanwhile
			case w.FromCache:
				err = v.writeBack(op)
			case client.Direct(v.handle(ino, fh).flags):
				finish, err = v.writeDirect(op)
			default:
				_, err = v.local.Editor.Apply(op)
			}
			return none{}, err
		})
	}
	if finish != nil {
		err = finish(ctx)
	}
	if !forwarded {
		v.refs.answered(vfs.OpWrite, ino)
	}
	if err == nil && sync {
		err = t.Fsync(ctx, req, ino, fh, true)
	}
	if err != nil {
		return 0, err
	}
	return len(data), nil
}

// Fallocate implements vfs.Tree.
func (t *Tree) Fallocate(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off, length uint64, mode uint32) error {
	op := meta.Op{Kind: meta.OpPunch, Ino: ino, Mask: meta.KillPriv}
	switch mode &^ unix.FALLOC_FL_KEEP_SIZE {
	case 0:
	case unix.FALLOC_FL_PUNCH_HOLE, unix.FALLOC_FL_ZERO_RANGE:
		op.Off, op.Len = off, length
	default:
		return errs.NotSupported.Err()
	}
	if mode&unix.FALLOC_FL_KEEP_SIZE == 0 {
		op.Size = off + length
	}
	_, err := t.change(ctx, req, op, nil, func(ctx context.Context, req vfs.Request, op meta.Op) (result, error) {
		return result{}, t.below.Fallocate(ctx, req, op.Ino, t.numberBelow(ino, fh), off, length, mode)
	})
	return err
}

// Seek implements vfs.Tree. The local copy shows no holes.
func (t *Tree) Seek(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, whence uint32) (uint64, error) {
	v := t.of(ino)
	if v == nil {
		return t.below.Seek(ctx, req, ino, fh, off, whence)
	}
	return serve(ctx, v, req, ino, func(ctx context.Context) (uint64, error) {
		return t.below.Seek(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh), off, whence)
	}, func() (uint64, error) {
		switch a, err := v.local.View.Stat(ino); {
		case err != nil:
			return 0, err
		case off >= a.Size:
			return 0, syscall.ENXIO
		case whence == unix.SEEK_HOLE:
			return a.Size, nil
		}
		return off, nil
	})
}

// Fsync implements vfs.Tree. In a disconnected volume it makes all changes durable on this machine's disk.
func (t *Tree) Fsync(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, dataOnly bool) error {
	v := t.of(ino)
	if v == nil {
		return t.below.Fsync(ctx, req, ino, fh, dataOnly)
	}
	_, err := serve(ctx, v, req, ino, func(ctx context.Context) (none, error) {
		now := v.local.Follower.BeginFlush()
		// Confirm covers all files, so all must be durable.
		err := t.below.FsyncAll(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh))
		if err == nil && (v.cluster.Lost() || v.local.Disconnected()) { // it may have flushed a later session
			return none{}, localcopy.ErrDisconnected
		}
		if err == nil {
			v.local.Follower.Confirm(now)
		}
		return none{}, err
	}, func() (none, error) {
		req.Waits()
		return none{}, cmp.Or(v.local.Sync(), v.local.View.Check(ino))
	})
	return cmp.Or(err, v.check(ino, fh))
}

// FsyncDir implements vfs.Tree.
func (t *Tree) FsyncDir(ctx context.Context, req vfs.Request, ino ids.Inode, fh uint64, dataOnly bool) error {
	if t.of(ino) == nil {
		return t.below.FsyncDir(ctx, req, ino, fh, dataOnly)
	}
	return t.Fsync(ctx, req, ino, 0, dataOnly)
}

// Flush implements vfs.Tree.
func (t *Tree) Flush(ctx context.Context, req vfs.Request, ino ids.Inode, fh, owner uint64) error {
	v := t.of(ino)
	if v == nil {
		return t.below.Flush(ctx, req, ino, fh, owner)
	}
	process := ownedBy(meta.LockPosix, owner)
	// The kernel reports the last close, which ends an flock, only after the program has gone on. It must not take long.
	if v.locks.has(ino, process) || v.locks.has(ino, takenThrough(fh)) {
		v.sendBeforeUnlock(req)
	}
	_, err := serve(ctx, v, req, ino, func(ctx context.Context) (none, error) {
		v.locks.release(ino, process)
		return none{}, t.below.Flush(ctx, req, v.local.View.RemoteOf(ino), t.numberBelow(ino, fh), owner)
	}, func() (none, error) {
		if v.locks.has(ino, process) {
			v.locking.Lock()
			defer v.locking.Unlock()
			v.unlockBelow(v.locks.release(ino, process))
		}
		return none{}, nil
	})
	return cmp.Or(err, v.check(ino, fh))
}

// Release implements vfs.Tree.
func (t *Tree) Release(ino ids.Inode, fh, owner uint64, unlock bool) {
	v := t.of(ino)
	if v != nil {
		locked := v.locks.has(ino, takenThrough(fh))
		if locked && v.connected.current() == nil { // for mappings, which outlast the last close
			v.sendBeforeUnlock(vfs.Request{})
		}
		v.gate.enter(vfs.Request{})
		defer v.gate.leave()
		if locked {
			v.locking.Lock()
			defer v.locking.Unlock()
			v.locks.release(ino, takenThrough(fh))
		}
	}
	if v == nil || fh&ownHandle == 0 {
		t.below.Release(ino, fh, owner, unlock)
		return
	}
	h := v.handle(ino, fh)
	if v.handles.remove(fh) {
		v.local.Cache.Opened(ino, -1)
	}
	if b := h.below.Swap(nil); b != nil {
		t.below.Release(b.ino, b.number, owner, unlock)
	}
	v.want(ino)
}
