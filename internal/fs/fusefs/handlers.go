package fusefs

import (
	"context"
	"errors"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The methods below are fuse.RawFileSystem: the decoder calls them with the
// parts of one request, and they call the Tree. Their cancel channels are not
// used; the request's context is.

var _ fuse.RawFileSystem = (*worker)(nil)

func inode(node uint64) ids.Inode {
	if node == rootAlias {
		return ids.RootInode
	}
	return ids.Inode(node)
}

// creator returns the current request with the umask for what it creates.
func (w *worker) creator(umask uint32) vfs.Request {
	req := w.req.forTree()
	req.Umask = umask & 0o777
	return req
}

// status is the errno for err.
func (w *worker) status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	en := errs.Errno(err)
	if en == syscall.EIO && errors.Is(err, context.Canceled) && w.req.Err() != nil {
		en = syscall.EINTR
	}
	if en >= 512 {
		en = syscall.EIO // the kernel refuses a reply with such a number
	}
	if en == syscall.EIO {
		w.explain(err)
	}
	return fuse.Status(en)
}

// explainEvery is how often the log says why a program got EIO, at most.
const explainEvery = 5 * time.Second

// explain logs the cause of an EIO: the program has only the number.
func (w *worker) explain(err error) {
	now, last := clock.Now(), w.m.explained.Load()
	if now.Sub(clock.Instant(last)) >= explainEvery && w.m.explained.CompareAndSwap(last, int64(now)) {
		w.m.log.Warn("a program gets an input/output error", "pid", w.req.pid, "inode", uint64(inode(w.req.node)), "err", err)
	}
}

// found is status for a call on an inode that a program has found by name. If that is
// gone the name may lead to another: told ESTALE, the kernel looks it up again.
func (w *worker) found(err error) fuse.Status {
	if st := w.status(err); st != fuse.ENOENT {
		return st
	}
	return fuse.Status(syscall.ESTALE)
}

func (w *worker) String() string { return "unum" }

// SetDebug is of no use here.
func (w *worker) SetDebug(bool) {}

// Init is never called: the decoder has no server.
func (w *worker) Init(*fuse.Server) {}

// OnUnmount is never called.
func (w *worker) OnUnmount() {}

// Names and attributes.

func (w *worker) Lookup(_ <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	if w.binding(h.NodeId, name) {
		return fuse.ENOENT
	}
	if w.req.own && name == absentName {
		if h.NodeId == trialNode {
			w.m.absence.lookups.Add(1)
			out.EntryValid = uint64(absentFor / time.Second)
			return fuse.OK
		}
		out.NodeId, out.AttrValid = trialNode, uint64(absentFor/time.Second)
		fillAttr(&out.Attr, &trialAttr)
		return fuse.OK
	}
	e, err := w.lookup(inode(h.NodeId), name)
	if errs.Has(err, errs.NotFound) {
		var ok bool
		if out.EntryValid, out.EntryValidNsec, ok = w.reply.lasts(e.Named); ok { // node id 0: there is none
			w.reply.note(note{op: vfs.OpOther, dir: inode(h.NodeId), name: name})
			return fuse.OK
		}
	}
	return w.named(out, inode(h.NodeId), name, &e, err)
}

func (w *worker) Forget(node, n uint64) {
	if n = w.m.replays.repay(inode(node), n); node != trialNode && n > 0 {
		w.m.cfg.Tree.Forget(inode(node), n)
	}
}

func (w *worker) GetAttr(_ <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	ino := inode(in.NodeId)
	if ino == ids.RootInode && w.m.probing.Load() {
		// Good for one look, by silencePoll: nobody is waiting for the Tree yet.
		fillAttr(&out.Attr, &meta.Attr{Ino: ino, Mode: syscall.S_IFDIR | 0o755, Nlink: 2})
		return fuse.OK
	}
	if in.NodeId == trialNode {
		fillAttr(&out.Attr, &trialAttr)
		return fuse.OK
	}
	e, err := w.m.cfg.Tree.GetAttr(w.req, w.req.forTree(), ino)
	throughHandle := in.Flags()&fuse.FUSE_GETATTR_FH != 0
	if throughHandle {
		w.m.padding.revalidates(ino, in.Fh(), w.req.pid)
	}
	w.reading = throughHandle && e.Until == 0
	return w.attr(ino, out, &e, err)
}

func (w *worker) Statx(_ <-chan struct{}, in *fuse.StatxIn, out *fuse.StatxOut) fuse.Status {
	n := note{op: vfs.OpOther, ino: inode(in.NodeId)}
	e, err := w.m.cfg.Tree.GetAttr(w.req, w.req.forTree(), n.ino)
	if err == nil {
		w.announceSize(n.ino, e.Attr.Size)
		out.AttrValid, out.AttrValidNsec = w.reply.promise(&n, &e)
		fillStatx(&out.Statx, &e.Attr)
	}
	w.reply.note(n)
	return w.found(err)
}

func (w *worker) SetAttr(_ <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	ino := inode(in.NodeId)
	s := setAttr(in, clock.Cluster().UnixNano())
	var handle uint64
	if in.Valid&fuse.FATTR_FH != 0 {
		handle = in.Fh
	}
	e, err := w.m.cfg.Tree.SetAttr(w.req, w.req.forTree(), ino, handle, s)
	return w.attr(ino, out, &e, err)
}

// setAttr reads what SETATTR asks for; now stands for the times "now".
func setAttr(in *fuse.SetAttrIn, now int64) vfs.SetAttr {
	var s vfs.SetAttr
	if in.Valid&fuse.FATTR_MODE != 0 {
		s.Mask |= meta.SetMode
		s.Mode = in.Mode & 07777
	}
	if in.Valid&fuse.FATTR_UID != 0 {
		s.Mask |= meta.SetUid | meta.KillPriv
		s.Uid = in.Uid
	}
	if in.Valid&fuse.FATTR_GID != 0 {
		s.Mask |= meta.SetGid | meta.KillPriv
		s.Gid = in.Gid
	}
	if in.Valid&fuse.FATTR_SIZE != 0 {
		s.Mask |= meta.SetSize
		s.Size = in.Size
		if in.Valid&fuse.FATTR_KILL_SUIDGID != 0 {
			s.Mask |= meta.KillPriv
		}
	}
	if in.Valid&fuse.FATTR_MODE != 0 {
		s.Mask &^= meta.KillPriv // the new mode says it
	}
	if in.Valid&(fuse.FATTR_ATIME|fuse.FATTR_ATIME_NOW) != 0 {
		s.Mask |= meta.SetAtime
		s.Atime = nanoseconds(in.Atime, in.Atimensec)
		if in.Valid&fuse.FATTR_ATIME_NOW != 0 {
			s.Atime, s.Now = now, s.Now|meta.SetAtime
		}
	}
	if in.Valid&(fuse.FATTR_MTIME|fuse.FATTR_MTIME_NOW) != 0 {
		s.Mask |= meta.SetMtime
		s.Mtime = nanoseconds(in.Mtime, in.Mtimensec)
		if in.Valid&fuse.FATTR_MTIME_NOW != 0 {
			s.Mtime, s.Now = now, s.Now|meta.SetMtime
		}
	}
	if s.Mask == 0 {
		s.Mask = meta.SetCtime | meta.KillPriv // chown(-1, -1), or before a stranger's write
	}
	return s
}

func (w *worker) Mknod(_ <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	if w.binding(in.NodeId, name) {
		return w.bound(name, out)
	}
	e, err := w.m.cfg.Tree.Mknod(w.req, w.creator(in.Umask), inode(in.NodeId), name, in.Mode, in.Rdev)
	return w.named(out, inode(in.NodeId), name, &e, err)
}

func (w *worker) Mkdir(_ <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	e, err := w.m.cfg.Tree.Mkdir(w.req, w.creator(in.Umask), inode(in.NodeId), name, in.Mode&07777)
	return w.named(out, inode(in.NodeId), name, &e, err)
}

func (w *worker) Symlink(_ <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	e, err := w.m.cfg.Tree.Symlink(w.req, w.req.forTree(), inode(h.NodeId), name, target)
	return w.named(out, inode(h.NodeId), name, &e, err)
}

func (w *worker) Link(_ <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	ino := inode(in.Oldnodeid)
	e, err := w.m.cfg.Tree.Link(w.req, w.req.forTree(), ino, inode(in.NodeId), name)
	st := w.named(out, inode(in.NodeId), name, &e, err)
	w.reply.notes[len(w.reply.notes)-1].ino = ino // also after an error
	return st
}

func (w *worker) Unlink(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return w.status(w.m.cfg.Tree.Unlink(w.req, w.req.forTree(), inode(h.NodeId), name))
}

func (w *worker) Rmdir(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return w.status(w.m.cfg.Tree.Rmdir(w.req, w.req.forTree(), inode(h.NodeId), name))
}

func (w *worker) Rename(_ <-chan struct{}, in *fuse.RenameIn, oldName, newName string) fuse.Status {
	if in.Flags&^(meta.RenameNoReplace|meta.RenameExchange|meta.RenameWhiteout) != 0 {
		return fuse.EINVAL
	}
	w.bind(inode(in.NodeId), oldName, 0) // by an exchange
	w.bind(inode(in.Newdir), newName, 0)
	return w.status(w.m.cfg.Tree.Rename(w.req, w.req.forTree(), inode(in.NodeId), oldName, inode(in.Newdir), newName, in.Flags))
}

func (w *worker) Readlink(_ <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	s, err := w.m.cfg.Tree.Readlink(w.req, w.req.forTree(), inode(h.NodeId))
	return []byte(s), w.status(err)
}

// Access is never asked: the mount has default_permissions.
func (w *worker) Access(<-chan struct{}, *fuse.AccessIn) fuse.Status { return fuse.ENOSYS }

// Files.

// opened fills in the reply to an open and notes the handle.
func (w *worker) opened(ino ids.Inode, out *fuse.OpenOut, o vfs.Opened, n note) {
	out.Fh = o.Handle
	if o.Direct {
		out.OpenFlags |= fuse.FOPEN_DIRECT_IO
	} else if !n.listed && o.Backing == 0 {
		w.m.padding.reads(ino, o.Handle, w.req.pid)
	}
	if o.KeepCache {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
	if o.NoFlush {
		out.OpenFlags |= fuse.FOPEN_NOFLUSH
	}
	if o.Backing != 0 {
		out.OpenFlags |= fuse.FOPEN_PASSTHROUGH
		out.BackingID = o.Backing
	}
	if o.Listing {
		out.OpenFlags |= fuse.FOPEN_CACHE_DIR
	}
	n.ino, n.opened, n.handle = ino, true, o.Handle
	w.reply.note(n)
}

func (w *worker) Create(_ <-chan struct{}, in *fuse.CreateIn, name string, out *fuse.CreateOut) fuse.Status {
	e, o, err := w.m.cfg.Tree.Create(w.req, w.creator(in.Umask), inode(in.NodeId), name, in.Mode&07777, in.Flags)
	st := w.named(&out.EntryOut, inode(in.NodeId), name, &e, err)
	if err == nil {
		w.opened(e.Node(), &out.OpenOut, o, note{})
	}
	return st
}

func (w *worker) Tmpfile(_ <-chan struct{}, in *fuse.CreateIn, out *fuse.CreateOut) fuse.Status {
	e, o, err := w.m.cfg.Tree.Tmpfile(w.req, w.creator(in.Umask), inode(in.NodeId), in.Mode&07777, in.Flags)
	st := w.entry(&out.EntryOut, &e, err)
	if err == nil {
		// The file has no name that could change. An overlay of an older kernel keeps this dentry for a file that it
		// has copied up, and fails with ESTALE if the kernel looks up the dentry's invented name.
		out.EntryValid = math.MaxInt32
		w.opened(e.Node(), &out.OpenOut, o, note{})
	}
	return st
}

func (w *worker) Open(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	ino := inode(in.NodeId)
	kill := in.Mode&fuse.OPEN_KILL_SUIDGID != 0 // the decoder's name for the second word
	if in.Flags&syscall.O_TRUNC != 0 {          // the kernel does not wait for pages on their way, which would bring old content back
		if err := w.m.awaitAll(w.req, w.m.writeBacks.runningOf(ino)...); err != nil {
			return fuse.EINTR
		}
	}
	o, err := w.m.cfg.Tree.Open(w.req, w.req.forTree(), ino, in.Flags, kill)
	if err != nil {
		w.reply.note(note{op: vfs.OpOther, ino: ino})
		return w.found(err)
	}
	if in.Flags&vfs.OpenExec != 0 { // see Replayer.closeWriter
		w.m.replays.executing(ino, 1)
		w.awaitReplay(ino)
	}
	if in.Flags&syscall.O_TRUNC != 0 {
		w.announceSize(ino, 0)
	}
	w.opened(ino, out, o, note{op: vfs.OpOther})
	return fuse.OK
}

// filled says that a reply's data is in place already.
type filled int

func (n filled) Bytes(buf []byte) ([]byte, fuse.Status) { return buf[:n], fuse.OK }
func (n filled) Readv([][]byte) (int, fuse.Status)      { return int(n), fuse.OK }
func (n filled) Size() int                              { return int(n) }
func (n filled) Done()                                  {}

func (w *worker) Read(_ <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	ino := inode(in.NodeId)
	w.req.space = buf
	req := w.req.forTree()
	req.FillsPages = in.ReadFlags&fuse.READ_LOCKOWNER == 0 // only direct reads have an owner
	n, err := w.m.cfg.Tree.Read(w.req, req, ino, in.Fh, in.Offset, buf)
	w.reply.note(note{op: vfs.OpRead, ino: ino})
	if err != nil {
		return nil, w.status(err)
	}
	if req.FillsPages {
		w.m.padding.reads(ino, in.Fh, w.req.pid)
	}
	return filled(n), fuse.OK
}

func (w *worker) Write(_ <-chan struct{}, in *fuse.WriteIn, data []byte) (uint32, fuse.Status) {
	ino := inode(in.NodeId)
	info := vfs.WriteInfo{
		FromCache: in.WriteFlags&fuse.WRITE_CACHE != 0,
		KillPriv:  in.WriteFlags&fuse.WRITE_KILL_SUIDGID != 0,
	}
	info.Append = !info.FromCache && in.Flags&syscall.O_APPEND != 0
	info.Sync = !info.FromCache && in.Flags&syscall.O_DSYNC != 0 // O_SYNC has that bit too
	n, err := w.m.cfg.Tree.Write(w.req, w.req.forTree(), ino, in.Fh, in.Offset, data, info)
	w.reply.note(note{op: vfs.OpWrite, ino: ino})
	if err != nil {
		return 0, w.status(err)
	}
	if !info.FromCache {
		w.announceSize(ino, in.Offset+uint64(n))
	}
	return uint32(n), fuse.OK
}

// Writev sends the decoder to Write.
func (w *worker) Writev(<-chan struct{}, *fuse.WriteIn, [][]byte) (uint32, fuse.Status) {
	return 0, fuse.ENOSYS
}

func (w *worker) Flush(_ <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	st := w.status(w.m.cfg.Tree.Flush(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, in.LockOwner))
	if st == fuse.ENOSYS {
		return fuse.EIO // the kernel would never ask again
	}
	return st
}

func (w *worker) Fsync(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	st := w.status(w.m.cfg.Tree.Fsync(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, in.FsyncFlags&1 != 0))
	if st == fuse.ENOSYS {
		return fuse.EIO // the kernel would take it for done, for ever
	}
	return st
}

func (w *worker) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	const flockUnlock = 1 << 1
	w.m.padding.release(inode(in.NodeId), in.Fh)
	w.m.cfg.Tree.Release(inode(in.NodeId), in.Fh, in.LockOwner, in.ReleaseFlags&flockUnlock != 0)
}

func (w *worker) Fallocate(_ <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	return w.status(w.m.cfg.Tree.Fallocate(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, in.Offset, in.Length, in.Mode))
}

func (w *worker) Lseek(_ <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	off, err := w.m.cfg.Tree.Seek(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, in.Offset, in.Whence)
	out.Offset = off
	return w.status(err)
}

// CopyFileRange is left to the kernel, which reads and writes instead.
func (w *worker) CopyFileRange(<-chan struct{}, *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	return 0, fuse.ENOSYS
}

// Ioctl knows no ioctl.
func (w *worker) Ioctl(<-chan struct{}, *fuse.IoctlIn, []byte, *fuse.IoctlOut, []byte) fuse.Status {
	return fuse.Status(syscall.ENOTTY)
}

// Locks.

func lock(in *fuse.LkIn) meta.Lock {
	l := meta.Lock{Kind: meta.LockPosix, Owner: in.Owner, Start: in.Lk.Start, End: in.Lk.End, Type: in.Lk.Typ, Pid: in.Lk.Pid}
	if in.LkFlags&fuse.LK_FLOCK != 0 {
		l.Kind = meta.LockFlock
	}
	return l
}

func (w *worker) GetLk(_ <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	l, err := w.m.cfg.Tree.GetLock(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, lock(in))
	out.Lk = fuse.FileLock{Start: l.Start, End: l.End, Typ: l.Type, Pid: l.Pid}
	return w.status(err)
}

func (w *worker) SetLk(_ <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return w.setLock(in, false)
}

func (w *worker) SetLkw(_ <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return w.setLock(in, true)
}

func (w *worker) setLock(in *fuse.LkIn, wait bool) fuse.Status {
	err := w.m.cfg.Tree.SetLock(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, lock(in), wait)
	// The kernel turns EINTR into ERESTARTSYS, which reaches the program unless a signal is pending.
	if errs.Has(err, errs.Interrupted) && w.req.Err() == nil {
		w.explain(err)
		return fuse.EIO
	}
	return w.status(err)
}

// Directories.

func (w *worker) OpenDir(_ <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	ino := inode(in.NodeId)
	o, err := w.m.cfg.Tree.OpenDir(w.req, w.req.forTree(), ino, in.Flags)
	if err != nil {
		return w.status(err)
	}
	o.Direct = false
	w.opened(ino, out, o, note{listed: true})
	return fuse.OK
}

func (w *worker) ReadDir(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return w.readDir(in, out, false)
}

func (w *worker) ReadDirPlus(_ <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return w.readDir(in, out, true)
}

// readDir fills out. The kernel's offset 0 is before ".", 1 before "..", and
// the Tree's cookies follow from 2 on.
func (w *worker) readDir(in *fuse.ReadIn, out *fuse.DirEntryList, plus bool) fuse.Status {
	const shift = 2
	dir := inode(in.NodeId)
	add := func(d fuse.DirEntry, e *vfs.Entry) bool {
		d.Ino = uint64(ids.Inode(d.Ino).Shown())
		if !plus {
			return out.AddDirEntry(d)
		}
		eo := out.AddDirLookupEntry(d)
		if eo == nil {
			return false
		}
		if e != nil { // else node id 0: no attributes, no lookup
			n := note{op: vfs.OpOther, ino: e.Node(), lookup: true, entry: eo}
			w.bind(dir, d.Name, e.Node())
			eo.NodeId = uint64(e.Node())
			eo.AttrValid, eo.AttrValidNsec = w.reply.promise(&n, e)
			fillAttr(&eo.Attr, &e.Attr)
			var ok bool
			if eo.EntryValid, eo.EntryValidNsec, ok = w.reply.lasts(e.Named); ok {
				n.dir, n.name = dir, d.Name
			}
			w.reply.note(n)
		}
		return true
	}
	if in.Offset == 0 && !add(fuse.DirEntry{Name: ".", Ino: uint64(dir), Mode: syscall.S_IFDIR, Off: 1}, nil) {
		return fuse.EINVAL
	}
	if in.Offset <= 1 {
		parent := dir
		a, err := w.m.cfg.Tree.GetAttr(w.req, w.req.forTree(), dir)
		w.reply.note(note{op: vfs.OpOther, ino: dir})
		if err != nil {
			return w.status(err)
		}
		if a.Attr.Parent != 0 {
			parent = a.Attr.Parent
		}
		if !add(fuse.DirEntry{Name: "..", Ino: uint64(parent), Mode: syscall.S_IFDIR, Off: 2}, nil) {
			return fuse.EINVAL
		}
	}
	empty := in.Offset > 1
	err := w.m.cfg.Tree.ReadDir(w.req, w.req.forTree(), dir, in.Fh, max(in.Offset, shift)-shift, plus, func(ent meta.Dirent, next uint64, e *vfs.Entry) bool {
		if !add(fuse.DirEntry{Name: ent.Name, Ino: uint64(ent.Ino), Mode: ent.Mode, Off: next + shift}, e) {
			return false
		}
		empty = false
		return true
	})
	w.reply.note(note{op: vfs.OpOther, ino: dir})
	w.announceListed()
	if err != nil && empty {
		return w.status(err)
	}
	return fuse.OK // an error after some entries comes back with the next call
}

func (w *worker) FsyncDir(_ <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	st := w.status(w.m.cfg.Tree.FsyncDir(w.req, w.req.forTree(), inode(in.NodeId), in.Fh, in.FsyncFlags&1 != 0))
	if st == fuse.ENOSYS {
		return fuse.EIO
	}
	return st
}

func (w *worker) ReleaseDir(in *fuse.ReleaseIn) {
	w.m.cfg.Tree.ReleaseDir(inode(in.NodeId), in.Fh)
}

func (w *worker) StatFs(_ <-chan struct{}, in *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	s, err := w.m.cfg.Tree.StatFS(w.req, w.req.forTree(), inode(in.NodeId))
	*out = fuse.StatfsOut{
		Blocks: s.Blocks, Bfree: s.Free, Bavail: s.Avail,
		Files: s.Files, Ffree: s.FilesFree,
		Bsize: s.BlockSize, Frsize: s.BlockSize, NameLen: s.NameLen,
	}
	return w.status(err)
}

// Extended attributes.

// trusted is the name space of attributes that only root sees.
const trusted = "trusted."

// offered reports whether attributes of that name can be had here, as on local
// file systems.
func offered(name string) bool {
	return strings.HasPrefix(name, "user.") || strings.HasPrefix(name, trusted) || strings.HasPrefix(name, "security.") ||
		name == meta.AccessList || name == meta.DefaultList
}

// selinuxLabel is what ls -l asks for of each file, until it is told that there are no labels:
// each time is a request.
const selinuxLabel = "security.selinux"

// labelled reports whether this machine's kernel goes by such labels.
var labelled = sync.OnceValue(func() bool {
	_, err := os.Stat("/sys/fs/selinux/enforce")
	return err == nil
})

func (w *worker) GetXAttr(_ <-chan struct{}, h *fuse.InHeader, name string, dest []byte) (uint32, fuse.Status) {
	if !offered(name) {
		return 0, fuse.Status(syscall.EOPNOTSUPP)
	}
	v, err := w.m.cfg.Tree.GetXattr(w.req, w.req.forTree(), inode(h.NodeId), name)
	if errs.Has(err, errs.NoData) && name == selinuxLabel && !labelled() {
		return 0, fuse.Status(syscall.EOPNOTSUPP)
	}
	if err != nil {
		return 0, w.status(err)
	}
	if len(v) > len(dest) {
		return uint32(len(v)), fuse.ERANGE // a probe for the size is not told so
	}
	return uint32(copy(dest, v)), fuse.OK
}

func (w *worker) ListXAttr(_ <-chan struct{}, h *fuse.InHeader, dest []byte) (uint32, fuse.Status) {
	names, err := w.m.cfg.Tree.ListXattr(w.req, w.req.forTree(), inode(h.NodeId))
	if err != nil {
		return 0, w.status(err)
	}
	if h.Uid != 0 { // the kernel has kept users from their values only
		names = slices.DeleteFunc(slices.Clone(names), func(n string) bool { return strings.HasPrefix(n, trusted) })
	}
	size := 0
	for _, n := range names {
		size += len(n) + 1
	}
	if size > len(dest) {
		return uint32(size), fuse.ERANGE
	}
	at := 0
	for _, n := range names {
		at += copy(dest[at:], n)
		dest[at] = 0
		at++
	}
	return uint32(size), fuse.OK
}

func (w *worker) SetXAttr(_ <-chan struct{}, in *fuse.SetXAttrIn, name string, data []byte) fuse.Status {
	if !offered(name) {
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	flags := in.Flags & (vfs.XattrCreate | vfs.XattrReplace)
	if name == meta.AccessList && in.SetXAttrFlags&fuse.SETXATTR_ACL_KILL_SGID != 0 {
		flags |= vfs.XattrKillSetgid
	}
	return w.status(w.m.cfg.Tree.SetXattr(w.req, w.req.forTree(), inode(in.NodeId), name, data, flags))
}

func (w *worker) RemoveXAttr(_ <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	if !offered(name) {
		return fuse.Status(syscall.EOPNOTSUPP)
	}
	err := w.m.cfg.Tree.RemoveXattr(w.req, w.req.forTree(), inode(h.NodeId), name)
	if errs.Has(err, errs.NoData) && (name == meta.AccessList || name == meta.DefaultList) {
		return fuse.OK // there is always a list: what the mode says
	}
	return w.status(err)
}
