package dispatch

import (
	"cmp"
	"context"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/agent"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

// SchedulerConfig holds the dependencies of a Scheduler.
type SchedulerConfig struct {
	Self     ids.Node
	Gossip   *gossip.Members
	Cluster  Cluster
	Loads    *load.Table
	Exchange *load.Exchange
	// Resting reports whether a node counts as drained because it saves power. Nil: none does.
	Resting func(ids.Node) bool
}

// Scheduler chooses nodes for jobs, admits jobs to this node, and publishes this node's load.
type Scheduler struct {
	cfg SchedulerConfig

	// Processor is this node's architecture. Tests change it before the first use.
	Processor string
	// Adjust, which only tests set, changes each load of this node before it is published.
	Adjust func(*policy.Load)

	turn atomic.Uint64

	mu        sync.Mutex // guards what follows
	reclaimed bool
	published policy.Load
}

// NewScheduler creates the Scheduler.
func NewScheduler(cfg SchedulerConfig) *Scheduler {
	return &Scheduler{cfg: cfg, Processor: runtime.GOARCH}
}

// Publish records this node's load, and passes it on to the others.
func (sc *Scheduler) Publish(l policy.Load) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	sc.publish(l)
}

// SetReclaimed tells all nodes at once whether this one is reserved for its owner.
func (sc *Scheduler) SetReclaimed(reclaimed bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if sc.reclaimed = reclaimed; sc.published.Node != 0 {
		sc.publish(sc.published)
	}
}

// OthersAvailable reports whether another node may be given jobs.
func (sc *Scheduler) OthersAvailable() bool {
	return slices.ContainsFunc(sc.Candidates(clock.Now()), func(l policy.Load) bool { return l.Node != sc.cfg.Self && l.Runs() == sc.Processor })
}

// publish is Publish with sc.mu held.
func (sc *Scheduler) publish(l policy.Load) {
	l.Processor, l.Reclaimed = sc.Processor, sc.reclaimed
	if sc.Adjust != nil {
		sc.Adjust(&l)
	}
	sc.published = l
	sc.cfg.Exchange.Publish(l)
}

// minMemory is what a node must have free to accept a command, in bytes; the
// sentence of accept says it too.
const minMemory = 64 << 20

// Accept decides from this node's own load whether a job may start here.
func (sc *Scheduler) Accept(d jobstate.Demand) error {
	if sc.cfg.Cluster.Drained(sc.cfg.Self) {
		return agent.ErrDrained(sc.cfg.Self)
	}
	if l, _ := sc.cfg.Loads.Get(clock.Now(), sc.cfg.Self); l.MemTotal > 0 {
		switch free := l.MemTotal - min(l.MemUsed, l.MemTotal); {
		case free < minMemory:
			return errs.E(errs.Busy, "start", "", "%v has less than 64 MiB of memory left", sc.cfg.Self)
		case free < d.Memory:
			return errs.E(errs.Busy, "start", "", "%v has %d MiB of memory left, but %d MiB are requested", sc.cfg.Self, free>>20, d.Memory>>20)
		}
	}
	return nil
}

// Reclaimed reports whether a node's latest load says that its owner is using it.
func (sc *Scheduler) Reclaimed(n ids.Node) bool {
	l, _ := sc.cfg.Loads.Get(clock.Now(), n)
	return l.Reclaimed
}

// MostMemory returns the memory of the largest node. It is unknown while a node that runs jobs reports no load.
func (sc *Scheduler) MostMemory() (bytes uint64, known bool) {
	sizes := map[ids.Node]uint64{}
	for _, l := range sc.cfg.Loads.Snapshot(clock.Now()) {
		sizes[l.Node] = l.MemTotal
	}
	for _, m := range sc.cfg.Cluster.Members() {
		if m.Role == state.RoleStore && sizes[m.ID] == 0 {
			return 0, false
		}
		bytes = max(bytes, sizes[m.ID])
	}
	return bytes, bytes > 0
}

// Candidates returns the loads of the nodes that may be given anybody's jobs.
func (sc *Scheduler) Candidates(now clock.Instant) []policy.Load {
	return slices.DeleteFunc(sc.OwnCandidates(now), func(l policy.Load) bool { return l.Reclaimed })
}

// OwnCandidates is Candidates for the jobs that are started from this node, which takes them even if it is reclaimed.
func (sc *Scheduler) OwnCandidates(now clock.Instant) []policy.Load {
	sc.cfg.Exchange.Need()
	known := sc.cfg.Cluster.Known()
	return slices.DeleteFunc(sc.cfg.Loads.Snapshot(now), func(l policy.Load) bool {
		return !sc.cfg.Gossip.IsAlive(l.Node) || known[l.Node].State == state.Leaving || sc.cfg.Cluster.Drained(l.Node) ||
			l.Reclaimed && l.Node != sc.cfg.Self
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

// processorFor returns the architecture that a job needs: the one on which it started, else the one it requests,
// else this node's.
func (sc *Scheduler) processorFor(d jobstate.Demand) string {
	return cmp.Or(d.Processor, jobapi.ProcessorOf(d.Labels), sc.Processor)
}

// Place chooses a node for a job, and returns it with the receipt of the decision.
func (sc *Scheduler) Place(ctx context.Context, d jobstate.Demand) (ids.Node, []byte, error) {
	return sc.place(d, nil)
}

// PlaceApart chooses a node for one of a user's commands that must all run on different nodes.
func (sc *Scheduler) PlaceApart(_ context.Context, uid uint32, taken []ids.Node) (ids.Node, error) {
	node, _, err := sc.place(jobstate.Demand{UID: uid}, taken)
	return node, err
}

// place is Place among the nodes that are not taken. Its refusal does not list those.
func (sc *Scheduler) place(d jobstate.Demand, taken []ids.Node) (ids.Node, []byte, error) {
	now := clock.Now()
	loads := slices.DeleteFunc(sc.OwnCandidates(now), func(l policy.Load) bool { return slices.Contains(taken, l.Node) })
	if d.Only != 0 {
		if loads = slices.DeleteFunc(loads, func(l policy.Load) bool { return l.Node != d.Only }); len(loads) == 0 {
			return 0, nil, errs.E(errs.Busy, "place the command", "", "it needs a path or the address of node %v, which is unavailable", d.Only)
		}
	}
	if known := sc.cfg.Cluster.Known(); len(d.Labels) > 0 {
		loads = slices.DeleteFunc(loads, func(l policy.Load) bool { return lacksLabel(known[l.Node], &l, d.Labels) })
		if len(loads) == 0 {
			return 0, nil, errs.E(errs.Busy, "place the command", "", "no node that runs commands has these labels").WithRemedy("unum nodes --json")
		}
	}
	demand := policy.Demand{CPUs: d.CPUs, Memory: d.Memory, Fits: d.Memory > 0, Processor: sc.processorFor(d), Child: d.Child}
	turn := sc.turn.Add(1)
	dec := policy.Decide(policy.Inputs{Policy: sc.cfg.Cluster.Policy(), Home: sc.cfg.Self, Seed: uint64(now) ^ turn<<32, Turn: turn,
		Limit: sc.cfg.Loads.Limit(), Loads: loads, Exclude: d.Not, NotOn: d.NotOn, Crowded: d.Crowded, Demand: demand})
	if dec.Chosen == 0 {
		var why []string
		for _, c := range dec.Candidates {
			why = append(why, fmt.Sprintf("%v: %s", c.Node, c.Refused))
		}
		for _, m := range sc.cfg.Cluster.Members() {
			if sc.cfg.Resting != nil && sc.cfg.Resting(m.ID) {
				why = append(why, fmt.Sprintf("%v: it is asleep", m.ID))
			} else if sc.cfg.Cluster.Drained(m.ID) {
				why = append(why, fmt.Sprintf("%v: it is drained until unum undrain %[1]v", m.ID))
			} else if m.ID != sc.cfg.Self && sc.Reclaimed(m.ID) {
				why = append(why, fmt.Sprintf("%v: it is reserved for its owner", m.ID))
			}
		}
		if len(taken) > 0 {
			return 0, nil, errs.E(errs.Busy, "", "", "%s", cmp.Or(strings.Join(why, "; "), "no other node is available"))
		}
		if len(why) == 0 {
			why = append(why, "no node's load is known yet")
		}
		return 0, nil, errs.E(errs.Busy, "place the command", "", "no node can take it (%s)", strings.Join(why, "; ")).WithRemedy("unum nodes")
	}
	sc.cfg.Loads.Placed(now, dec.Chosen, demand)
	return dec.Chosen, dec.Receipt(), nil
}

// Explain renders a receipt as text or JSON.
func Explain(receipt []byte, asJSON bool) (string, error) {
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
