package dispatch

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/sched/policy"
)

// partnerFor is how long after its last wait for a node's leases a job counts as the partner of a job that comes from
// there. It covers the freeze of that job's migration.
const partnerFor = time.Minute

// conversation is what the balancer knows about a job's communication.
type conversation struct {
	talk  []policy.Exchange // since the measurement before
	flows map[[2]uint32]jobnet.Flow

	shared   []policy.Exchange // its last waits for leases
	sharedAt clock.Instant

	// Jobs on one node share files without waiting, so both partners remember what they waited before.
	joined   policy.Exchange
	joinedAt clock.Instant
}

// share begins a measurement with the job's waits for leases.
func (c *conversation) share(now clock.Instant, leases []policy.Read) {
	c.talk = nil
	for _, r := range leases {
		c.talk = append(c.talk, policy.Exchange{Node: r.Node, Wait: r.Wait, Files: true})
	}
	if len(c.talk) > 0 {
		c.shared, c.sharedAt = slices.Clone(c.talk), now
	}
}

// connect adds what the job's connections have carried since the last call. New connections count from now on.
func (c *conversation) connect(flows map[[2]uint32]jobnet.Flow, nodes func() map[netip.Addr]ids.Node, elapsed time.Duration) {
	byNode := map[ids.Node]policy.Exchange{}
	for socket, f := range flows {
		was, known := c.flows[socket]
		if !known || f.Bytes <= was.Bytes || elapsed <= 0 {
			continue
		}
		if node := nodes()[f.Peer]; node != 0 {
			e, sum := policy.Traffic(node, f.Bytes-was.Bytes, uint64(min(f.In-was.In, f.Out-was.Out)), f.RoundTrip, elapsed), byNode[node]
			byNode[node] = policy.Exchange{Node: node, Bytes: sum.Bytes + e.Bytes, Wait: sum.Wait + e.Wait}
		}
	}
	c.flows = flows
	for _, e := range byNode {
		c.talk = append(c.talk, e)
	}
	slices.SortStableFunc(c.talk, func(a, b policy.Exchange) int { return cmp.Compare(a.Node, b.Node) })
}

// arrive notes that the job has moved here by decision d. It returns the node that the job has left, if the job shared
// files with this one.
func (c *conversation) arrive(now clock.Instant, self ids.Node, d *policy.Decision) (from ids.Node) {
	for _, e := range d.Inputs.Demand.Talk {
		if e.Files && e.Node == self {
			c.joined, c.joinedAt, from = e, now, d.Inputs.At
		}
	}
	return from
}

// welcome notes that a job which shared files with this node has come from another.
func (c *conversation) welcome(now clock.Instant, self, from ids.Node) {
	for _, e := range c.shared {
		if e.Node == from && now.Sub(c.sharedAt) < partnerFor {
			c.joined, c.joinedAt = policy.Exchange{Node: self, Wait: min(e.Wait, 1), Files: true}, now
		}
	}
}
