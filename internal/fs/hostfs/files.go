package hostfs

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// maxSpare is how many files a view keeps open that no program has open: to open them again costs no question.
	maxSpare = 1024
	// spareFor is how long after its last use such a one is closed: it keeps its file system from being unmounted.
	spareFor = 10 * time.Second
)

// file is a handle of a view. Those who only read share one.
type file struct {
	ino    ids.Inode
	flags  uint32
	users  int
	runs   bool          // one of them may execute it
	cached bool          // its reads fill the kernel's page cache
	mapped bool          // a mapping has been written back through it
	kept   bool          // it stays open when they have gone
	at     moment        // at which it was opened
	mtime  int64         // that it had then
	used   clock.Instant // when a program has closed it last
	slot   *fusefs.Slot
}

// newFile notes a handle, which has one user. The caller holds v.mu.
func (v *view) newFile(fh uint64, ino ids.Inode, flags uint32, a *answer) *file {
	f := &file{ino: ino, flags: flags, users: 1, runs: flags&vfs.OpenExec != 0, at: a.At, mtime: a.Attr.Mtime}
	f.slot, v.files[fh] = v.memory.Take(slotFile, fh, uint64(ino), uint64(flags), uint64(f.mtime)), f
	return f
}

// setRuns notes whether a file may be executed.
func (f *file) setRuns(is bool) {
	if f.runs, f.flags = is, f.flags&^vfs.OpenExec; is {
		f.flags |= vfs.OpenExec
	}
	f.slot[3].Store(uint64(f.flags))
}

// closeFile ends a handle that has none. The caller holds v.mu.
func (v *view) closeFile(fh uint64) {
	f := v.files[fh]
	v.memory.Free(f.slot)
	delete(v.files, fh)
	v.stopSums(f.ino)
	v.drop(fh)
}

// Open opens a file.
func (v *view) Open(ctx context.Context, req vfs.Request, ino ids.Inode, flags uint32, killPriv bool) (vfs.Opened, error) {
	reads := flags&(unix.O_ACCMODE|unix.O_TRUNC) == unix.O_RDONLY
	if fh := v.share(ino, flags, reads); fh != 0 {
		return vfs.Opened{Handle: fh, KeepCache: true}, nil
	}
	fh, a, err := v.open(ctx, ino, flags, killPriv)
	if err == unix.ENFILE {
		v.closeSpare(0)
		fh, a, err = v.open(ctx, ino, flags, killPriv)
	}
	if err == nil && flags&vfs.OpenExec != 0 {
		if err = v.checkPrivileges(ctx, req, ino, &a.Attr); err != nil {
			v.drop(fh)
		}
	}
	if err != nil {
		return vfs.Opened{}, err
	}
	if !reads {
		v.openers.add(fh, req)
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	f := v.newFile(fh, ino, flags, &a)
	unchecked := v.startSums(ino, flags)
	k, sure := v.watched(ino, a.Watch, a.At)
	if k == nil {
		return vfs.Opened{Handle: fh, Direct: true}, nil
	}
	if reads && sure && k.kept == 0 && !isSetID(&a.Attr) { // each start of such a program is checked
		k.kept, f.kept = fh, true
	}
	o := vfs.Opened{Handle: fh, KeepCache: k.cached && !unchecked, Direct: v.bypasses(flags)}
	k.cached, f.cached = true, !o.Direct
	return o, nil
}

// bypasses reports whether a handle with these flags writes past the page cache. A cached write keeps its page locked until
// it is answered. If the daemon is killed while it invalidates that page, it cannot exit, and the guard aborts the mount.
// Appends always bypass it: a cached one is split at the end of a page, and another node's could come between the parts.
func (v *view) bypasses(flags uint32) bool {
	mode := flags & unix.O_ACCMODE
	return mode != unix.O_RDONLY && flags&unix.O_APPEND != 0 || mode == unix.O_WRONLY && v.kernel.MapsDirect()
}

// share returns the handle that is kept for those who read an inode; 0 if there is none, or it does not do.
func (v *view) share(ino ids.Inode, flags uint32, reads bool) uint64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	k := v.known[ino]
	if !reads || k == nil || k.kept == 0 {
		return 0
	}
	f := v.files[k.kept]
	if f.users++; f.users == 1 {
		v.spare--
	}
	f.setRuns(f.runs || flags&vfs.OpenExec != 0)
	return k.kept
}

// Create makes and opens a regular file.
func (v *view) Create(ctx context.Context, req vfs.Request, dir ids.Inode, name string, mode, flags uint32) (vfs.Entry, vfs.Opened, error) {
	e, o, a, err := v.create(ctx, req, dir, name, mode, flags)
	if err == nil {
		v.openers.add(o.Handle, req)
		v.mu.Lock()
		defer v.mu.Unlock()
		f := v.newFile(o.Handle, e.Attr.Ino, flags, &a)
		v.startSums(e.Attr.Ino, flags)
		k, _ := v.watched(e.Attr.Ino, a.Watch, a.At)
		o.Direct = k == nil || v.bypasses(flags)
		f.cached = !o.Direct
	}
	return e, o, err
}

// Release ends a program's use of a handle.
func (v *view) Release(ino ids.Inode, fh, owner uint64, unlock bool) {
	v.mu.Lock()
	f := v.files[fh]
	last := f != nil && f.users == 1
	v.mu.Unlock()
	if unlock || last {
		v.unlock(vfs.Request{}, ino, func(l *lockKey, via uint64) bool { return last && via == fh || unlock && l.flock && l.owner == owner })
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if f == nil {
		return
	}
	if f.users--; f.users > 0 {
		return
	}
	if f.setRuns(false); !f.kept {
		v.closeFile(fh)
		return
	}
	f.used = clock.Now()
	if v.spare++; v.spare > maxSpare {
		for _, other := range v.files { // any
			if other.users == 0 {
				v.unkeep(v.known[other.ino])
				break
			}
		}
	}
}

// closeSpare closes the files that no program has had open for so long.
func (v *view) closeSpare(idle time.Duration) {
	v.mu.Lock()
	defer v.mu.Unlock()
	now := clock.Now()
	for _, f := range v.files {
		if f.users == 0 && now.Sub(f.used) >= idle {
			v.unkeep(v.known[f.ino])
		}
	}
}

// Write changes content. What an earlier daemon may have appended is not appended again.
func (v *view) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	if w.Append {
		if err := v.once(ctx, req); err != nil {
			return 0, err
		}
	}
	if w.FromCache {
		v.markMapped(fh)
	}
	n, err := v.writeChecked(ctx, req, ino, fh, off, data, w)
	if w.FromCache && n < len(data) { // no call of the program would report it
		v.failIfStrict(ctx, errs.E(errs.IO, "", "", "and could not write its changes to a mapped file there: %v", cmp.Or(err, error(unix.ENOSPC))))
	}
	v.mu.Lock()
	if k := v.known[ino]; k != nil {
		v.unkeep(k) // the next exec needs a handle from after this change
	}
	f := v.files[fh]
	stale := f != nil && !w.FromCache && v.bypasses(f.flags) && v.kernel.StalePages()
	v.mu.Unlock()
	if stale && err == nil {
		_, err = v.kernel.InvalidateInode(ino, int64(off), int64(n))
	}
	return n, err
}

func (v *view) markMapped(fh uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if f := v.files[fh]; f != nil {
		f.mapped = true
	}
}

// unkeep has the handle that is kept for an inode end with its users. The caller holds v.mu.
func (v *view) unkeep(k *known) {
	if f := v.files[k.kept]; f != nil {
		if f.kept = false; f.users == 0 {
			v.spare--
			v.closeFile(k.kept)
		}
	}
	k.kept = 0
}

// runs reports whether a program may be running from an inode that has opened it before a moment. The caller holds v.mu.
func (v *view) runs(ino ids.Inode, m moment) bool {
	return slices.ContainsFunc(v.handlesOf(ino), func(fh uint64) bool {
		f := v.files[fh]
		return f != nil && f.runs && (f.at.Epoch != m.Epoch || f.at.Count <= m.Count)
	})
}

// rewatch has the files of running programs watched in a new epoch, and retires those that were written meanwhile.
func (v *view) rewatch(ctx context.Context, o outdated) {
	running := map[ids.Inode]int64{}
	v.mu.Lock()
	for _, f := range v.files {
		if f.runs {
			running[f.ino] = f.mtime
		}
	}
	v.mu.Unlock()
	for ino, mtime := range running {
		if e, err := v.GetAttr(ctx, vfs.Request{}, ino); err == nil && e.Attr.Mtime != mtime {
			v.retire(ino)
		}
		o.inodes[ino] = false // its pages are right, or all that it has
	}
}

// reopen opens the same file again under a handle that the other node has lost with its daemon or its
// connection. That does not do for one with locks: another may have had them meanwhile.
func (v *view) reopen(ctx context.Context, fh uint64) bool {
	v.mu.Lock()
	f := v.files[fh]
	v.mu.Unlock()
	if f == nil || v.locked(f.ino) {
		return false
	}
	_, _, err := v.do(ctx, f.ino, request{Op: opOpen, Handle: fh, Flags: f.flags &^ unix.O_TRUNC}, nil)
	return err == nil
}

// close has the other node close all that the view has open. The kernel releases nothing when a mount ends.
func (v *view) close() {
	v.mu.Lock()
	v.known, v.watches = map[ids.Inode]*known{}, map[int32][]ids.Inode{} // a late answer finds nothing to close
	v.mu.Unlock()
	v.Tree.mu.Lock()
	all := slices.Collect(maps.Keys(v.handles))
	v.Tree.mu.Unlock()
	for _, fh := range all {
		v.drop(fh)
	}
}
