package console

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
)

const (
	// maxConnections bounds the anonymous connections, and separately those of users. A new one displaces the oldest.
	maxConnections = 1024
	// maxOwnerConnections likewise bounds those of one user or one anonymous address. A browser uses six.
	maxOwnerConnections = 128
)

// owner is whom a connection counts against: its peer's address, until it carries a request of a user's session.
type owner struct {
	addr netip.Addr
	uid  uint32
}

func (o owner) anonymous() bool { return o.addr.IsValid() }

type connection struct {
	net.Conn
	owner owner
}

// connections bounds the open connections. It closes old ones instead of refusing new ones, because a new one cannot
// yet show that it is a user's.
type connections struct {
	mu   sync.Mutex
	open []connection // the least recently assigned first
}

// track is an http.Server's ConnState.
func (cs *connections) track(c net.Conn, state http.ConnState) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	switch state {
	case http.StateNew:
		cs.addLocked(c, owner{addr: c.RemoteAddr().(*net.TCPAddr).AddrPort().Addr()})
	case http.StateClosed, http.StateHijacked: // WebSockets have their own bounds
		cs.removeLocked(c)
	}
}

// assign counts a connection against a user, so that no anonymous one can displace it.
func (cs *connections) assign(c net.Conn, uid uint32) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.removeLocked(c) {
		cs.addLocked(c, owner{uid: uid})
	}
}

func (cs *connections) removeLocked(c net.Conn) (found bool) {
	before := len(cs.open)
	cs.open = slices.DeleteFunc(cs.open, func(e connection) bool { return e.Conn == c })
	return len(cs.open) < before
}

func (cs *connections) addLocked(c net.Conn, o owner) {
	cs.open = append(cs.open, connection{c, o})
	cs.trimLocked(maxOwnerConnections, func(e connection) bool { return e.owner == o })
	cs.trimLocked(maxConnections, func(e connection) bool { return e.owner.anonymous() == o.anonymous() })
}

// trimLocked closes the oldest connection of a group that exceeds its limit.
func (cs *connections) trimLocked(limit int, inGroup func(connection) bool) {
	count := 0
	for _, e := range cs.open {
		if inGroup(e) {
			count++
		}
	}
	if count <= limit {
		return
	}
	oldest := cs.open[slices.IndexFunc(cs.open, inGroup)].Conn
	cs.removeLocked(oldest)
	if secure, ok := oldest.(*tls.Conn); ok {
		oldest = secure.NetConn() // closing the TLS layer can wait for the peer
	}
	oldest.Close()
}
