package proxy

import (
	"net/netip"
	"sync"

	"golang.org/x/sys/unix"
)

const (
	// maxConnections bounds the connections of a node, and with them the proxy's memory.
	maxConnections = 16384
	// filesPerConnection is how many of the daemon's allowed descriptors make room for one connection, which uses two.
	filesPerConnection = 5
)

// limits counts connections. One client address gets at most half of the room that the others leave, and one service
// three quarters, so that a flood does not shut everyone out.
type limits struct {
	mu        sync.Mutex
	max, used int
	byService map[string]int
	byClient  map[netip.Addr]int
}

func newLimits() *limits {
	l := &limits{max: maxConnections, byService: map[string]int{}, byClient: map[netip.Addr]int{}}
	var files unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &files) == nil {
		l.max = int(min(maxConnections, files.Cur/filesPerConnection))
	}
	return l
}

// enter admits a connection. The client is zero for one from another node, which has applied that limit.
func (l *limits) enter(service string, client netip.Addr) bool { return l.admit(service, client, 3) }

// enterBehindWeb admits a connection for a host name. The clients of all hosts count as one service, so a busy site must
// reach its limit before they do.
func (l *limits) enterBehindWeb(service string, client netip.Addr) bool {
	return l.admit(service, client, 1)
}

// admit lets the service have up to ratio times as many connections as are free.
func (l *limits) admit(service string, client netip.Addr, ratio int) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	free := l.max - l.used
	if l.byService[service] >= ratio*free || client.IsValid() && l.byClient[client] >= free {
		return false
	}
	l.countLocked(service, client)
	return true
}

// count enters a connection that the previous daemon has admitted.
func (l *limits) count(service string, client netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.countLocked(service, client)
}

func (l *limits) countLocked(service string, client netip.Addr) {
	l.used++
	l.byService[service]++
	l.byClient[client]++
}

func (l *limits) leave(service string, client netip.Addr) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used--
	decrement(l.byService, service)
	decrement(l.byClient, client)
}

func (l *limits) inUse() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.used
}

func decrement[K comparable](counts map[K]int, key K) {
	if counts[key]--; counts[key] == 0 {
		delete(counts, key)
	}
}
