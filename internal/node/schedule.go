package node

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// Kinds of gossip words.
const wordLoad = 'l' // policy.Load of the sender

// publish notes this node's load, and tells everybody if it is news to them. Only
// the load meter calls it.
func (n *Node) publish(l policy.Load) {
	now := clock.Now()
	l.Stored, l.Processor = n.stored(), n.processor
	if u := n.balancer.used.Load(); u != nil {
		l.Ages, l.Ended = u.ages, u.ended
	}
	n.loads.Put(now, l)
	if now.Sub(n.toldAt) < load.TellEvery-load.Every/2 && !load.Changed(n.told, l) {
		return
	}
	n.told, n.toldAt = l, now
	if err := n.members.Broadcast(wordLoad, wire.MustMarshal(l)); err != nil {
		n.cfg.Log.Debug("cannot publish this node's load", "err", err)
	}
}

// minMemory is what a node must have free to accept a command, in bytes; the
// sentence of accept says it too.
const minMemory = 64 << 20

// accept decides by this node's own numbers whether a job may start here.
func (n *Node) accept(d agent.Demand) error {
	if n.drained(n.id) {
		return agent.ErrDrained(n.id)
	}
	for _, l := range n.loads.Snapshot(clock.Now()) {
		if l.Node != n.id || l.MemTotal == 0 {
			continue
		}
		switch free := l.MemTotal - min(l.MemUsed, l.MemTotal); {
		case free < minMemory:
			return errs.E(errs.Busy, "start", "", "%v has less than 64 MiB of memory left", n.id)
		case free < d.Memory:
			return errs.E(errs.Busy, "start", "", "%v has %d MiB of memory left, but %d MiB are requested", n.id, free>>20, d.Memory>>20)
		}
	}
	return nil
}

const (
	// outputSpare is how much of the disk stays free of what detached jobs print, in bytes:
	// well over what users' writes leave free (package client), so that jobs which print
	// without end cannot keep anybody from writing to the tree.
	outputSpare = 256 << 20
	// outputPart is the part of the disk that one stream of a job has at most.
	outputPart = 32
)

// output says how much is kept of what detached jobs print.
func (c *Config) output() logs.Bound {
	b := logs.Bound{Most: c.JobOutput, Spare: outputSpare}
	if u, err := c.FS.GetDiskUsage(c.Dir); err == nil {
		b.Most = min(b.Most, int64(min(u.TotalBytes, 1<<62))/outputPart)
	}
	return b
}

// takers returns the loads of the nodes that may be given commands.
func (n *Node) takers(now clock.Instant) []policy.Load {
	known := *n.known.Load()
	return slices.DeleteFunc(n.loads.Snapshot(now), func(l policy.Load) bool {
		return !n.members.IsAlive(l.Node) || known[l.Node].State == state.Leaving || n.drained(l.Node)
	})
}

// lacksLabel reports whether a member with that load does not have all of these.
func lacksLabel(m state.Member, l *policy.Load, labels []jobapi.Label) bool {
	return slices.ContainsFunc(labels, func(w jobapi.Label) bool {
		if w.Processor() != "" {
			return l.Runs() != w.Value
		}
		return m.Labels[w.Key] != w.Value
	})
}

// processorFor returns the processor that a command is for: the one on which it has begun, else
// the one that it asks for, else that of the node where it is typed.
func (n *Node) processorFor(d agent.Demand) string {
	return cmp.Or(d.Processor, jobapi.ProcessorOf(d.Labels), n.processor)
}

// place chooses a node for a command.
func (n *Node) place(ctx context.Context, d agent.Demand) (ids.Node, []byte, error) {
	now := clock.Now()
	loads := n.takers(now)
	if known := *n.known.Load(); len(d.Labels) > 0 {
		loads = slices.DeleteFunc(loads, func(l policy.Load) bool { return lacksLabel(known[l.Node], &l, d.Labels) })
		if len(loads) == 0 {
			return 0, nil, errs.E(errs.Busy, "place the command", "", "no node that runs commands has these labels").WithRemedy("unum nodes --json")
		}
	}
	demand := policy.Demand{CPUs: d.CPUs, Memory: d.Memory, Fits: d.Memory > 0, Processor: n.processorFor(d)}
	turn := n.turn.Add(1)
	dec := policy.Decide(policy.Inputs{Policy: *n.policy.Load(), Home: n.id, Seed: uint64(now) ^ turn<<32, Turn: turn,
		Limit: n.loads.Limit(), Loads: loads, Exclude: d.Not, NotOn: d.NotOn, Demand: demand})
	if dec.Chosen == 0 {
		var why []string
		for _, c := range dec.Candidates {
			why = append(why, fmt.Sprintf("%v: %s", c.Node, c.Refused))
		}
		for _, m := range n.current() {
			if n.drained(m.ID) {
				why = append(why, fmt.Sprintf("%v: it is drained until unum undrain %[1]v", m.ID))
			}
		}
		if len(why) == 0 {
			why = append(why, "no node's load is known yet")
		}
		return 0, nil, errs.E(errs.Busy, "place the command", "", "no node can take it (%s)", strings.Join(why, "; ")).WithRemedy("unum nodes")
	}
	n.loads.Placed(now, dec.Chosen, demand)
	return dec.Chosen, dec.Receipt(), nil
}

// explain turns a receipt into words.
func explain(receipt []byte, asJSON bool) (string, error) {
	d, err := policy.Decode(receipt)
	if err != nil {
		return "", err
	}
	if asJSON {
		b, err := policy.JSON(d)
		return string(b), err
	}
	return policy.Explain(d), nil
}
