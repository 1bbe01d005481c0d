package placesim

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/voters"
)

const (
	// settleTicks bounds the wait for elections or for sleep: ten simulated minutes.
	settleTicks = 3000
	// idleTicks is how many ticks of an idle cluster are counted.
	idleTicks = 5
	// stateLeader is the node that leads the cluster state.
	stateLeader ids.Node = 1
)

// network steps one Raft host for each node. The nodes tick in turn, and each finishes all that its tick causes.
type network struct {
	hosts []*host // by node, from 1
	queue []*host // those that have work
	ticks int
}

type host struct {
	*multiraft.Host
	net          *network
	id           ids.Node
	stepper      *multiraft.Stepper
	sent         int
	queued, dead bool
}

// group is a Raft group with its replicas, in the order of its voters.
type group struct {
	voters   []ids.Node
	replicas []*multiraft.Group
}

// runRaft elects and balances the leaders of a cluster's volumes, counts the idle messages, and lets nodes fail.
func runRaft(ctx context.Context, c *cluster, r *Report) (err error) {
	n := &network{}
	defer func() { err = errors.Join(err, n.close()) }()
	var all []*group
	for _, v := range c.volumes {
		all = append(all, &group{voters: v.Voters})
	}
	// The cluster state has a replica on every node. One heartbeat stands for all sleeping groups of a pair of nodes, so
	// a group of two for each node causes the same idle traffic, without a thousand changes of membership.
	for _, m := range c.members[1:] {
		all = append(all, &group{voters: []ids.Node{stateLeader, m.ID}})
	}
	volumes, star := all[:len(c.volumes)], all[len(c.volumes):]
	if err := n.boot(ctx, len(c.members), all); err != nil {
		return err
	}
	if _, err := n.await(ctx, "the first elections", all, n.led); err != nil {
		return err
	}
	for _, g := range star {
		if err := n.transfer(g, stateLeader); err != nil {
			return err
		}
	}
	leads, err := n.spread(volumes)
	if err != nil {
		return err
	}
	r.FewestLeaders, r.MostLeaders = slices.Min(leads), slices.Max(leads)

	if _, err := n.await(ctx, "sleep", all, n.asleep); err != nil {
		return err
	}
	sent := make([]int, len(n.hosts))
	for range 2 { // the first period still has the acknowledgements of sleep
		for range idleTicks {
			if err := n.tick(); err != nil {
				return err
			}
		}
		for i, h := range n.hosts {
			sent[i], h.sent = h.sent, 0
		}
	}
	r.Idle = append(r.Idle, traffic("raft", sent, idleTicks*multiraft.DefaultTick))

	busiest := 1 + slices.Index(leads[1:], slices.Max(leads[1:]))
	for _, e := range []struct {
		name  string
		fails func(i int) bool
	}{
		{"a node fails", func(i int) bool { return i == busiest }},
		{"the rest of its domain fails", func(i int) bool { return i%c.domains == busiest%c.domains }},
	} {
		for i, h := range n.hosts {
			h.dead = e.fails(i)
		}
		orphans := slices.DeleteFunc(slices.Clone(volumes), func(g *group) bool { return n.led(g) || !n.hasMajority(g) })
		took, err := n.await(ctx, "a failover", orphans, n.led)
		if err != nil {
			return err
		}
		r.Failovers = append(r.Failovers, Failover{e.name, len(orphans), took.Seconds()})
	}
	return nil
}

// boot starts the hosts, with new replicas of the groups.
func (n *network) boot(ctx context.Context, nodes int, groups []*group) (err error) {
	for i := range nodes {
		h := &host{net: n, id: ids.Node(i + 1)}
		h.Host, err = multiraft.New(multiraft.Config{Self: h.id, Dir: "/d", Transport: h, FS: vfs.NewMem(), Log: slog.New(slog.DiscardHandler), Now: n.now})
		if err != nil {
			return err
		}
		n.hosts = append(n.hosts, h)
		if h.stepper, err = h.Stepper(); err != nil {
			return err
		}
	}
	for i, g := range groups {
		id := ids.Volume(i + 1).Group() // the root volume's group would always count as in use
		for _, node := range g.voters {
			h := n.hosts[node-1]
			if err := errors.Join(context.Cause(ctx), h.Bootstrap(id, g.voters)); err != nil {
				return err
			}
			replica, err := h.Open(id, emptyMachine{})
			if err != nil {
				return err
			}
			g.replicas = append(g.replicas, replica)
			h.enqueue()
		}
	}
	return n.work()
}

func (n *network) close() (err error) {
	for _, h := range n.hosts {
		if h.stepper != nil {
			err = errors.Join(err, h.stepper.Stop())
		}
		err = errors.Join(err, h.Close())
	}
	return err
}

func (n *network) now() clock.Instant {
	return clock.Instant(time.Duration(1+n.ticks) * multiraft.DefaultTick)
}

// work steps the hosts until none has anything to do.
func (n *network) work() error {
	for len(n.queue) > 0 {
		h := n.queue[0]
		n.queue, h.queued = n.queue[1:], false
		for s := h.stepper; s.Due() != (multiraft.Due{}); {
			if err := errors.Join(s.Work(), s.Write(), s.Apply(), s.Trim(), s.Ship()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (n *network) tick() error {
	n.ticks++
	for _, h := range n.hosts {
		if h.dead {
			continue
		}
		h.enqueue()
		if err := errors.Join(h.stepper.Tick(), n.work()); err != nil {
			return err
		}
	}
	return nil
}

// await lets ticks pass until all groups are done, and returns how long that took.
func (n *network) await(ctx context.Context, what string, groups []*group, done func(*group) bool) (time.Duration, error) {
	for ticks := range settleTicks {
		if !slices.ContainsFunc(groups, func(g *group) bool { return !done(g) }) {
			return time.Duration(ticks) * multiraft.DefaultTick, nil
		}
		if err := errors.Join(context.Cause(ctx), n.tick()); err != nil {
			return 0, err
		}
	}
	return 0, errs.E(errs.Timeout, "simulate", what, "not finished after %v", settleTicks*multiraft.DefaultTick)
}

// leader returns the index of a group's live leader, or -1.
func (n *network) leader(g *group) int {
	for i, node := range g.voters {
		if !n.hosts[node-1].dead && g.replicas[i].IsLeader() {
			return i
		}
	}
	return -1
}

func (n *network) led(g *group) bool { return n.leader(g) >= 0 }

func (n *network) asleep(g *group) bool {
	for i, node := range g.voters {
		if !n.hosts[node-1].stepper.Asleep(g.replicas[i]) {
			return false
		}
	}
	return true
}

func (n *network) hasMajority(g *group) bool {
	alive := 0
	for _, node := range g.voters {
		if !n.hosts[node-1].dead {
			alive++
		}
	}
	return 2*alive > len(g.voters)
}

// transfer hands a group that has a leader over to a node.
func (n *network) transfer(g *group, to ids.Node) error {
	at := n.leader(g)
	if g.voters[at] == to {
		return nil
	}
	h := n.hosts[g.voters[at]-1]
	h.stepper.Transfer(g.replicas[at], to)
	h.enqueue()
	if err := n.work(); err != nil {
		return err
	}
	if at = n.leader(g); at < 0 || g.voters[at] != to {
		return errs.E(errs.Unavailable, "simulate", "a transfer", "%v did not take over", to)
	}
	return nil
}

// spread transfers volumes while voters.Spread asks for that, and returns how many each node then leads.
func (n *network) spread(volumes []*group) ([]int, error) {
	leads := make([]int, len(n.hosts))
	for _, g := range volumes {
		leads[g.voters[n.leader(g)]-1]++
	}
	for again := true; again; {
		again = false
		for _, g := range volumes {
			self, counts := g.voters[n.leader(g)], map[ids.Node]int{}
			for _, node := range g.voters {
				counts[node] = leads[node-1]
			}
			if to := voters.Spread(self, counts, g.voters); to != 0 {
				if err := n.transfer(g, to); err != nil {
					return nil, err
				}
				leads[self-1], leads[to-1], again = leads[self-1]-1, leads[to-1]+1, true
			}
		}
	}
	return leads, nil
}

func (h *host) enqueue() {
	if !h.queued {
		h.queued, h.net.queue = true, append(h.net.queue, h)
	}
}

// Send implements multiraft.Transport. A dead node has lost power, so its peers get no error.
func (h *host) Send(to ids.Node, msg []byte) error {
	h.sent++
	if peer := h.net.hosts[to-1]; !peer.dead {
		peer.enqueue()
		return peer.Receive(h.id, msg)
	}
	return nil
}

// Dial implements multiraft.Transport. No replica falls so far behind that it needs a snapshot.
func (*host) Dial(context.Context, ids.Node, string) (net.Conn, error) { return nil, net.ErrClosed }

// emptyMachine is the state machine of a volume that nobody uses.
type emptyMachine struct{}

func (emptyMachine) Apply(*pebble.Batch, multiraft.Space, uint64, []byte) any { return nil }
func (emptyMachine) Applied(uint64)                                           {}
