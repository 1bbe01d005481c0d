package lineage

import (
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
)

// Record is what a node stores: its own lineage, and what it has learned from greetings.
type Record struct {
	Own   Lineage           `cbor:"1,keyasint,omitempty"`
	Peers map[ids.Node]Peer `cbor:"2,keyasint,omitempty"`
}

// Peer is what a node remembers of another.
type Peer struct {
	// Key is part of the hash of the peer's key. A restored or recovered cluster can give a node ID to a second machine,
	// to which nothing here applies.
	Key  uint64 `cbor:"1,keyasint,omitempty"`
	Mark Mark   `cbor:"2,keyasint"` // the latest that the peer has announced
	// Lacked is set if the peer refuses this node. It is the mark of this node that the peer remembers.
	Lacked Mark `cbor:"3,keyasint"`
	// Outdated is set if only an outdated copy of the peer has been in touch of late.
	Outdated bool `cbor:"4,keyasint,omitempty"`
	Differs  bool `cbor:"5,keyasint,omitempty"` // from the peer's latest Status
}

// Status is what a node says about itself to one peer, in the greeting and after each change.
type Status struct {
	Mark     Mark `cbor:"1,keyasint"`           // the latest that is durable
	Outdated bool `cbor:"2,keyasint,omitempty"` // the peer must refuse this node
	Differs  bool `cbor:"3,keyasint,omitempty"` // the node has found that the cluster has two histories
	// CopyAt is the host from which this node has recently refused a copy of the peer.
	CopyAt string `cbor:"4,keyasint,omitempty"`
	// Relayed says that some peer of this node has set Differs. It reaches the nodes that refuse that peer, and goes no further.
	Relayed bool `cbor:"5,keyasint,omitempty"`
}

// Greeting is one node's part of a greeting.
type Greeting struct {
	Known  Mark   `cbor:"1,keyasint"` // the other node's mark, as this one remembers it
	Status Status `cbor:"2,keyasint"` // with the answer to the other node's Known
}

// Clone returns a copy that shares no memory with r.
func (r *Record) Clone() Record { return Record{slices.Clone(r.Own), maps.Clone(r.Peers)} }

// Set replaces what the node remembers of a peer.
func (r *Record) Set(peer ids.Node, p Peer) {
	if r.Peers == nil {
		r.Peers = map[ids.Node]Peer{}
	}
	r.Peers[peer] = p
}

// lacks reports whether this node lacks a mark that a peer remembers of it. Once it has lacked a mark, neither further
// steps nor so many starts that it forgets the mark's time can make up for that.
func (r *Record) lacks(peer ids.Node, known Mark) bool {
	if lacked := r.Peers[peer].Lacked; lacked != (Mark{}) {
		return known.covers(lacked) || !r.Own.includes(known)
	}
	return !r.Own.includes(known) && !r.Own.forgot(known)
}

// Outdated reports whether a peer that remembers the mark known must refuse this node. A node that most of the cluster
// state's voters refuse has no future, and so also warns the peers that cannot tell.
func (r *Record) Outdated(peer ids.Node, known Mark, voters []ids.Node) bool {
	return r.lacks(peer, known) || r.majority(voters, func(p Peer) bool { return p.Lacked != Mark{} })
}

// Outlasted reports whether most of the voters are outdated. They can continue without this node, and without changes
// that it has.
func (r *Record) Outlasted(voters []ids.Node) bool {
	return r.majority(voters, func(p Peer) bool { return p.Outdated })
}

func (r *Record) majority(voters []ids.Node, holds func(Peer) bool) bool {
	count := 0
	for _, v := range voters {
		if holds(r.Peers[v]) {
			count++
		}
	}
	return 2*count > len(voters)
}

// Verdict is the outcome of a greeting.
type Verdict uint8

// The verdicts. Only Admit allows the connection.
const (
	Admit        Verdict = iota
	Probe                // the peer has a new start: call Meet again if the incumbent does not answer
	Retry                // the peer names no start, or this node has heard from another start of the peer during the greeting
	PeerOutdated         // the peer is a clone or an old copy
	SelfOutdated         // this node is
)

// Meet decides on a connection after both greetings, and records what they have shown. probed says that the incumbent
// has not answered a probe.
func (r *Record) Meet(peer ids.Node, ours, theirs Greeting, probed bool) Verdict {
	if theirs.Status.Outdated { // what a copy remembers may be of other copies, and counts for nothing
		return PeerOutdated
	}
	p := r.Peers[peer]
	if !r.lacks(peer, theirs.Known) {
		p.Lacked = Mark{}
	} else if !theirs.Known.covers(p.Lacked) {
		p.Lacked = theirs.Known
	}
	r.Set(peer, p)
	switch mark := theirs.Status.Mark; {
	case ours.Status.Outdated:
		return SelfOutdated
	case mark.ID == 0: // nothing would tell this peer from its original
		return Retry
	case mark.ID == p.Mark.ID:
	case p.Mark != ours.Known:
		return Retry
	case p.Mark.ID != 0 && !probed:
		return Probe
	default:
		p.Mark = mark
	}
	p.Outdated = false
	r.Set(peer, p)
	r.Hear(peer, theirs.Status)
	return Admit
}

// Hear records the status that an admitted peer has sent, unless a later start has replaced the sender.
func (r *Record) Hear(peer ids.Node, s Status) {
	p := r.Peers[peer]
	if s.Mark.ID != p.Mark.ID {
		return
	}
	p.Mark.Step, p.Differs = max(p.Mark.Step, s.Mark.Step), s.Differs
	r.Set(peer, p)
}
