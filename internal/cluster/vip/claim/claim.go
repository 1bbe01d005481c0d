// Package claim holds the rules by which nodes compete for a floating address. It does no I/O and reads no clock.
//
// The cluster state has one Record for each held address, and every change is conditional on the record's version.
// A node confirms its claim by writing the record, or by reading its own unchallenged record through the majority.
// A candidate that suspects the holder marks the record as challenged. A live holder clears the mark.
//
// # Invariant
//
// No confirmation that was requested after a challenge succeeds, unless it changes the version. A confirmation
// keeps the address on the interface for less than Takeover after its request. So a candidate that has watched one
// challenged version for Takeover may replace it.
//
// A holder whose daemon restarts keeps the address for longer (Extend), once it has confirmed its claim after announcing
// the restart. Any challenge that could succeed is later than that confirmation, so its candidate reads the
// announcement through the majority, and waits for it (Respect).
package claim

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// Lifetime is the lifetime that the kernel is given for the address, except for a planned restart. It outlasts a leader election.
	Lifetime = 3 * time.Second
	// Period is the time between two renewals, and between two probes of the holder.
	Period = 250 * time.Millisecond
	// Silence is how long the holder must have failed to answer before a candidate challenges it.
	Silence = 500 * time.Millisecond
	// Takeover is how long a challenge must stand.
	Takeover = latency + Lifetime + lateExpiry

	// latency is how long a confirmation may take and still earn the whole Lifetime.
	latency = 300 * time.Millisecond
	// lateExpiry bounds how long an address outlives its lifetime. Linux looks for expired addresses at most once a
	// second; the rest is for the slack of its timers and for clocks that run at different rates.
	lateExpiry = 1200 * time.Millisecond
	// maxPatience bounds the silence that a candidate tolerates. It doubles with each challenge that the holder
	// clears, so that a broken link between the two does not cause a stream of writes.
	maxPatience = 8 * time.Second
)

// A Record is the cluster state's entry for an address. The zero Record says that the address is free.
type Record struct {
	Holder     ids.Node `cbor:"1,keyasint"`
	Challenged bool     `cbor:"2,keyasint,omitempty"`
	Version    uint64   `cbor:"-"` // the revision of its last change
}

// An Action is what a candidate does about the record that it has read.
type Action uint8

// The actions.
const (
	Wait      Action = iota // until Candidate.Due, or until the record changes
	Probe                   // ask the holder whether it has the address, and call Probed
	Challenge               // set the record's Challenged; the outcome does not matter
	Take                    // replace the record by one that names this node, and call Took
)

// A Candidate is one node's view of the competition for one address.
type Candidate struct {
	self ids.Node

	own       Record        // the last record that Take wrote, until another is seen
	confirmed clock.Instant // when the latest successful confirmation was requested; 0: never

	announced, extended clock.Instant // see Extend

	seen     Record        // the last record that was read
	since    clock.Instant // when it was first read, or first after an outage
	outage   bool          // the last read has failed
	heard    clock.Instant // when its holder last showed a sign of life
	silent   bool          // a probe has failed since
	patience time.Duration
}

// New returns the candidate of a node.
func New(self ids.Node) *Candidate { return &Candidate{self: self, patience: Silence} }

func (c *Candidate) renewing() bool { return c.own != Record{} }

// NeedsMajority reports whether the next read must be linearizable. Other reads may be stale.
func (c *Candidate) NeedsMajority() bool { return c.renewing() || c.seen.Challenged }

// NoMajority notes that such a read has failed. The holder may have been unable to clear a challenge for the same
// reason, so the wait for a takeover starts again with the next read.
func (c *Candidate) NoMajority() { c.outage = true }

// Read takes the result of a read that was requested at sent and answered at now.
func (c *Candidate) Read(r Record, sent, now clock.Instant) Action {
	if r != c.seen {
		if r.Holder != c.seen.Holder {
			c.patience = Silence
		} else if c.silent && !r.Challenged {
			c.patience = min(2*c.patience, maxPatience)
		}
		c.seen, c.since = r, now
		if !r.Challenged {
			c.heard, c.silent = now, false
		}
	}
	if c.outage {
		c.since, c.outage = now, false
	}
	if c.renewing() && r == c.own {
		c.confirmed = sent
		return Wait
	}
	c.own = Record{}
	switch {
	case r.Holder == 0:
		return Take
	case r.Holder == c.self:
		// It is challenged, or left from an earlier run, whose release may still arrive. A new version defeats both.
		return Take
	case r.Challenged && now.Sub(c.since) >= Takeover:
		return Take
	case r.Challenged:
		return Wait
	}
	return Probe
}

// Probed takes the result of a probe, and returns Wait or Challenge.
func (c *Candidate) Probed(held bool, now clock.Instant) Action {
	if held {
		c.heard, c.silent, c.patience = now, false, Silence
		return Wait
	}
	if c.silent = true; now.Sub(c.heard) < c.patience {
		return Wait
	}
	return Challenge
}

// Took notes that a Take, requested at sent, has written the given version.
func (c *Candidate) Took(version uint64, sent clock.Instant) {
	c.own, c.confirmed = Record{Holder: c.self, Version: version}, sent
}

// Due returns when the next read is due, if the last one was requested at sent.
func (c *Candidate) Due(sent clock.Instant) clock.Instant {
	if end := c.since.Add(Takeover); c.seen.Challenged && sent.Before(end) {
		return min(sent.Add(Period), end)
	}
	return sent.Add(Period)
}

// Lifetime returns the lifetime that the kernel may be given at now: whole seconds, and 0 without a valid claim.
func (c *Candidate) Lifetime(now clock.Instant) time.Duration {
	if c.confirmed == 0 {
		return 0
	}
	left := min(c.confirmed.Add(latency+Lifetime).Sub(now), Lifetime)
	if c.extended != 0 && c.confirmed >= c.announced {
		left = max(left, c.extended.Sub(now))
	}
	return max(left, 0).Truncate(time.Second)
}

// Extend notes that the cluster state has had the announcement of this node's restart since announced, and that the other
// nodes respect it until the given time.
func (c *Candidate) Extend(announced, until clock.Instant) {
	c.announced, c.extended = announced, until
}

// Respect returns Wait in place of a Take from another node whose restart is expected. The caller calls it with the result
// of Read, and expected looks at a state that is at least as recent as that read.
func (c *Candidate) Respect(a Action, expected func(ids.Node) bool) Action {
	if holder := c.seen.Holder; a == Take && holder != 0 && holder != c.self && expected(holder) {
		return Wait
	}
	return a
}
