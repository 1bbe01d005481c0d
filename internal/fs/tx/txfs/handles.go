package txfs

import (
	"context"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// handle is an open file or directory.
type handle struct {
	writes bool
	listed []string // the name before each cookie, from 1
	owners []uint64 // of the POSIX locks taken through it that no Flush has released
	memory int
}

func (v *View) charge(h *handle, bytes int) {
	h.memory += bytes
	v.memory += bytes
}

func (v *View) open(flags uint32) vfs.Opened {
	h := &handle{writes: flags&syscall.O_ACCMODE != syscall.O_RDONLY}
	if v.charge(h, recordCost); h.writes {
		v.writers++
	}
	v.lastHandle++
	v.handles[v.lastHandle] = h
	return vfs.Opened{Handle: v.lastHandle, KeepCache: true}
}

// Open opens a file.
func (v *View) Open(_ context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (o vfs.Opened, err error) {
	err = v.do(ino, func(vol *volume) error {
		if flags&syscall.O_ACCMODE != syscall.O_RDONLY {
			v.noteWriter(req)
		}
		err := vol.report(ino, flags&syscall.O_ACCMODE != syscall.O_RDONLY)
		if err == nil && flags&syscall.O_TRUNC != 0 {
			s := vfs.SetAttr{Mask: meta.SetSize}
			if killPriv {
				s.Mask |= meta.KillPriv
			}
			_, err = vol.setAttr(req, ino, s)
		}
		if err == nil {
			o = v.open(flags)
		}
		return err
	})
	return o, err
}

// Fsync makes only the journal durable.
func (v *View) Fsync(context.Context, vfs.Request, ids.Inode, uint64, bool) error {
	v.cfg.Journal.Sync()
	v.mu.Lock()
	defer v.mu.Unlock()
	if err := v.appendNotes(); err != nil {
		return err
	}
	return v.fatal(v.Err())
}

// Flush releases the POSIX locks of a process that closes a file.
func (v *View) Flush(_ context.Context, _ vfs.Request, ino ids.Inode, fh, owner uint64) error {
	return v.do(ino, func(vol *volume) error {
		if h := v.handles[fh]; h != nil {
			vol.noteClose(ino, h)
			h.owners = slices.DeleteFunc(h.owners, func(o uint64) bool { return o == owner })
		}
		v.unlock(ino, meta.LockPosix, owner)
		return nil
	})
}

// Release ends a handle.
func (v *View) Release(ino ids.Inode, fh, owner uint64, unlock bool) {
	_ = v.do(ino, func(vol *volume) error { // an error has doomed the view
		h := v.handles[fh]
		if h == nil {
			return nil
		}
		delete(v.handles, fh)
		if v.memory -= h.memory; unlock {
			v.unlock(ino, meta.LockFlock, owner)
		}
		for _, o := range h.owners {
			v.unlock(ino, meta.LockPosix, o)
		}
		if !h.writes {
			return nil
		}
		vol.noteClose(ino, h)
		v.writers--
		v.wake()
		return v.endRun(ino)
	})
}

func (v *View) unlock(ino ids.Inode, kind meta.LockKind, owner uint64) {
	if locks := v.locks[ino]; locks != nil {
		v.setLocks(ino, slices.DeleteFunc(locks, func(l meta.Lock) bool { return l.Kind == kind && l.Owner == owner }))
	}
}

func (v *View) setLocks(ino ids.Inode, locks []meta.Lock) {
	v.memory += recordCost * (len(locks) - len(v.locks[ino]))
	if v.locks[ino] = locks; len(locks) == 0 {
		delete(v.locks, ino)
	}
	v.wake()
}

// GetLock returns a conflicting lock of the transaction's own processes.
func (v *View) GetLock(_ context.Context, _ vfs.Request, ino ids.Inode, _ uint64, l meta.Lock) (meta.Lock, error) {
	err := v.do(ino, func(vol *volume) error {
		if _, held, _ := meta.WithLock(v.locks[ino], l); held != nil {
			l = *held
			return nil
		}
		err := vol.respectLocks(ino, l)
		l.Type = syscall.F_UNLCK
		return err
	})
	return l, err
}

// SetLock locks against the transaction's own processes. The commit checks for the locks of others.
func (v *View) SetLock(ctx context.Context, _ vfs.Request, ino ids.Inode, fh uint64, l meta.Lock, wait bool) error {
	return v.do(ino, func(vol *volume) error {
		if err := vol.respectLocks(ino, l); err != nil {
			return err
		}
		locks, held, ok := meta.WithLock(v.locks[ino], l)
		if held != nil && l.Kind == meta.LockFlock { // flock(2) gives up the old lock first, so two upgrades cannot deadlock
			v.unlock(ino, l.Kind, l.Owner)
		}
		for ; held != nil && wait; locks, held, ok = meta.WithLock(v.locks[ino], l) {
			if err := v.wait(ctx); err != nil {
				return err
			}
		}
		switch h := v.handles[fh]; {
		case held != nil:
			return errs.LockHeld.Err()
		case !ok:
			return syscall.ENOLCK
		case h != nil && l.Kind == meta.LockPosix && !slices.Contains(h.owners, l.Owner):
			h.owners = append(h.owners, l.Owner)
		}
		v.setLocks(ino, locks)
		return nil
	})
}

// respectLocks deals with outside holders of a lock that the transaction wants. If there was one at the base's moment,
// the base may show the middle of its work. If there is one at the commit, the commit would fall into its work.
func (vol *volume) respectLocks(ino ids.Inode, l meta.Lock) error {
	if vol.draft.Created(ino) || l.Type == syscall.F_UNLCK {
		return nil
	}
	held, err := vol.base.GetLock(ino, l)
	if l.Type == syscall.F_WRLCK || held.Type != syscall.F_UNLCK {
		vol.depend(ino, exclusive)
	} else {
		vol.depend(ino, shared)
	}
	return err
}
