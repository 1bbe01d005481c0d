package voters

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// SampleEvery is how often a leader passes a volume's commits to Affinity.Observe.
	SampleEvery = time.Second
	// busyRate is how many commits a second a node needs to count as the main writer. A client's background flushes reach
	// half of that.
	busyRate = 10
	// firstWait is for how long a node must have been the main writer before a volume's first move. Each move doubles it.
	firstWait = 8 * time.Second
	// maxDoublings limits that wait to about an hour.
	maxDoublings = 9
	// leastCalm is the least time without a move after which the wait halves again.
	leastCalm = 10 * time.Minute
	// keepFor is how long a leader keeps a volume after it was last its main writer.
	keepFor = time.Hour
	// diskSlack is roughly the round trip that a move saves. A disk that is slower by less does not prevent the move.
	diskSlack = time.Millisecond
)

// Affinity decides when a volume's leadership moves to its main writer. It is one node's record of one volume, and its zero
// value is that of an unused volume. It needs no calls while the volume is idle.
//
// A node's credit grows with the time in which it is the main writer, and shrinks with all other time. The leadership
// moves to a node whose credit has reached the wait.
type Affinity struct {
	credit   map[ids.Node]time.Duration
	observed clock.Instant // the end of the last sample

	doublings int           // of the wait, right after the last move
	moved     clock.Instant // when that was
	keepUntil clock.Instant
}

// Observe records each node's commits during the span before now, in which self has led. It returns the node that
// should lead instead, or 0.
func (a *Affinity) Observe(self ids.Node, now clock.Instant, span time.Duration, commits map[ids.Node]int) ids.Node {
	writer := mainWriter(commits, span)
	elapsed := now.Sub(a.observed)
	a.observed = now
	gain := min(span, 2*SampleEvery) // a long sample may consist of one burst
	for n := range a.credit {
		if a.credit[n] -= elapsed; n == writer {
			a.credit[n] += min(gain, elapsed)
		}
		if a.credit[n] <= 0 {
			delete(a.credit, n)
		}
	}
	if writer == 0 {
		return 0
	}
	if a.credit == nil {
		a.credit = map[ids.Node]time.Duration{}
	}
	wait := firstWait << a.Doublings(now)
	credit := min(a.credit[writer]+gain, wait)
	a.credit[writer] = credit
	switch {
	case writer == self && credit >= firstWait:
		a.keepUntil = now.Add(keepFor)
	case writer != self && credit == wait:
		return writer
	}
	return 0
}

// mainWriter returns the busy node that has made two thirds of the commits, or 0.
func mainWriter(commits map[ids.Node]int, span time.Duration) ids.Node {
	total := 0
	for _, n := range commits {
		total += n
	}
	for node, n := range commits {
		if 3*n >= 2*total && time.Duration(n)*time.Second >= busyRate*span {
			return node
		}
	}
	return 0
}

// Doublings returns how often the wait is doubled now. A leader passes that on with the leadership.
func (a *Affinity) Doublings(now clock.Instant) int {
	n, calm := a.doublings, now.Sub(a.moved)
	for ; n > 0; n-- {
		// Longer than the wait, so that a writer that always pulls makes it grow.
		if calm -= max(leastCalm, 4*firstWait<<n); calm < 0 {
			break
		}
	}
	return n
}

// Moved records an attempt to move the leadership to or from this node. theirs is the other node's Doublings.
func (a *Affinity) Moved(now clock.Instant, theirs int, arrives bool) {
	*a = Affinity{doublings: min(max(a.Doublings(now), theirs), maxDoublings-1) + 1, moved: now}
	if arrives {
		a.keepUntil = now.Add(keepFor)
	}
}

// Refused records that a node cannot lead at the moment, so that Observe names it again only after a pause.
func (a *Affinity) Refused(n ids.Node) {
	if a.credit[n] > 0 {
		a.credit[n] -= firstWait / 2
	}
}

// Keeps reports whether this node is the volume's main writer, or was lately, so that Spread must leave the volume alone.
func (a *Affinity) Keeps(now clock.Instant) bool { return now < a.keepUntil }

// Forgettable reports whether the zero value would decide the same from now on.
func (a *Affinity) Forgettable(now clock.Instant) bool {
	for _, credit := range a.credit {
		if credit+2*SampleEvery > now.Sub(a.observed) { // the current sample may keep it
			return false
		}
	}
	return !a.Keeps(now) && a.Doublings(now) == 0
}

// DiskKeepsUp reports whether a node's disk is fast enough to take over, given the usual times of a sync of the log there
// and on the leader. Every commit waits for the leader's disk, but not for the slowest follower's.
func DiskKeepsUp(successor, leader time.Duration) bool { return successor <= 2*leader+diskSlack }
