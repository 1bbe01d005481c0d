package vip

import (
	"context"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/restarts"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/cluster/vip/claim"
)

// Config holds the dependencies of a Manager.
type Config struct {
	Self     ids.Node
	State    *stateclient.Client // with a replica
	RPC      *rpc.Endpoint
	Restarts *restarts.Board
	Log      *slog.Logger
}

// A Manager competes for floating addresses on behalf of one storage node.
type Manager struct {
	cfg   Config
	grant atomic.Pointer[restarts.Grant] // of the last Extend

	mu    sync.Mutex
	until map[netip.Addr]clock.Instant // for each call of Hold, when its tenure ends
	conns map[netip.Addr]*connections  // has the same keys
}

// methodHeld asks whether a node has an address: the address as the data -> bool.
const methodHeld = "vip.held"

const (
	// firstPause is how long a node that could not use an address leaves it to others; it doubles up to longestPause.
	firstPause   = time.Second
	longestPause = 30 * time.Second
)

// New creates a node's Manager and registers its handler.
func New(cfg Config) *Manager {
	m := &Manager{cfg: cfg, until: map[netip.Addr]clock.Instant{}, conns: map[netip.Addr]*connections{}}
	cfg.RPC.Handle(methodHeld, m.serveHeld)
	cfg.RPC.Handle(methodConnections, m.serveConnections)
	return m
}

// Hold competes for addr until ctx ends, as long as this node has an interface in the address's subnet. It then
// hands the address over, for which the cluster state must still be reachable. It fails only if addr is invalid or
// another call of Hold has it.
//
// Whenever this node gets the address, Hold calls serve. The address is then on an interface, and serve's context
// ends before another node can get it. Its cause is class Stale if the address was lost and not handed over: serve
// must then stop at once. If serve returns earlier, the address goes to another node.
func (m *Manager) Hold(ctx context.Context, addr netip.Addr, serve func(ctx context.Context)) error {
	if err := Validate(addr); err != nil {
		return err
	}
	if !m.enter(addr) {
		return errs.E(errs.Busy, "hold address", addr.String(), "this node already competes for it")
	}
	defer m.leave(addr)
	var follower sync.WaitGroup
	defer follower.Wait()
	follower.Go(func() { m.followConnections(ctx, addr) })
	log := m.cfg.Log.With("addr", addr)
	pause := backoff.New(firstPause, longestPause)
	for ctx.Err() == nil {
		ifi, err := carrier(addr)
		if err != nil {
			log.Debug("not competing for a floating address", "err", err)
			clock.Sleep(ctx, carrierEvery)
			continue
		}
		c := &contest{Manager: m, log: log, addr: addr, ifi: ifi, serve: serve, rules: claim.New(m.cfg.Self)}
		began := time.Now()
		if err := c.run(ctx); err != nil {
			log.Warn("cannot hold a floating address", "err", err)
			if time.Since(began) > longestPause {
				pause.Reset()
			}
			pause.Wait(ctx)
		}
	}
	return nil
}

// extendPoll is how often Extend looks whether the contests have renewed their addresses.
const extendPoll = 10 * time.Millisecond

// Extend makes the addresses that this node holds stay on their interfaces until the end of a grant, so that they outlast
// the daemon. It returns when the kernel has those lifetimes, or ctx ends.
func (m *Manager) Extend(ctx context.Context, grant restarts.Grant) {
	m.grant.Store(&grant)
	// The kernel's lifetimes are whole seconds.
	for m.holdsAnyBefore(grant.Until.Add(-time.Second-earlyExpiry)) && clock.Sleep(ctx, extendPoll) {
	}
}

// holdsAnyBefore reports whether this node has an address whose tenure ends before the given time.
func (m *Manager) holdsAnyBefore(end clock.Instant) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, until := range m.until {
		if clock.Now() < until && until < end {
			return true
		}
	}
	return false
}

func (m *Manager) enter(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, busy := m.until[addr]; busy {
		return false
	}
	m.until[addr], m.conns[addr] = 0, newConnections()
	return true
}

func (m *Manager) leave(addr netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.until, addr)
	delete(m.conns, addr)
}

func (m *Manager) publish(addr netip.Addr, until clock.Instant) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.until[addr] = until
}

func (m *Manager) serveHeld(_ context.Context, _ ids.Node, _, data []byte) (any, []byte, error) {
	addr, _ := netip.AddrFromSlice(data)
	return m.holds(addr), nil, nil
}

func (m *Manager) holds(addr netip.Addr) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return clock.Now().Before(m.until[addr])
}

// Probe reports whether a node says in time that it has addr.
func (m *Manager) Probe(ctx context.Context, holder ids.Node, addr netip.Addr) (held bool) {
	ctx, cancel := context.WithTimeout(ctx, claim.Silence)
	defer cancel()
	_, err := m.cfg.RPC.Call(ctx, holder, methodHeld, nil, addr.AsSlice(), &held)
	return err == nil && held
}
