package proxy

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/vip"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// Connections wait through an outage for the patience. They end earlier if the cluster state shows that their
// replica or their floating address was taken over.

// checkOutages notes a lost quorum, and resets the sessions that wait in vain.
func (p *Proxy) checkOutages() {
	if !p.cfg.Majority() {
		p.noQuorum.Store(new(time.Now()))
	}
	p.disconnectLostPeers()
	p.endSessions((*session).stranded, abort)
	for _, pt := range p.privatePorts() {
		for key := range pt.streams.Range {
			if s := key.(*stream); p.givenUp(s.leg.target) {
				go s.abort() // it may wait for a Close
			}
		}
	}
}

// mayWait reports whether a new connection may still wait for a replica. None can start without a quorum.
func (p *Proxy) mayWait(began time.Time) bool {
	waited := time.Since(began)
	return waited < p.wait || within(p.wait, p.noQuorum.Load()) && waited < p.cfg.Patience()
}

// abandoned reports whether a session without a replica was reset, or its client has closed the connection.
func (s *session) abandoned() bool {
	s.mu.Lock()
	gone := s.ending == abort
	s.mu.Unlock()
	err := s.client.raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}, 0)
		gone = gone || n > 0
	})
	return gone || err != nil
}

// stranded reports whether the session's replica was given up on an unreachable node. A reachable node ends the
// connection itself, after the replica's last bytes.
func (s *session) stranded() bool {
	s.mu.Lock()
	p, t, detached := s.port.proxy, s.leg.target, s.detached
	s.mu.Unlock()
	return t != nil && !detached && p.givenUp(t)
}

func (p *Proxy) givenUp(t *target) bool {
	if !t.gone.Load() {
		return false
	}
	r := p.cfg.Services.Table().ByJob[t.Job]
	return (r == nil || r.Instance != t.Instance) && p.unreachable(t.Node)
}

func (p *Proxy) unreachable(n ids.Node) bool {
	_, failing := p.cfg.RPC.Failing(n)
	return n != p.self && (failing || p.cfg.Down(n))
}

// unlessRegained calls giveUp when another node has an address that lapsed here, or after the patience. The kernel
// keeps the connections to a missing address, and they continue when it returns.
func (p *Proxy) unlessRegained(addr netip.Addr, giveUp func()) (regained func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for lost := time.Now(); ctx.Err() == nil; clock.Sleep(ctx, retryEvery) {
			if time.Since(lost) >= p.cfg.Patience() || p.takenOver(ctx, addr) {
				giveUp()
				return
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

// takenOver also asks the other nodes, because a stalled disk keeps this node's cluster state behind.
func (p *Proxy) takenOver(ctx context.Context, addr netip.Addr) bool {
	for n, held := range askNodes(ctx, p, func(ctx context.Context, n ids.Node) bool { return p.cfg.Floating.Probe(ctx, n, addr) }) {
		if held && n != p.self {
			return true
		}
	}
	holder, _ := vip.Holder(p.cfg.View(), addr)
	return holder != p.self
}

// origin says through which node a client reaches a service's local replica.
type origin struct {
	node    ids.Node
	service string
}

// peerOrigin is origin for a client in the service's application.
type peerOrigin struct {
	node    ids.Node
	service string
	client  netip.Addr
}

// disconnectLostPeers resets the connections of peers that were given up on an unreachable node. They may hold locks
// in a database, for which their replacements wait.
func (p *Proxy) disconnectLostPeers() {
	for c, value := range p.inbound.Range {
		table := p.cfg.Services.Table()
		from, ok := value.(peerOrigin)
		if s := table.ByName[from.service]; ok && s != nil && p.unreachable(from.node) {
			client := table.PeerAt(s.Member, from.client)
			if client == nil || !slices.ContainsFunc(client.Replicas, func(r endpoints.Replica) bool { return r.Node == from.node }) {
				c.(end).Close()
			}
		}
	}
}

// checkTakeovers disconnects the local replicas from an unreachable node that has lost their service's address.
// Its clients are reconnecting, and their old connections may hold locks in a database.
func (f *floating) checkTakeovers() {
	p, before := f.proxy, f.holders
	f.holders = map[netip.Addr]ids.Node{}
	for _, s := range p.cfg.Services.Table().Services {
		if !s.Address.IsValid() {
			continue
		}
		f.holders[s.Address], _ = vip.Holder(p.cfg.View(), s.Address)
		if old := before[s.Address]; old != 0 && old != f.holders[s.Address] {
			f.deposed[origin{old, s.Name}] = time.Now()
		}
		delete(f.deposed, origin{f.holders[s.Address], s.Name})
	}
	for old, at := range f.deposed {
		if !within(unreachableWithin, &at) {
			delete(f.deposed, old)
		} else if p.unreachable(old.node) {
			for c, from := range p.inbound.Range {
				if from == old {
					c.(end).Close()
				}
			}
		}
	}
}

// unreachableWithin is how long after the loss of its address a failed node may still seem reachable.
const unreachableWithin = 10 * time.Second
