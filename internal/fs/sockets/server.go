package sockets

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/peercred"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	methodProbe       = "socket.probe"
	frameRequest byte = 0x01
	// maxRequest bounds a request in bytes. It has room for the kernel's 65,536 groups.
	maxRequest = 512 << 10
	// requestLimit bounds the arrival of a tunnel's request, and the mapping of its IDs.
	requestLimit = 10 * time.Second
)

// request is a probe, or the first frame of a tunnel.
type request struct {
	Inode ids.Inode `cbor:"1,keyasint"`
	Path  []byte    `cbor:"2,keyasint,omitempty"` // as in origin
	User  idmap.IDs `cbor:"3,keyasint"`           // cluster IDs of the caller; in a probe, of the file's owner
	Seen  uint64    `cbor:"4,keyasint,omitempty"` // the version of the table that gave them
	Job   ids.Job   `cbor:"5,keyasint,omitempty"` // as in origin
}

// An answer is the byte that a request gets. All but accepted are also errors.
type answer byte

const (
	accepted answer = iota + 1
	tryAgain
	noServer
	denied
	wrongType
	overLimit
)

func (a answer) Error() string {
	switch a {
	case tryAgain:
		return "the server or its node is not accepting connections"
	case noServer:
		return "no server listens on the socket"
	case denied:
		return "the user may not connect to the socket, or the forwarded socket is another user's"
	case wrongType:
		return "only stream sockets work across nodes"
	case overLimit:
		return "the server's node has too many connections with other nodes"
	}
	return fmt.Sprintf("answer %d", byte(a))
}

// answerFor classifies the result of a connection. An unknown error is no evidence that the server is dead.
func answerFor(err error) answer {
	if a, ok := err.(answer); ok {
		return a
	}
	switch en, _ := errors.AsType[unix.Errno](err); {
	case err == nil || en == unix.EISCONN:
		return accepted
	case en == unix.ECONNREFUSED || en == unix.ENOENT || en == unix.ESTALE || en == unix.ENOTDIR || en == unix.ELOOP:
		return noServer
	case en == unix.EACCES || en == unix.EPERM:
		return denied
	case en == unix.EPROTOTYPE:
		return wrongType
	}
	return tryAgain
}

// localUser returns the request's user in this node's IDs.
func (s *Service) localUser(ctx context.Context, r *request) (idmap.IDs, error) {
	m, err := s.cfg.Accounts.Sure(ctx, func(m idmap.Map) idmap.IDs { return m.ToLocal.IDs(r.User) })
	if err == nil && m.Version < r.Seen && !r.User.Root() { // the IDs may mean someone else in an older table
		err = errs.E(errs.Unavailable, "", "", "this node's table of users is out of date")
	}
	return m.ToLocal.IDs(r.User), err
}

// connect connects fd to the request's server as a user, whose permissions the kernel checks.
func (s *Service) connect(fd int, r *request, user idmap.IDs) error {
	if !s.enterMount() {
		return tryAgain
	}
	defer s.leaveMount()
	file, err := -1, error(tryAgain)
	if len(r.Path) > 0 {
		file, err = openForwarded(string(r.Path), user)
	} else if k := s.kernel.Load(); k != nil {
		select {
		case <-(*k).Ready():
			file, err = (*k).OpenPath(r.Inode)
		default:
		}
	}
	if err != nil {
		return err
	}
	defer unix.Close(file)
	return fsuser.Effectively(user, func() error {
		return unix.Connect(fd, &unix.SockaddrUnix{Name: fmt.Sprintf("/proc/self/fd/%d", file)})
	})
}

// openForwarded opens a path as a user, who must own the file unless they are root. It follows no link in /proc,
// which would lead to the daemon's own files.
func openForwarded(path string, user idmap.IDs) (file int, err error) {
	err = fsuser.As(user, func() (err error) {
		file, err = unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_MAGICLINKS})
		if err != nil {
			return err
		}
		var st unix.Stat_t
		if unix.Fstat(file, &st) != nil || user.UID != 0 && st.Uid != user.UID {
			unix.Close(file)
			return denied
		}
		return nil
	})
	return file, err
}

// probe finds out whether a server listens, without its noticing: it connects a socket that is connected already,
// which the kernel refuses with EISCONN only after all other checks.
func (s *Service) probe(r *request, user idmap.IDs) error {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	return s.connect(pair[0], r, user)
}

func (s *Service) handleProbe(ctx context.Context, _ ids.Node, body, _ []byte) (any, []byte, error) {
	var r request
	if err := wire.Unmarshal(body, &r); err != nil {
		return nil, nil, err
	}
	// A probe holds a thread while its file system hangs.
	leave, err := s.admit(s.cfg.Accounts.Map().ToLocal.Of(idmap.User, r.User.UID))
	if err != nil {
		return nil, nil, err
	}
	defer leave()
	var user idmap.IDs // root, because the file's mode may exclude its owner
	if len(r.Path) > 0 {
		if state, err := s.cfg.JobState(r.Job); err == nil && state.Finished() {
			return noServer, nil, nil
		}
		if user, err = s.localUser(ctx, &r); err != nil {
			return nil, nil, err
		}
	}
	return answerFor(s.probe(&r, user)), nil, nil
}

// serve connects a tunnel to a server on this node.
func (s *Service) serve(ctx context.Context, from ids.Node, tunnel net.Conn) {
	defer tunnel.Close()
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	var r request
	tunnel.SetReadDeadline(time.Now().Add(requestLimit))
	if f, err := wire.ReadFrame(tunnel, maxRequest); err != nil || f.Type != frameRequest || wire.Unmarshal(f.Header, &r) != nil {
		return
	}
	tunnel.SetReadDeadline(time.Time{})
	reply := func(a answer) { tunnel.Write([]byte{byte(a)}) } // relay notices a broken tunnel
	user, err := s.localUser(ctx, &r)
	if err != nil || s.ctx.Err() != nil {
		reply(tryAgain)
		return
	}
	leave, err := s.admit(user.UID)
	if err != nil {
		reply(overLimit)
		return
	}
	defer leave()
	lasts := s.ctx
	if len(r.Path) > 0 {
		if err := s.awaitJob(ctx, r.Job); err != nil {
			reply(answerFor(err))
			return
		}
		var end func()
		lasts, end = s.untilEnd(r.Job)
		defer end()
	}
	server, err := s.dialServer(&r, user)
	if reply(answerFor(err)); err == nil {
		s.explain(relay(lasts, server, tunnel, user), r.Inode, from, user.UID)
	}
}

func (s *Service) dialServer(r *request, user idmap.IDs) (*net.UnixConn, error) {
	f, err := newSocket()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if err := s.connect(int(f.Fd()), r, user); err != nil {
		return nil, err
	}
	c, err := net.FileConn(f)
	if err != nil {
		return nil, err
	}
	server := c.(*net.UnixConn)
	// A server sees the daemon's PID, and system services such as D-Bus judge callers by it. So users can forward only
	// to their own servers.
	if _, owner, err := peercred.Of(server); len(r.Path) > 0 && user.UID != 0 && (err != nil || owner.UID != user.UID) {
		server.Close()
		return nil, denied
	}
	return server, nil
}

// newSocket returns a non-blocking stream socket whose peer cannot pass descriptors to it.
func newSocket() (*os.File, error) {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	_ = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS, 0) // before Linux 6.16, relay detects them
	return os.NewFile(uintptr(fd), "socket"), nil
}
