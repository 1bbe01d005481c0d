// Package lineage holds the rules by which nodes tell a restarted node from a clone or an old copy of it. The daemon
// and the Raft simulator share them.
//
// # Terms
//
// A start is one run of a node's daemon, with a random ID. While the node writes to its Raft logs, the start counts
// steps. A mark names a start and a step, and a lineage lists the last mark of each start that has used a data directory.
// A copy of the directory has the same lineage up to the moment of the copy, and lacks all later marks.
//
// Each node remembers the latest mark of each peer. In the greeting that opens a connection, both nodes name the mark that
// they remember, and each says whether its own lineage includes that mark. A node that lacks the mark is outdated, and
// the connection is refused. A recent copy lacks nothing and looks like a restart. So before a node accepts a peer's new
// start, it probes for the incumbent, which is the start that it remembers or a later one. If the remembered start
// answers, it also takes a step, which makes the copy outdated for good.
//
// # Invariants
//
//   - A node announces a mark only after the mark is durable. The data directory of a node therefore includes every mark
//     that any peer remembers, whenever the power fails.
//   - A node that has no durable start is admitted by no peer.
//   - A peer's answer counts only for the mark that it was asked about.
//   - What a node cannot know counts in the peer's favour.
//
// The rules expect mistakes, not lies: a node judges its own lineage.
package lineage

import "slices"

// maxStarts is how many starts a lineage keeps. A peer that has missed more of them cannot tell a copy from the original.
const maxStarts = 256

// Mark is a point in the life of a data directory. The zero Mark is part of every lineage.
type Mark struct {
	Start uint64 `cbor:"1,keyasint,omitempty"` // counts the starts
	ID    uint64 `cbor:"2,keyasint,omitempty"` // of the start; random, and not 0
	Step  uint64 `cbor:"3,keyasint,omitempty"`
}

// covers reports whether m is the same as earlier, or a later step of the same start.
func (m Mark) covers(earlier Mark) bool { return m.ID == earlier.ID && m.Step >= earlier.Step }

// Lineage lists the last mark of each recent start, oldest first.
type Lineage []Mark

// Last returns the latest mark.
func (l Lineage) Last() Mark {
	if len(l) == 0 {
		return Mark{}
	}
	return l[len(l)-1]
}

// Begin adds a start with a random ID.
func (l *Lineage) Begin(random uint64) {
	*l = append((*l)[max(0, len(*l)+1-maxStarts):], Mark{Start: l.Last().Start + 1, ID: max(random, 1)})
}

// Step advances the latest start.
func (l Lineage) Step() { l[len(l)-1].Step++ }

// includes reports whether the lineage is known to have passed m.
func (l Lineage) includes(m Mark) bool {
	return m == Mark{} || slices.ContainsFunc(l, func(own Mark) bool { return own.covers(m) })
}

// forgot reports whether m is from before the starts that the lineage still lists.
func (l Lineage) forgot(m Mark) bool { return len(l) > 0 && m.Start < l[0].Start }
