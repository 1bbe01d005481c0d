package dispatch

import (
	"math"
	"net/netip"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// talkHalfLife smooths a job's communication, so that neither a burst nor the freeze of its partner decides much.
	talkHalfLife = 5 * time.Second
	// leastWait is the part of a job's time below which its waiting for a node is forgotten.
	leastWait = 0.005
	// leastBytes is the same for its traffic, in bytes a second.
	leastBytes = 16 << 10
)

// conversation is what the balancer knows about a job's communication. Copies share nothing that changes.
type conversation struct {
	talk  []policy.Exchange
	flows map[[2]uint32]jobnet.Flow

	// Partners on one node hardly wait for each other, so both remember what they waited before.
	joined   policy.Exchange
	joinedAt clock.Instant
}

// measure takes the job's waits for leases and its connections after the elapsed time. New connections count from now on.
func (c *conversation) measure(leases []policy.Read, flows map[[2]uint32]jobnet.Flow, nodes func() map[netip.Addr]ids.Node, elapsed time.Duration) {
	var talk []policy.Exchange
	add := func(e policy.Exchange, weight float64) {
		i := slices.IndexFunc(talk, func(o policy.Exchange) bool { return o.Node == e.Node && o.Files == e.Files })
		if i < 0 {
			i, talk = len(talk), append(talk, policy.Exchange{Node: e.Node, Files: e.Files})
		}
		talk[i].Bytes += uint64(weight * float64(e.Bytes))
		talk[i].Wait += weight * e.Wait
	}
	keep := math.Exp2(-float64(elapsed) / float64(talkHalfLife))
	for _, e := range c.talk {
		add(e, keep)
	}
	for _, r := range leases {
		add(policy.Exchange{Node: r.Node, Wait: r.Wait, Files: true}, 1-keep)
	}
	for socket, f := range flows {
		if was, known := c.flows[socket]; known && f.Bytes > was.Bytes && elapsed > 0 && nodes()[f.Peer] != 0 {
			add(policy.Traffic(nodes()[f.Peer], f.Bytes-was.Bytes, uint64(min(f.In-was.In, f.Out-was.Out)), f.RoundTrip, elapsed), 1-keep)
		}
	}
	c.flows, c.talk = flows, slices.DeleteFunc(talk, func(e policy.Exchange) bool { return e.Wait < leastWait && e.Bytes < leastBytes })
}

// arrive notes that the job has moved here by decision d. It returns the node that the job has left, if the job
// communicated with this one.
func (c *conversation) arrive(now clock.Instant, self ids.Node, d *policy.Decision) (from ids.Node) {
	for _, e := range d.Inputs.Demand.Talk {
		if e.Node == self {
			c.join(now, e)
			from = d.Inputs.At
		}
	}
	return from
}

// welcome notes that a job which communicated with this node has come from another. What this job had to do with that
// node, it now presumably has with the newcomer.
func (c *conversation) welcome(now clock.Instant, self, from ids.Node) {
	c.talk = slices.DeleteFunc(slices.Clone(c.talk), func(e policy.Exchange) bool {
		if e.Node != from {
			return false
		}
		e.Node, e.Wait = self, min(e.Wait, 1)
		c.join(now, e)
		return true
	})
}

// join remembers e, unless the job already remembers more.
func (c *conversation) join(now clock.Instant, e policy.Exchange) {
	if was := c.joined.Faded(now.Sub(c.joinedAt)); e.Wait > was.Wait || was.Wait < leastWait && e.Bytes > was.Bytes {
		c.joined, c.joinedAt = e, now
	}
}
