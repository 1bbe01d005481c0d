// Package clones keeps clones and old copies of nodes out of the cluster, and spreads the news of two histories.
//
// A Guard applies the rules of package lineage to the greetings of package rpc, and stores the node's lineage.Record.
// It announces a mark only after saving it. What it learns of peers is saved a moment later, so that no connection waits
// for the disk. A node that cannot save its start does not run. If a later save fails, the node keeps running, and announces
// no new mark.
//
// Guard.mu is a leaf.
package clones

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/cluster/lineage"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/datadir"
)

const (
	// stepEvery is how often a node that writes to its Raft logs takes a step, and saves its peers' marks. A copy that is
	// younger than two such periods may look like the original.
	stepEvery = 2 * time.Second
	// copySeenFor is how long a copy is reported after its last attempt to connect.
	copySeenFor = 30 * time.Second
)

// Config holds the dependencies of a Guard.
type Config struct {
	Log       *slog.Logger
	Dir       datadir.Dir
	File      *datadir.NodeFile
	Connected func(ids.Node) bool // see rpc.Endpoint.Connected
	Catalog   *catalog.Catalog
	MakeRoom  func() // see datadir.Ballast.Release
	// Restored makes the node forget its peers' marks, so that it accepts their old copies.
	Restored bool
}

// Replicas is what a Guard reads of the node's Raft replicas.
type Replicas interface {
	StateVoters() []ids.Node
	Syncs() uint64 // see multiraft.Host.Syncs
	Frozen() bool  // see multiraft.Host.Frozen
}

// Guard is the rpc.Greeter of a server node or witness.
type Guard struct {
	cfg      Config
	replicas Replicas
	wake     notify.Signal // the record should be saved at once

	mu        sync.Mutex
	record    lineage.Record
	unsaved   bool
	announced lineage.Mark // the last that is durable
	voters    []ids.Node
	differs   bool                  // for lineage.Status
	relayed   bool                  // likewise
	relaying  map[ids.Node]bool     // the peers whose status has Relayed
	copies    map[ids.Node]sighting // of peers, which this node has refused
	ownCopies map[ids.Node]string   // the host from which a peer refuses a copy of this node
}

// sighting is a copy's last attempt to connect.
type sighting struct {
	host string
	at   time.Time
}

// Start loads the node's record, and durably adds a start to it. After an error the node must not run, because its peers
// could not tell it from its original.
func (g *Guard) Start(cfg Config) error {
	*g = Guard{cfg: cfg, wake: notify.NewSignal(), unsaved: true, relaying: map[ids.Node]bool{}, copies: map[ids.Node]sighting{}, ownCopies: map[ids.Node]string{}}
	var err error
	if g.record, err = cfg.Dir.LoadLineage(cfg.File.Info()); err != nil && !errs.Has(err, errs.NotFound) {
		// A number above all earlier ones makes the lineage look as if it had only forgotten those starts.
		cfg.Log.Warn("cannot read the record of this node's starts; its peers must take it for the original", "err", err)
		g.record.Own = lineage.Lineage{{Start: uint64(time.Now().UnixNano())}}
	}
	if cfg.Restored {
		cfg.Log.Warn("old copies of the other nodes are accepted, because the whole cluster was restored")
		g.record.Peers = nil
	}
	var random [8]byte
	rand.Read(random[:])
	g.record.Own.Begin(binary.BigEndian.Uint64(random[:]))
	if err = g.save(); errs.Has(err, errs.NoSpace) {
		cfg.MakeRoom()
		err = g.save()
	}
	if errs.Has(err, errs.NoSpace) {
		return errs.E(errs.NoSpace, "record this start", "", "%w", err).WithRemedy("free some space on that disk, outside the data directory")
	}
	return errs.Wrap(err, "record this start", "")
}

// Attach tells the Guard of the replicas, once they are open.
func (g *Guard) Attach(replicas Replicas) {
	g.replicas = replicas
	g.update(false)
}

// Run takes steps and saves the record until ctx ends. It follows Attach.
func (g *Guard) Run(ctx context.Context) error {
	tick := time.NewTicker(stepEvery)
	defer tick.Stop()
	var covered uint64 // the syncs before the last step
	for failing := false; ; {
		syncs := g.replicas.Syncs()
		g.update(syncs != covered)
		covered = syncs
		err := g.save()
		if err != nil && !failing {
			g.cfg.Log.Warn("cannot save the record of this node's starts; a recent copy of a node may go unnoticed", "err", err)
		}
		if failing = err != nil; ctx.Err() != nil {
			return nil
		}
		select {
		case <-ctx.Done():
		case <-g.wake:
		case <-tick.C:
		}
	}
}

// update takes a step if asked, and brings the record up to date with the rest of the node.
func (g *Guard) update(step bool) {
	voters, differs := g.replicas.StateVoters(), g.replicas.Frozen()
	relayed := len(g.findings().differing) > 0
	var gone, back []ids.Node
	for id, p := range g.peers() {
		switch m, known := g.cfg.Catalog.Lookup(id); {
		case known && !m.State.Belongs(), g.cfg.File.Fenced(id):
			gone = append(gone, id)
		case p.Outdated && g.cfg.Connected(id):
			back = append(back, id)
		case p.Lacked != lineage.Mark{} && g.isMember(id, p):
			differs = true
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.voters, g.differs, g.relayed = voters, differs, relayed
	for _, id := range gone {
		delete(g.record.Peers, id)
		delete(g.relaying, id)
	}
	for _, id := range back {
		p := g.record.Peers[id]
		p.Outdated = false
		g.record.Set(id, p)
	}
	for id, p := range g.record.Peers {
		if p.Outdated && !p.Differs && len(g.relaying) > 0 { // the copy works with other nodes, and cannot say so itself
			p.Differs, g.unsaved = true, true
			g.record.Set(id, p)
		}
	}
	if step {
		g.record.Own.Step()
	}
	g.unsaved = g.unsaved || step || len(gone)+len(back) > 0
}

// save stores the record if it has changed, and then announces its mark. Only one goroutine calls it.
func (g *Guard) save() error {
	g.mu.Lock()
	if !g.unsaved {
		g.mu.Unlock()
		return nil
	}
	r := g.record.Clone()
	g.unsaved = false
	g.mu.Unlock()
	err := g.cfg.Dir.SaveLineage(g.cfg.File.Info(), r)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err != nil {
		g.unsaved = true
		return err
	}
	g.announced = r.Own.Last()
	return nil
}

func (g *Guard) peers() map[ids.Node]lineage.Peer {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.record.Peers)
}

func keyOf(hash [32]byte) uint64 { return binary.BigEndian.Uint64(hash[:]) }

// isMember reports whether a remembered peer is the current member with that ID.
func (g *Guard) isMember(id ids.Node, p lineage.Peer) bool {
	m, known := g.cfg.Catalog.Lookup(id)
	return known && m.State.Belongs() && !g.cfg.File.Fenced(id) && (m.Joined == 0 || keyOf(m.Key) == p.Key) && m.Role != state.RoleClient
}

// remembered returns the record's entry for a peer, which it first resets if that is about another machine. The caller holds g.mu.
func (g *Guard) remembered(peer pki.Peer) lineage.Peer {
	if key := keyOf(peer.Key); g.record.Peers[peer.Node].Key != key {
		g.record.Set(peer.Node, lineage.Peer{Key: key})
	}
	return g.record.Peers[peer.Node]
}

// change lets f change the record's entry for a peer. A step can wait for the next save, and anything else is saved at once.
func (g *Guard) change(peer pki.Peer, f func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	was := g.remembered(peer)
	f()
	now := g.record.Peers[peer.Node]
	g.unsaved = g.unsaved || now != was
	if was.Mark.Step = now.Mark.Step; now != was {
		g.wake.Notify()
	}
}

// Known implements rpc.Greeter.
func (g *Guard) Known(peer pki.Peer) lineage.Mark {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.remembered(peer).Mark
}

// Status implements rpc.Greeter.
func (g *Guard) Status(peer pki.Peer, known lineage.Mark) lineage.Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.remembered(peer)
	return lineage.Status{Mark: g.announced, Outdated: g.record.Outdated(peer.Node, known, g.voters), Differs: g.differs, Relayed: g.relayed,
		CopyAt: g.copies[peer.Node].recentHost()}
}

// recentHost returns the copy's host, or "" if the copy has long been silent.
func (s sighting) recentHost() string {
	if time.Since(s.at) > copySeenFor {
		return ""
	}
	return s.host
}

// Meet implements rpc.Greeter.
func (g *Guard) Meet(peer pki.Peer, ours, theirs lineage.Greeting, probed bool) (verdict lineage.Verdict) {
	newlyRefused := false
	g.change(peer, func() {
		was := g.record.Peers[peer.Node].Lacked
		verdict = g.record.Meet(peer.Node, ours, theirs, probed)
		newlyRefused = was == lineage.Mark{} && g.record.Peers[peer.Node].Lacked != was
	})
	if newlyRefused {
		g.cfg.Log.Error("a member refuses this machine as a clone or an old copy; see unum status", "member", peer.Node.String())
	}
	if verdict == lineage.Admit {
		g.Hear(peer, theirs.Status)
	}
	return verdict
}

// FoundCopy implements rpc.Greeter.
func (g *Guard) FoundCopy(peer pki.Peer, host string, alone bool) {
	news := false
	g.change(peer, func() {
		news = g.copies[peer.Node].recentHost() == ""
		g.copies[peer.Node] = sighting{host, time.Now()}
		p := g.record.Peers[peer.Node]
		p.Outdated = alone
		g.record.Set(peer.Node, p)
	})
	if news {
		g.cfg.Log.Warn("a clone or an old copy of a member is refused", "member", peer.Node.String(), "host", host)
	}
}

// Probed implements rpc.Greeter.
func (g *Guard) Probed(known lineage.Mark) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if known.ID == g.record.Own.Last().ID {
		g.record.Own.Step()
		g.unsaved = true
		g.wake.Notify()
	}
}

// Hear implements rpc.Greeter.
func (g *Guard) Hear(peer pki.Peer, s lineage.Status) {
	g.change(peer, func() {
		g.record.Hear(peer.Node, s)
		if delete(g.relaying, peer.Node); s.Relayed {
			g.relaying[peer.Node] = true
			g.wake.Notify()
		}
		delete(g.ownCopies, peer.Node)
		if host, err := netip.ParseAddr(s.CopyAt); err == nil { // the text is shown to people
			g.ownCopies[peer.Node] = host.WithZone("").String()
		}
	})
}
