package hostfs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/sys/signals"
)

const (
	// maxHeld is how many files and listings a guest may have open here.
	maxHeld = 1 << 14
	// maxIO bounds a read, in bytes: what the kernel asks for at once.
	maxIO = 1 << 20
	// maxHung is how many questions may be unanswered here whose askers have given up:
	// each keeps a thread in the kernel, at a disk that does not answer. Files can be
	// closed nevertheless.
	maxHung = 1024
	// listPart is how many names go into one answer.
	listPart = 4096
)

// ServerConfig is what NewServer needs.
type ServerConfig struct {
	RPC    RPC
	Root   string // "/", but for tests
	Access func() Access
	// Keep remembers another access.
	Keep func(Access) error
	Log  *slog.Logger // nil: nothing is logged
	// Patience returns how long the files of a disconnected view stay open. Nil: 0.
	Patience func() time.Duration
}

// Server gives this node's disk to the nodes that may ask its endpoint for it.
type Server struct {
	cfg     ServerConfig
	root    int
	mounts  mounts
	watcher watcher
	hung    atomic.Int32 // see maxHung

	writeBacks [64]sync.Mutex // by inode number; held across a write-back (mappings.go)

	changing gate // of strict views

	mu     sync.Mutex // guards what follows
	guests map[ids.Node]*guest
}

// guest is a process of another node.
type guest struct {
	id   uint64
	held map[uint64]*held // by handle; guarded by Server.mu
	gone bool             // likewise

	session uint64                // see answer.Session
	slots   map[uint32]*execution // guarded by Server.mu
	absent  *time.Timer           // runs while it is disconnected; guarded by Server.mu
	views   atomic.Bool           // it has a view
	strict  map[uint64]bool       // the handles of its strict views; guarded by Server.mu

	contents atomic.Int32 // reads and writes in hand
}

// held is a file that a guest has open.
type held struct {
	mu sync.RWMutex // held for reading while f is used, for writing while it is closed
	f  *os.File     // nil: closed
	// names is how many have been read of a directory. It is of whoever lists that,
	// who has taken it from the guest meanwhile.
	names uint64
}

func open(fd int) *held { return &held{f: os.NewFile(uintptr(fd), through(fd))} }

// NewServer opens the disk and registers with the endpoint.
func NewServer(cfg ServerConfig) (*Server, error) {
	root, err := unix.Open(cfg.Root, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, errs.Wrap(err, "export this node's disk", cfg.Root)
	}
	if cfg.Patience == nil {
		cfg.Patience = noPatience
	}
	s := &Server{cfg: cfg, root: root, guests: map[ids.Node]*guest{}}
	s.watcher.log = cmp.Or(cfg.Log, slog.New(slog.DiscardHandler))
	cfg.RPC.Handle(methodDo, s.serve)
	cfg.RPC.Handle(methodRead, s.serve)
	cfg.RPC.OnPeer(s.onPeer)
	cfg.RPC.Keep(s.holders)
	return s, nil
}

// Close ends all that guests have open, when nobody can ask any more.
func (s *Server) Close() error {
	s.mu.Lock()
	for _, g := range s.guests {
		s.leave(g)
	}
	s.mu.Unlock()
	s.watcher.close()
	return errors.Join(unix.Close(s.root), s.mounts.close())
}

// leave closes what a guest has open. The caller holds s.mu.
func (s *Server) leave(g *guest) {
	g.gone = true
	g.present()
	for _, h := range g.held {
		go h.close() // somebody may be using it
	}
}

func (h *held) close() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.f != nil {
		h.f.Close() // the guest has been told of what fsync would say
		h.f = nil
	}
}

// guest returns the process that asks. A later one of the same node takes the place of
// the one before.
func (s *Server) guest(n ids.Node, id uint64) *guest {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.guests[n]
	if g == nil || g.id != id {
		if g != nil {
			s.leave(g)
		}
		g = &guest{id: id, held: map[uint64]*held{}, session: rand.Uint64() | 1, slots: map[uint32]*execution{}, strict: map[uint64]bool{}}
		s.guests[n] = g
	}
	g.present()
	return g
}

// hold keeps an open file for a guest, but for one who has given up: he may have closed it
// already, and ctx ends before that is heard.
func (s *Server) hold(ctx context.Context, g *guest, handle uint64, h *held) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := unix.ESTALE
	if !g.gone && ctx.Err() == nil {
		if err = unix.ENFILE; len(g.held) < maxHeld && g.held[handle] == nil {
			g.held[handle] = h
			return nil
		}
	}
	h.close()
	return err
}

// take gives up a guest's hold on what is open, nil if it is not.
func (s *Server) take(g *guest, handle uint64) *held {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := g.held[handle]
	delete(g.held, handle)
	delete(g.strict, handle)
	return h
}

func (s *Server) release(g *guest, handle uint64) {
	if h := s.take(g, handle); h != nil {
		h.close()
	}
}

// use calls f with a file that the guest has open.
func (s *Server) use(g *guest, handle uint64, f func(file *os.File) error) error {
	s.mu.Lock()
	h := g.held[handle]
	s.mu.Unlock()
	if h == nil {
		return unix.ESTALE
	}
	h.mu.RLock()
	defer h.mu.RUnlock()
	if h.f == nil {
		return unix.ESTALE
	}
	return f(h.f)
}

// find opens what is at a path, for nothing but to name it, and describes it. If it is
// foreign, fd is -1.
func (s *Server) find(p place) (fd int, a answer, err error) {
	m, root, err := s.mounts.over(p.Path)
	if err != nil {
		return -1, a, err
	}
	if !m.disk {
		if a = foreign(m); !root || p.Is != a.Is {
			err = unix.ESTALE
		}
		return -1, a, err
	}
	fd, err = unix.Openat2(s.root, p.Path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_NOFOLLOW | unix.O_CLOEXEC,
		Resolve: unix.RESOLVE_BENEATH | unix.RESOLVE_NO_SYMLINKS})
	switch err {
	case nil:
	case unix.ENOENT, unix.ENOTDIR, unix.ELOOP:
		return -1, a, unix.ESTALE
	default:
		return -1, a, err
	}
	a, err = stat(fd)
	if err == nil && p.Is != (identity{}) && p.Is != a.Is {
		err = unix.ESTALE
	}
	if err != nil {
		unix.Close(fd)
	}
	return fd, a, err
}

// with calls f with a descriptor that names what is at a place, and may be good for
// nothing else.
func (s *Server) with(g *guest, p place, f func(fd int) error) error {
	if p.Open != 0 {
		err := s.use(g, p.Open, func(file *os.File) error { return f(int(file.Fd())) })
		if err != unix.ESTALE {
			return err
		}
	}
	fd, _, err := s.find(p)
	if err != nil {
		return err
	}
	if fd < 0 {
		return errForeign
	}
	defer unix.Close(fd)
	return f(fd)
}

// errForeign refuses what is to be done in or with a foreign mount.
var errForeign = fmt.Errorf("not on an exported file system: %w", unix.EPERM)

// foreign describes the root of what is mounted and does not belong to the disk.
func foreign(m mount) answer {
	return answer{Attr: meta.Attr{Mode: unix.S_IFDIR | 0o555, Nlink: 2}, Is: identity{Mount: m.id, Type: unix.S_IFDIR}}
}

// stat describes what a descriptor names.
func stat(fd int) (a answer, err error) {
	var st unix.Statx_t
	if err := unix.Statx(fd, "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_BTIME|unix.STATX_MNT_ID, &st); err != nil {
		return a, err
	}
	at := func(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
	a.Attr = meta.Attr{Mode: uint32(st.Mode), Nlink: st.Nlink, Uid: st.Uid, Gid: st.Gid, Size: st.Size, Alloc: st.Blocks * 512,
		Atime: at(st.Atime), Mtime: at(st.Mtime), Ctime: at(st.Ctime), Btime: at(st.Btime)}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR && st.Mode&(unix.S_ISUID|unix.S_ISGID) != 0 && powerless(through(fd)) {
		a.Attr.Mode &^= unix.S_ISUID | unix.S_ISGID
	}
	a.Is = identity{Mount: st.Mnt_id, Dev: unix.Mkdev(st.Dev_major, st.Dev_minor), Ino: st.Ino, Type: uint32(st.Mode) & unix.S_IFMT}
	if a.Is.Type != unix.S_IFDIR {
		a.Is.Born = a.Attr.Btime
	}
	return a, nil
}

// powerless reports whether programs on the file system that has a path give nobody rights:
// it is mounted with nosuid, which the other node's kernel cannot know.
func powerless(path string) bool {
	var st unix.Statfs_t
	err := unix.Statfs(path, &st)
	return err != nil || st.Flags&unix.ST_NOSUID != 0
}

// child describes a name in a directory, which is open.
func (s *Server) child(q *request, dir int, at place, name string) (answer, error) {
	m, root, err := s.mounts.over(path.Join(at.Path, name))
	if err != nil || root && !m.disk {
		return foreign(m), err
	}
	fd, err := unix.Openat(dir, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return answer{}, err
	}
	defer unix.Close(fd)
	return s.describe(q, fd)
}

// through is a path by which a descriptor's file is reached, whatever it can be used for.
func through(fd int) string { return fmt.Sprintf("/proc/self/fd/%d", fd) }

// serve answers one request, or returns when ctx ends: the disk may hang.
func (s *Server) serve(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var q request
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	names := []string{q.Name, q.New}
	switch q.Op {
	case opSymlink: // the other is a target
		names = names[:1]
	case opGetXattr, opSetXattr, opRemoveXattr:
		names = nil
	}
	for _, name := range names {
		if strings.Contains(name, "/") || name == "." || name == ".." {
			return nil, nil, errs.E(errs.Invalid, "", "", "%q is not a valid file name", name)
		}
	}
	g := s.guest(from, q.Guest)
	if q.Seq.Number != 0 || q.As != nil {
		g.views.Store(true)
	}
	if q.Boot != 0 && q.Boot != Boot() {
		return answer{Errno: uint32(unix.EHOSTDOWN), Rebooted: true, Session: g.session}, nil, nil
	}
	if q.Boot != 0 {
		if !s.changing.enter() {
			return answer{Errno: uint32(unix.EHOSTDOWN), Paused: true}, nil, nil
		} else if q.changes() {
			defer s.changing.leave()
		} else {
			s.changing.leave()
		}
		if at := s.unserved(&q); at != "" {
			return answer{Errno: uint32(unix.EIO), Unserved: strings.ToValidUTF8(at, "?"), Session: g.session}, nil, nil
		}
	}
	if n := s.hung.Load(); n >= maxHung && q.Op != opClose {
		return nil, nil, errs.E(errs.Busy, "", "", "%d requests are unanswered: a disk is unresponsive", n)
	}
	if q.Op.content() {
		if n := g.contents.Add(1); n > 2*contents {
			g.contents.Add(-1)
			return nil, nil, errs.E(errs.Busy, "", "", "%d reads and writes are in progress: the disk is slow or unresponsive", n-1)
		}
	}
	type result struct {
		a   answer
		out []byte
	}
	done := make(chan result, 1)
	go func() {
		a, out, err := s.answerOnce(ctx, g, &q, data)
		if q.Op.content() {
			g.contents.Add(-1)
		}
		if err != nil {
			no := unix.EIO
			errors.As(err, &no)
			if no == unix.ENOSYS { // which the other kernel would take for the answer of its whole mount
				no = unix.EOPNOTSUPP
			}
			a = answer{Errno: uint32(no), At: a.At, DirWatch: a.DirWatch}
		}
		a.Session = g.session
		done <- result{a, out}
	}()
	select {
	case r := <-done:
		if q.Seq.Number != 0 && ctx.Err() != nil { // r may not be the outcome
			return nil, nil, errUnfinished
		}
		return r.a, r.out, nil
	case <-ctx.Done():
		s.hung.Add(1)
		go func() {
			<-done
			s.hung.Add(-1)
		}()
		return nil, nil, ctx.Err()
	}
}

// answer carries out one request, with the rights that it names.
func (s *Server) answer(ctx context.Context, g *guest, q *request, data []byte) (a answer, out []byte, err error) {
	if q.Op == opChanges {
		if q.Handle != 0 {
			s.notePresence(ctx, g, q.Handle)
		}
		mounts, err := s.mounts.state()
		return s.watcher.since(ctx, q.Since, mounts, q.Wait), nil, err
	}
	if q.As != nil {
		q.Since, q.GID, q.Kill = s.watcher.moment(), q.As.GID, q.Kill && q.As.UID == 0 // for others the kernel clears set-id bits
	}
	err = as(q.As, func() (err error) {
		a, out, err = s.do(ctx, g, q, data)
		return err
	})
	a.At = q.Since
	return a, out, err
}

// atDoor reports whether a request is about the disk's root, whose attributes stand for who may enter.
func (q *request) atDoor() bool { return q.At.Path == top && q.As == nil }

// do carries out one request.
func (s *Server) do(ctx context.Context, g *guest, q *request, data []byte) (a answer, out []byte, err error) {
	at := func(f func(fd int) error) error { return s.with(g, q.At, f) }
	opened := func(f func(fd int) error) error {
		return s.use(g, q.Handle, func(file *os.File) error { return f(int(file.Fd())) })
	}
	switch q.Op {
	case opStat:
		err = unix.ESTALE
		if q.At.Open != 0 {
			err = s.use(g, q.At.Open, func(f *os.File) (err error) {
				a, err = s.describe(q, int(f.Fd()))
				return err
			})
		}
		if err == unix.ESTALE {
			var fd int
			if fd, a, err = s.find(q.At); fd >= 0 && err == nil {
				a, err = s.describe(q, fd)
				unix.Close(fd)
			}
		}
		if q.atDoor() {
			s.access(&a.Attr)
		}
	case opLookup:
		err = at(func(fd int) (err error) {
			var watch int32
			if q.As != nil {
				watch = s.watcher.add(q.Since.Epoch, fd, unix.S_IFDIR)
			}
			a, err = s.child(q, fd, q.At, q.Name)
			a.DirWatch = watch
			return err
		})
		if errors.Is(err, errForeign) && q.Boot != 0 && path.Join(q.At.Path, q.Name) == sharedMemory {
			a, err = s.lookupSharedMemory(q)
		} else if errors.Is(err, errForeign) {
			err = unix.ENOENT
		}
	case opSetAttr:
		if q.Handle != 0 {
			if err = opened(func(fd int) error { return unix.Ftruncate(fd, int64(q.Set.Size)) }); err != nil {
				break
			}
			q.Set.Mask &^= meta.SetSize | meta.KillPriv
		}
		err = at(func(fd int) (err error) {
			if q.atDoor() {
				err = s.setAccess(q.Set)
			} else {
				err = q.setAttr(fd)
			}
			if err == nil {
				a, err = stat(fd)
			}
			return err
		})
		if q.atDoor() {
			s.access(&a.Attr)
		}
	case opCreate, opMknod, opMkdir, opSymlink:
		err = at(func(fd int) (err error) {
			a, err = s.create(ctx, g, fd, q)
			return err
		})
	case opLink:
		err = s.with(g, q.To, func(old int) error {
			return at(func(fd int) (err error) {
				if err = unix.Linkat(unix.AT_FDCWD, through(old), fd, q.Name, unix.AT_SYMLINK_FOLLOW); err == nil {
					a, err = s.child(q, fd, q.At, q.Name)
				}
				return err
			})
		})
	case opUnlink:
		err = at(func(fd int) error { return unix.Unlinkat(fd, q.Name, 0) })
	case opRmdir:
		err = at(func(fd int) error { return unix.Unlinkat(fd, q.Name, unix.AT_REMOVEDIR) })
	case opRename:
		err = at(func(fd int) error {
			return s.with(g, q.To, func(to int) (err error) {
				if err = unix.Renameat2(fd, q.Name, to, q.New, uint(q.Flags)); err == nil {
					a, err = s.child(q, to, q.To, q.New)
				}
				return err
			})
		})
	case opReadlink:
		err = at(func(fd int) error {
			b := make([]byte, unix.PathMax)
			n, err := unix.Readlinkat(fd, "", b)
			a.Text = []string{string(b[:max(n, 0)])}
			return err
		})
	case opOpen:
		err = at(func(fd int) error {
			if q.At.Is.Type != unix.S_IFREG { // the asking kernel opens others itself
				return unix.EINVAL
			}
			f, err := unix.Open(through(fd), int(q.Flags)&opens|unix.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			if a, err = s.describe(q, f); err != nil {
				return errors.Join(err, unix.Close(f))
			}
			s.release(g, q.Handle) // the answer to the first attempt may have been lost
			if err := s.hold(ctx, g, q.Handle, open(f)); err != nil || !q.Kill {
				return err
			}
			return q.killPriv(through(fd))
		})
	case opRead:
		out = make([]byte, min(q.Size, maxIO))
		n := 0
		err = s.use(g, q.Handle, func(f *os.File) (err error) {
			n, err = f.ReadAt(out, int64(q.Off))
			return err
		})
		if err == io.EOF {
			err = nil
		}
		out = out[:n]
	case opWrite:
		err = opened(func(fd int) error {
			if q.Kill {
				if err := q.killPriv(through(fd)); err != nil {
					return err
				}
			}
			var n int
			var err error
			if len(q.Sums) > 0 {
				n, a.Overwrote, err = s.writeBack(fd, data, q)
			} else {
				n, err = write(fd, data, q)
			}
			a.N = uint64(n)
			return err
		})
	case opSync:
		if q.Handle != 0 {
			err = opened(unix.Fsync)
			break
		}
		err = at(func(fd int) error {
			d, err := unix.Open(through(fd), unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
			if err != nil {
				return err
			}
			return errors.Join(unix.Fsync(d), unix.Close(d))
		})
	case opClose:
		s.release(g, q.Handle)
	case opAllocate:
		err = opened(func(fd int) error {
			if q.Kill {
				if err := q.killPriv(through(fd)); err != nil {
					return err
				}
			}
			return signals.Retry(func() error { return unix.Fallocate(fd, q.Mode, int64(q.Off), int64(q.Size)) })
		})
	case opSeek:
		err = opened(func(fd int) error {
			n, err := unix.Seek(fd, int64(q.Off), int(q.Flags))
			a.N = uint64(n)
			return err
		})
	case opStatFS:
		err = at(func(fd int) (err error) {
			a.Space, err = statFS(fd)
			return err
		})
	case opLock, opTestLock:
		err = opened(func(fd int) (err error) {
			a.Lock, err = lock(fd, q)
			return err
		})
	case opList:
		a, err = s.list(ctx, g, q)
	case opGetXattr, opSetXattr, opListXattr, opRemoveXattr:
		if q.atDoor() { // an access list would stand above who may enter
			return a, nil, unix.EOPNOTSUPP
		}
		err = at(func(fd int) (err error) {
			out, a.Text, err = xattr(through(fd), q, data)
			return err
		})
		if q.Op == opListXattr && errors.Is(err, errForeign) {
			err = nil
		}
	default:
		err = unix.EOPNOTSUPP
	}
	return a, out, err
}
