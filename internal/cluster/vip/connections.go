package vip

import (
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
	"github.com/unum-os/unum/internal/sys/ifaddr"
)

// A client that waits for an answer sends nothing, so it does not notice that the holder has died. The candidates
// therefore follow the holder's connections, and the next holder resets them.

// methodConnections asks for the connections to an address, once they differ from a version or followWait has
// passed: the version, and the address as the data -> connectionList.
const methodConnections = "vip.connections"

const (
	// followWait is how long the holder keeps a candidate's question while no client connects.
	followWait = 2 * time.Second
	// followPause is the least time between two such questions.
	followPause = 10 * time.Millisecond
	// keptClosed is how many closed connections stay listed, because their last packets may not have arrived.
	keptClosed = 128
	// firstReset is the pause after the first attempt to reset old connections. It doubles up to resetEvery, and
	// the attempts continue for resetFor, for clients that were cut off during the takeover.
	firstReset = 100 * time.Millisecond
	resetEvery = 10 * time.Second
	resetFor   = 5 * time.Minute
)

type connectionList struct {
	Version uint64              `cbor:"1,keyasint"`
	List    []ifaddr.Connection `cbor:"2,keyasint,omitempty"` // omitted if the caller has this version
}

// connections is what a node knows of the connections to one address.
type connections struct {
	added notify.Broadcast

	mu      sync.Mutex
	version uint64
	open    map[*ifaddr.Connection]bool // the callers of Track bound them
	closed  []ifaddr.Connection
	others  map[ids.Node]connectionList
}

func newConnections() *connections {
	return &connections{version: rand.Uint64(), open: map[*ifaddr.Connection]bool{}, others: map[ids.Node]connectionList{}}
}

func (m *Manager) connectionsTo(addr netip.Addr) *connections {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.conns[addr]
}

// Track has the next holder reset an accepted connection, if that is to a floating address. The caller calls
// closed when it has closed the connection.
func (m *Manager) Track(conn *net.TCPConn) (closed func()) {
	local, client := conn.LocalAddr().(*net.TCPAddr).AddrPort(), conn.RemoteAddr().(*net.TCPAddr).AddrPort()
	addr := local.Addr().Unmap()
	cs := m.connectionsTo(addr)
	if cs == nil {
		return func() {}
	}
	c := &ifaddr.Connection{Port: local.Port(), Client: client.Addr().As4(), ClientPort: client.Port()}
	cs.add(c)
	return func() { cs.remove(c, m.holds(addr)) }
}

func (cs *connections) add(c *ifaddr.Connection) {
	defer cs.added.Notify()
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.open[c] = true
	cs.version++
}

// remove notes that c is closed. Without the address, the node cannot have told the client.
func (cs *connections) remove(c *ifaddr.Connection, held bool) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	delete(cs.open, c)
	if cs.closed = append(cs.closed, *c); held {
		cs.closed = cs.closed[max(0, len(cs.closed)-keptClosed):]
	}
}

// own lists this node's connections, unless the caller knows them.
func (cs *connections) own(known uint64) connectionList {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	l := connectionList{Version: cs.version}
	if known != cs.version {
		l.List = slices.Clone(cs.closed)
		for c := range cs.open {
			l.List = append(l.List, *c)
		}
	}
	return l
}

// inherited returns the connections of earlier tenures, including this node's.
func (cs *connections) inherited() []ifaddr.Connection {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	all := slices.Clone(cs.closed)
	for _, l := range cs.others {
		all = append(all, l.List...)
	}
	return all
}

func (m *Manager) serveConnections(ctx context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var known uint64
	if err := wire.Unmarshal(req, &known); err != nil {
		return nil, nil, err
	}
	addr, _ := netip.AddrFromSlice(data)
	cs := m.connectionsTo(addr)
	if cs == nil || !m.holds(addr) { // a restarted daemon must not replace its predecessor's list
		clock.Sleep(ctx, claim.Period)
		return connectionList{Version: known}, nil, nil
	}
	added := cs.added.Wait()
	if l := cs.own(known); l.Version != known {
		return l, nil, nil
	}
	select {
	case <-added:
	case <-time.After(followWait):
	case <-ctx.Done():
	}
	return cs.own(known), nil, nil
}

// followConnections keeps the holder's list until ctx ends.
func (m *Manager) followConnections(ctx context.Context, addr netip.Addr) {
	cs := m.connectionsTo(addr)
	for clock.Sleep(ctx, followPause) {
		if holder, held := Holder(m.cfg.State.View(), addr); !held || holder == m.cfg.Self || m.fetchConnections(ctx, cs, holder, addr) != nil {
			clock.Sleep(ctx, claim.Period)
		}
	}
}

func (m *Manager) fetchConnections(ctx context.Context, cs *connections, holder ids.Node, addr netip.Addr) error {
	ctx, cancel := context.WithTimeout(ctx, followWait+claim.Silence)
	defer cancel()
	cs.mu.Lock()
	known := cs.others[holder].Version
	cs.mu.Unlock()
	var l connectionList
	_, err := m.cfg.RPC.Call(ctx, holder, methodConnections, known, addr.AsSlice(), &l)
	if err == nil && l.Version != known {
		cs.mu.Lock()
		cs.others[holder] = l
		cs.mu.Unlock()
	}
	return err
}

// reset ends the connections of earlier tenures.
func (m *Manager) reset(ctx context.Context, addr netip.Addr, old []ifaddr.Connection) {
	ctx, cancel := context.WithTimeout(ctx, resetFor)
	defer cancel()
	for pauses := backoff.New(firstReset, resetEvery); len(old) > 0 && ctx.Err() == nil; pauses.Wait(ctx) {
		if err := ifaddr.Tickle(addr, old); err != nil {
			m.cfg.Log.Debug("cannot reset the connections to a floating address", "addr", addr, "err", err)
			rand.Shuffle(len(old), func(i, j int) { old[i], old[j] = old[j], old[i] }) // absent clients must not always come first
		}
	}
}
