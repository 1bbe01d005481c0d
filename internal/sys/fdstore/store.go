// Package fdstore passes open sockets from a daemon to its successor, so that a planned restart closes none of them.
//
// The old daemon gives the sockets to a keeper process and exits. The keeper only holds them: the kernel goes on
// queueing connections and data. The next daemon takes them from the keeper, which then exits.
//
// Invariant: an item reaches at most one daemon, so two daemons never continue the same connection.
//
// If no successor takes the items, the keeper exits and the kernel closes the sockets, as after a crash.
package fdstore

import (
	"context"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
)

// An Item is a group of sockets, with what the next daemon must know to use them.
type Item struct {
	Data  []byte
	Files []*os.File
}

// Close closes the item's sockets.
func (it Item) Close() {
	for _, f := range it.Files {
		f.Close()
	}
}

// Store has the items that this daemon has inherited, and those that it will pass on. The zero value is empty. A nil
// Store inherits nothing, and keeps no listeners.
type Store struct {
	mu        sync.Mutex
	inherited map[string][]Item
	outgoing  []keyedItem
	listeners map[string]syscall.Conn // some may be closed
	pruneAt   int                     // the size of listeners at which the closed ones are forgotten
}

type keyedItem struct {
	key string
	Item
}

// Add puts copies of sockets aside for the next daemon. The caller must no longer read or write them.
func (s *Store) Add(key string, data []byte, sockets ...syscall.Conn) error {
	it := Item{Data: data}
	for _, c := range sockets {
		f, err := duplicate(c)
		if err != nil {
			it.Close()
			return err
		}
		it.Files = append(it.Files, f)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outgoing = append(s.outgoing, keyedItem{key, it})
	return nil
}

func duplicate(c syscall.Conn) (f *os.File, err error) {
	raw, err := c.SyscallConn()
	if err != nil {
		return nil, err
	}
	var fd int
	if closed := raw.Control(func(own uintptr) { fd, err = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 0) }); closed != nil {
		return nil, closed
	} else if err != nil {
		return nil, os.NewSyscallError("dup", err)
	}
	return os.NewFile(uintptr(fd), "socket"), nil
}

// Claim returns the inherited items of a key, once. The caller closes them.
func (s *Store) Claim(key string) []Item {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer delete(s.inherited, key)
	return s.inherited[key]
}

// Listen returns the predecessor's listener of that key, or else the result of open. The listener passes to the next
// daemon unless it is closed before. The key must name its address and its network namespace.
func (s *Store) Listen(key string, open func() (net.Listener, error)) (net.Listener, error) {
	return inheritOrOpen(s, "listener "+key, net.FileListener, open)
}

// ListenPacket is Listen for a datagram socket.
func (s *Store) ListenPacket(key string, open func() (net.PacketConn, error)) (net.PacketConn, error) {
	return inheritOrOpen(s, "datagrams "+key, net.FilePacketConn, open)
}

func inheritOrOpen[T io.Closer](s *Store, key string, fromFile func(*os.File) (T, error), open func() (T, error)) (l T, err error) {
	if s == nil {
		return open()
	}
	inherited := false
	for _, it := range s.Claim(key) {
		if !inherited && len(it.Files) == 1 {
			l, err = fromFile(it.Files[0])
			inherited = err == nil
		}
		it.Close()
	}
	if !inherited {
		if l, err = open(); err != nil {
			return l, err
		}
	}
	s.register(key, any(l).(syscall.Conn))
	return l, nil
}

func (s *Store) register(key string, l syscall.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.listeners == nil {
		s.listeners = map[string]syscall.Conn{}
	}
	if s.listeners[key] = l; len(s.listeners) < s.pruneAt {
		return
	}
	for key, l := range s.listeners {
		if raw, err := l.SyscallConn(); err != nil || raw.Control(func(uintptr) {}) != nil {
			delete(s.listeners, key)
		}
	}
	s.pruneAt = 2 * len(s.listeners)
}

// collectOutgoing returns everything for the next daemon, and leaves the store empty. What nobody has claimed yet is
// included, because this daemon may have run for only a moment.
func (s *Store) collectOutgoing() []keyedItem {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.Clone(s.outgoing)
	for key, l := range s.listeners {
		if f, err := duplicate(l); err == nil { // otherwise the listener is closed
			all = append(all, keyedItem{key, Item{Files: []*os.File{f}}})
		}
	}
	for key, items := range s.inherited {
		for _, it := range items {
			all = append(all, keyedItem{key, it})
		}
	}
	s.outgoing, s.listeners, s.inherited = nil, nil, nil
	return all
}

// claimLimit is how long inherited items wait for the part of the daemon that uses them. Until then the clients of a
// listener that is no longer wanted wait instead of being refused.
const claimLimit = 30 * time.Second

// Run closes the inherited items that nobody claims in time, and returns when ctx ends.
func (s *Store) Run(ctx context.Context) error {
	clock.Sleep(ctx, claimLimit)
	s.mu.Lock()
	for _, items := range s.inherited {
		for _, it := range items {
			it.Close()
		}
	}
	s.inherited = nil
	s.mu.Unlock()
	<-ctx.Done()
	return nil
}
