package sockets

import (
	"context"
	"errors"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/fsuser"
	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// maxUserBridges bounds the bridges that one user's lookups have opened. A further one replaces the least recently used.
	maxUserBridges = 256
	// maxBridges bounds those of all users in the same way.
	maxBridges = 2048
	// bridgeIdle is how long a bridge outlasts its last lookup or connection. It keeps the mount busy.
	bridgeIdle = time.Minute
	// bindLimit bounds a lookup's wait for its bridge. The bind may need a lock that the lookup's caller holds.
	bindLimit = 5 * time.Second
	// acceptPause follows a failed accept, which mostly means that descriptors have run out.
	acceptPause = 100 * time.Millisecond
)

// A bridge accepts this node's connections to another node's socket.
type bridge struct {
	ino    ids.Inode
	origin origin
	owner  idmap.IDs // of the file, in local IDs
	opener uint32    // the local UID whose limit it counts against
	close  context.CancelFunc
	ready  chan struct{} // closed when it listens, or err is set
	err    error

	// Guarded by Service.mu.
	listener *net.UnixListener
	used     clock.Instant // the latest lookup
}

// prepare makes a connect(2) to the socket file succeed if its server may be alive, and be refused otherwise.
func (s *Service) prepare(ctx context.Context, a *meta.Attr, uid uint32) error {
	o, err := s.originOf(ctx, a)
	if err != nil || s.local(o) {
		return unlessAbsent(err)
	}
	b, asked := &bridge{ino: a.Ino, origin: o, owner: idmap.IDs{UID: a.Uid, GID: a.Gid}, opener: uid}, clock.Now()
	if s.stale(ctx, b) {
		s.closeUnused(a.Ino, asked) // a later probe may have found the server
		return nil
	}
	b = s.open(b)
	select {
	case <-b.ready:
		if s.ctx.Err() == nil {
			return unlessAbsent(b.err)
		}
	case <-time.After(bindLimit):
	case <-ctx.Done():
		return ctx.Err()
	}
	return unix.EAGAIN // without a listener, connect would report a live server as dead
}

// unlessAbsent drops an error that says that the file is gone or has no origin.
func unlessAbsent(err error) error {
	if errs.Has(err, errs.NoData) || errs.Errno(err) == unix.ENOENT || errs.Errno(err) == unix.ESTALE {
		return nil
	}
	return err
}

// open returns the file's bridge, which is b unless it has one.
func (s *Service) open(b *bridge) *bridge {
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.bridges[b.ino]; old != nil && (old.owner.UID != b.owner.UID || old.owner.GID != b.owner.GID || old.origin.Node != b.origin.Node) {
		s.closeLocked(old)
	}
	if s.bridges[b.ino] == nil {
		if old := evictee(s.bridges, b.opener); old != nil {
			s.closeLocked(old)
		}
		var ctx context.Context
		ctx, b.close = context.WithCancel(s.ctx)
		b.ready, s.bridges[b.ino] = make(chan struct{}), b
		go s.accept(ctx, b)
	}
	b = s.bridges[b.ino]
	b.used = clock.Now()
	return b
}

// evictee returns the bridge that must close before a user opens another, or nil.
func evictee(bridges map[ids.Inode]*bridge, uid uint32) *bridge {
	var oldest, usersOldest *bridge
	users := 0
	for _, b := range bridges {
		if oldest == nil || b.used < oldest.used {
			oldest = b
		}
		if b.opener == uid {
			if users++; usersOldest == nil || b.used < usersOldest.used {
				usersOldest = b
			}
		}
	}
	switch {
	case users >= maxUserBridges:
		return usersOldest
	case len(bridges) >= maxBridges:
		return oldest
	}
	return nil
}

func (s *Service) closeLocked(b *bridge) {
	if b.close(); s.bridges[b.ino] == b {
		delete(s.bridges, b.ino)
	}
	if b.listener != nil { // at once, so that the next connect is refused
		b.listener.Close()
	}
}

// closeUnused closes a file's bridge unless it has been used since an instant.
func (s *Service) closeUnused(ino ids.Inode, since clock.Instant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if b := s.bridges[ino]; b != nil && b.used < since {
		s.closeLocked(b)
	}
}

// accept runs a bridge until it is closed.
func (s *Service) accept(ctx context.Context, b *bridge) {
	l, err := s.listen(ctx, b)
	s.mu.Lock()
	if b.listener, b.err = l, err; err != nil {
		s.closeLocked(b)
	}
	s.mu.Unlock()
	if close(b.ready); err != nil {
		return
	}
	context.AfterFunc(ctx, func() { l.Close() })
	for ctx.Err() == nil {
		since := clock.Now()
		l.SetDeadline(time.Now().Add(bridgeIdle))
		switch c, err := l.AcceptUnix(); {
		case err == nil:
			go s.carry(b, c)
		case errors.Is(err, os.ErrDeadlineExceeded):
			s.closeUnused(b.ino, since)
		default:
			clock.Sleep(ctx, acceptPause)
		}
	}
}

func (s *Service) listen(ctx context.Context, b *bridge) (*net.UnixListener, error) {
	for !s.enterMount() {
		if !clock.Sleep(ctx, pausePoll) {
			return nil, unix.EAGAIN
		}
	}
	defer s.leaveMount()
	f, err := newSocket()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	fd := int(f.Fd())
	if err := (*s.kernel.Load()).Bind(fd, b.ino); err != nil {
		return nil, err
	}
	// Callers must not take another user's server for root's.
	if err := fsuser.Effectively(b.owner, func() error { return unix.Listen(fd, unix.SOMAXCONN) }); err != nil {
		return nil, err
	}
	l, err := net.FileListener(f)
	if err != nil {
		return nil, err
	}
	return l.(*net.UnixListener), nil
}
