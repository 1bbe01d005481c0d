package fusefs

import (
	"math"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// blockSize is st_blksize, what programs that care use as their buffer: each
// write(2) is a round trip, so the usual 4096 would make them slow, and a whole
// block would cost more to allocate than most files are long.
const blockSize = 128 << 10

// seconds splits nanoseconds since 1970 as the kernel wants them.
func seconds(ns int64) (uint64, uint32) {
	s, n := ns/1e9, ns%1e9
	if n < 0 {
		s, n = s-1, n+1e9
	}
	return uint64(s), uint32(n)
}

// nanoseconds is the inverse, where there is one: what int64 cannot hold becomes the
// nearest whole second that it can, as on local file systems.
func nanoseconds(s uint64, n uint32) int64 {
	const last = math.MaxInt64 / int64(time.Second) // in the year 2262; the first is in 1677
	if sec := int64(s); sec >= last || sec <= -last {
		return max(-last, min(sec, last)) * 1e9
	}
	return int64(s)*1e9 + int64(n)
}

// shownMode returns a file's mode and device. No file of another site may grant a privilege here.
func shownMode(a *meta.Attr) (mode, rdev uint32) {
	if a.Ino.Volume().Remote() && a.Mode&unix.S_IFMT != unix.S_IFDIR {
		return a.Mode &^ (unix.S_ISUID | unix.S_ISGID), 0
	}
	return a.Mode, a.Rdev
}

func fillAttr(out *fuse.Attr, a *meta.Attr) {
	out.Ino = uint64(a.Ino.Shown())
	out.Size = a.Size
	out.Blocks = (a.Alloc + 511) / 512
	out.Atime, out.Atimensec = seconds(a.Atime)
	out.Mtime, out.Mtimensec = seconds(a.Mtime)
	out.Ctime, out.Ctimensec = seconds(a.Ctime)
	out.Mode, out.Rdev = shownMode(a)
	out.Nlink = a.Nlink
	out.Uid, out.Gid = a.Uid, a.Gid
	out.Blksize = blockSize
}

func fillStatx(out *fuse.Statx, a *meta.Attr) {
	out.Mask = unix.STATX_BASIC_STATS | unix.STATX_BTIME
	out.Blksize = blockSize
	out.Nlink = a.Nlink
	out.Uid, out.Gid = a.Uid, a.Gid
	mode, rdev := shownMode(a)
	out.Mode = uint16(mode)
	out.Ino = uint64(a.Ino.Shown())
	out.Size = a.Size
	out.Blocks = (a.Alloc + 511) / 512
	out.Atime.Sec, out.Atime.Nsec = seconds(a.Atime)
	out.Btime.Sec, out.Btime.Nsec = seconds(a.Btime)
	out.Ctime.Sec, out.Ctime.Nsec = seconds(a.Ctime)
	out.Mtime.Sec, out.Mtime.Nsec = seconds(a.Mtime)
	// The protocol carries devices in the kernel's 32-bit form, but here in
	// two parts.
	out.RdevMajor = rdev >> 8 & 0xfff
	out.RdevMinor = rdev&0xff | rdev>>12&0xfff00
}

// entry ends a call that returned e for a name: fills out and takes notes.
func (w *worker) entry(out *fuse.EntryOut, e *vfs.Entry, err error) fuse.Status {
	if err != nil {
		w.reply.note(note{op: vfs.OpOther})
		return w.status(err)
	}
	n := note{op: vfs.OpOther, ino: e.Node(), lookup: true}
	w.announceSize(n.ino, e.Attr.Size)
	out.NodeId = uint64(e.Node())
	out.AttrValid, out.AttrValidNsec = w.reply.promise(&n, e)
	fillAttr(&out.Attr, &e.Attr)
	w.reply.note(n)
	return fuse.OK
}

// named is entry for a name in a directory.
func (w *worker) named(out *fuse.EntryOut, dir ids.Inode, name string, e *vfs.Entry, err error) fuse.Status {
	if err == nil {
		w.bind(dir, name, e.Node())
	}
	st := w.entry(out, e, err)
	if err == nil {
		var ok bool
		if out.EntryValid, out.EntryValidNsec, ok = w.reply.lasts(e.Named); ok {
			n := &w.reply.notes[len(w.reply.notes)-1]
			n.dir, n.name = dir, name
		}
	}
	return st
}

// attr ends a call that returned e for ino.
func (w *worker) attr(ino ids.Inode, out *fuse.AttrOut, e *vfs.Entry, err error) fuse.Status {
	n := note{op: vfs.OpOther, ino: ino}
	if err == nil {
		w.announceSize(ino, e.Attr.Size)
		out.AttrValid, out.AttrValidNsec = w.reply.promise(&n, e)
		fillAttr(&out.Attr, &e.Attr)
	}
	w.reply.note(n)
	return w.found(err)
}
