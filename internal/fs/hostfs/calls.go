package hostfs

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"runtime"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// opens are the flags of open(2) that a guest may give.
const opens = unix.O_ACCMODE | unix.O_TRUNC | unix.O_APPEND | unix.O_SYNC | unix.O_NOATIME

// create makes what a request names in a directory, and opens it if that is a file. The
// umask of this process is 0.
func (s *Server) create(ctx context.Context, g *guest, dir int, q *request) (a answer, err error) {
	mode := q.Mode
	if n, err := unix.Getxattr(through(dir), meta.DefaultList, nil); err != nil || n == 0 {
		mode &^= q.Umask // else the list decides
	}
	runtime.LockOSThread() // whose group this is
	defer runtime.UnlockOSThread()
	own, err := unix.SetfsgidRetGid(int(q.GID))
	if err != nil {
		return a, err
	}
	defer unix.Setfsgid(own)
	switch q.Op {
	case opCreate:
		fd, err := unix.Openat(dir, q.Name, int(q.Flags)&opens|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, mode)
		if err == unix.EEXIST && q.Flags&unix.O_EXCL == 0 {
			return a, unix.ESTALE // made meanwhile: the kernel looks it up anew, and judges who may open it
		}
		if err != nil {
			return a, err
		}
		if a, err = s.describe(q, fd); err != nil {
			return a, errors.Join(err, unix.Close(fd))
		}
		return a, s.hold(ctx, g, q.Handle, open(fd))
	case opMknod:
		if t := mode & unix.S_IFMT; t == unix.S_IFCHR || t == unix.S_IFBLK {
			return a, unix.EPERM // its number would be of the asking machine
		}
		err = unix.Mknodat(dir, q.Name, mode, 0)
	case opMkdir:
		err = unix.Mkdirat(dir, q.Name, mode)
	case opSymlink:
		err = unix.Symlinkat(q.New, dir, q.Name)
	}
	if err != nil {
		return a, err
	}
	return s.child(q, dir, q.At, q.Name)
}

// setAttr changes attributes of what a descriptor names.
func (q *request) setAttr(fd int) error {
	a := q.Set
	path, has := through(fd), func(bits uint32) bool { return a.Mask&bits != 0 }
	if has(meta.SetUid|meta.SetGid) || a.Mask == meta.SetCtime {
		uid, gid := -1, -1
		if has(meta.SetUid) {
			uid = int(a.Uid)
		}
		if has(meta.SetGid) {
			gid = int(a.Gid)
		}
		if err := unix.Chown(path, uid, gid); err != nil {
			return err
		}
	}
	if has(meta.SetMode) {
		if err := unix.Chmod(path, a.Mode); err != nil {
			return err
		}
	}
	if has(meta.SetSize) {
		if err := unix.Truncate(path, int64(a.Size)); err != nil {
			return err
		}
		if has(meta.KillPriv) {
			if err := q.killPriv(path); err != nil {
				return err
			}
		}
	}
	if !has(meta.SetAtime | meta.SetMtime) {
		return nil
	}
	times := []unix.Timespec{{Nsec: unix.UTIME_OMIT}, {Nsec: unix.UTIME_OMIT}}
	if has(meta.SetAtime) {
		times[0] = unix.NsecToTimespec(a.Atime)
	}
	if has(meta.SetMtime) {
		times[1] = unix.NsecToTimespec(a.Mtime)
	}
	err := unix.UtimesNanoAt(unix.AT_FDCWD, path, times, 0)
	if err == unix.EPERM && q.Now {
		err = unix.UtimesNanoAt(unix.AT_FDCWD, path, nil, 0)
	}
	return err
}

// killPriv clears set-id bits as a write by somebody else than root does.
func (q *request) killPriv(path string) error {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return err
	}
	m := meta.ModeAfterWrite(st.Mode, st.Gid, func(gid uint32) bool {
		return q.As != nil && meta.User{GID: q.As.GID, Groups: q.As.Groups}.In(gid)
	})
	if m == st.Mode || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	return unix.Chmod(path, m&0o7777)
}

// write writes data, all unless the disk is full: at the file's end if the request says so,
// whatever the descriptor is for. A program may change that while it has the file open, and
// what comes from a mapping has its place.
func write(fd int, data []byte, q *request) (done int, err error) {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
	if err != nil {
		return 0, err
	}
	if end := int(q.Flags) & unix.O_APPEND; flags&unix.O_APPEND != end {
		if fd, err = unix.Open(through(fd), unix.O_WRONLY|unix.O_CLOEXEC|flags&unix.O_SYNC|end, 0); err != nil {
			return 0, err
		}
		defer unix.Close(fd)
	}
	for done < len(data) {
		n, err := unix.Pwrite(fd, data[done:], int64(q.Off)+int64(done))
		if err == unix.EINTR {
			continue
		}
		if err != nil {
			if done > 0 {
				err = nil // the next write is told
			}
			return done, err
		}
		done += n
	}
	return done, nil
}

// list returns the next names of a directory. It is open under the handle until the last,
// and read anew if the request does not go on where the last ended: an answer was lost, or
// the program went back.
func (s *Server) list(ctx context.Context, g *guest, q *request) (a answer, err error) {
	h := s.take(g, q.Handle)
	if h != nil && h.names != q.Off {
		h.close()
		h = nil
	}
	if h == nil {
		err := s.with(g, q.At, func(at int) error {
			fd, err := unix.Open(through(at), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
			if err == nil {
				h = open(fd)
			}
			return err
		})
		if err == errForeign {
			return answer{End: true}, nil
		}
		if err != nil {
			return a, err
		}
	}
	for !a.End && len(a.List) < listPart {
		n := uint64(listPart - len(a.List))
		if h.names < q.Off {
			n = min(n, q.Off-h.names)
		}
		es, err := h.f.ReadDir(int(n))
		if a.End = err == io.EOF; err != nil && !a.End {
			h.close()
			return a, err
		}
		if h.names >= q.Off {
			for _, e := range es {
				a.List = append(a.List, entry{e.Name(), typeOf(e.Type())})
			}
		}
		h.names += uint64(len(es))
	}
	if a.End {
		h.close()
		return a, nil
	}
	return a, s.hold(ctx, g, q.Handle, h)
}

func typeOf(m fs.FileMode) uint32 {
	switch m.Type() {
	case fs.ModeDir:
		return unix.S_IFDIR
	case fs.ModeSymlink:
		return unix.S_IFLNK
	case fs.ModeNamedPipe:
		return unix.S_IFIFO
	case fs.ModeSocket:
		return unix.S_IFSOCK
	case fs.ModeDevice:
		return unix.S_IFBLK
	case fs.ModeDevice | fs.ModeCharDevice:
		return unix.S_IFCHR
	}
	return unix.S_IFREG
}

// maxXattr is the longest value of an extended attribute, and list of names, in Linux.
const maxXattr = 64 << 10

// capabilities is the attribute of a program that gives rights to who runs it.
const capabilities = "security.capability"

// xattr reads and changes extended attributes.
func xattr(path string, q *request, data []byte) (value []byte, names []string, err error) {
	switch q.Op {
	case opSetXattr:
		if err := unix.Setxattr(path, q.Name, data, int(q.Flags&(vfs.XattrCreate|vfs.XattrReplace))); err != nil || !q.Kill {
			return nil, nil, err
		}
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil {
			return nil, nil, err
		}
		return nil, nil, unix.Chmod(path, st.Mode&0o7777&^unix.S_ISGID)
	case opRemoveXattr:
		return nil, nil, unix.Removexattr(path, q.Name)
	}
	b := make([]byte, maxXattr)
	var n int
	if q.Op == opGetXattr {
		if q.Name == capabilities && powerless(path) {
			return nil, nil, unix.ENODATA
		}
		n, err = unix.Getxattr(path, q.Name, b)
		return b[:max(n, 0)], nil, err
	}
	n, err = unix.Listxattr(path, b)
	for name := range bytes.SplitSeq(b[:max(n, 0)], []byte{0}) {
		if len(name) > 0 && (string(name) != capabilities || !powerless(path)) {
			names = append(names, string(name))
		}
	}
	return nil, names, err
}

// setAccess changes who may enter the disk.
func (s *Server) setAccess(a *vfs.SetAttr) error {
	if a.Mask&(meta.SetSize|meta.SetAtime|meta.SetMtime) != 0 || a.Mask&meta.SetUid != 0 && a.Uid != 0 {
		return unix.EPERM
	}
	g := s.cfg.Access()
	if a.Mask&meta.SetGid != 0 {
		g.GID = a.Gid
	}
	if a.Mask&meta.SetMode != 0 {
		g.Mode = a.Mode & 0o555
	}
	return s.cfg.Keep(g)
}

// access shows on the disk's root who may enter.
func (s *Server) access(a *meta.Attr) {
	g := s.cfg.Access()
	a.Uid, a.Gid, a.Mode = 0, g.GID, unix.S_IFDIR|0o700|g.Mode&0o555
}
