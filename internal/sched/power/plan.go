package power

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// lowCPU and lowMemory are the parts of the remaining nodes that may be in use after a node has gone to sleep.
	lowCPU    = 0.5
	lowMemory = 0.7
	// highCPU and highMemory are the parts of the awake nodes whose use wakes another.
	highCPU    = 0.85
	highMemory = 0.9
	// overloadFor is how long an overload must last, so that a short build wakes nobody.
	overloadFor = 10 * time.Second
	// waitingFor is how long jobs must wait. It exceeds the time in which a node that has just woken reports its load.
	waitingFor = 2 * time.Second
	// smoothing divides Settings.Idle to give the time over which the load is averaged, so that a spike does not restart the wait.
	smoothing = 10
	// retryAfter is how long a node that did not wake is left alone.
	retryAfter = 10 * time.Minute
)

// Node is a member that can run jobs.
type Node struct {
	ID ids.Node
	Record

	Alive, Stores, Votes bool
	Reclaimed            bool // its owner is using it
	Withdrawn            bool // an administrator has drained it, or it is joining or leaving
	Measured             bool // UsedCPUs and UsedMemory are current

	Labels             map[string]string
	Processor          string
	CPUs, UsedCPUs     float64
	Memory, UsedMemory uint64
}

// serves reports whether the node takes anybody's jobs now.
func (n *Node) serves() bool {
	return n.Phase == Awake && n.Alive && n.Measured && !n.Reclaimed && !n.Withdrawn
}

// Exempt says why the node may not sleep even by hand, or returns "".
func (n *Node) Exempt() string {
	switch {
	case n.Stores:
		return "it stores files"
	case n.Votes:
		return "it is a voter"
	case !n.Alive:
		return "it does not answer"
	case n.Reclaimed:
		return "it is reserved for its owner"
	}
	return ""
}

// Inputs is what a round depends on.
type Inputs struct {
	Settings
	Now        time.Duration // on a monotonic clock
	Nodes      []Node        // by ID
	Unplaced   []Job         // restarts and replicas that have no node
	LacksVoter bool          // a voter is down or missing, and a compute-only node could stand in

	// Queue returns the nodes that the batch queue needs, each with a job that it needs it for. It takes from spare only what
	// starts more jobs, and prefers the first.
	Queue func(spare []ids.Node) map[ids.Node]ids.Job
	// Obstacle asks a node why it cannot sleep. It is costly, and called only when nothing else keeps the node awake.
	Obstacle func(ids.Node) string
}

// Decision is the phase that a node should have, which is mostly the one that it has.
type Decision struct {
	Node   ids.Node
	Phase  Phase
	Reason string
	Failed bool // it did not wake
}

// Planner remembers for how long conditions have held. The zero value is ready; a new leader starts with one.
type Planner struct {
	since  map[condition]time.Duration
	smooth map[ids.Node]float64 // average of UsedCPUs
	last   time.Duration
}

type condition struct {
	node ids.Node
	what string
}

// round is one call of Plan.
type round struct {
	*Inputs
	before, after Planner
	advising      bool
	needs         map[ids.Node]string // why nodes should be awake
}

// Plan returns a decision for each node, in their order. Call it about once a second.
func (p *Planner) Plan(in *Inputs) []Decision {
	r := &round{Inputs: in, before: *p}
	decisions := r.run()
	*p = r.after
	return decisions
}

// Advise returns what Plan would decide in automatic mode if the present load lasted.
func Advise(in Inputs) []Decision {
	in.Auto = true
	return (&round{Inputs: &in, advising: true}).run()
}

// held notes that a condition holds in this round, and returns for how long it has held in every round.
func (r *round) held(node ids.Node, what string) time.Duration {
	c := condition{node, what}
	since, ok := r.before.since[c]
	if !ok {
		since = r.Now
	}
	r.after.since[c] = since
	return r.Now - since
}

func (r *round) lasts(node ids.Node, what string, d time.Duration) bool {
	return r.advising || r.held(node, what) >= d
}

func (r *round) run() []Decision {
	r.after = Planner{since: map[condition]time.Duration{}, smooth: map[ids.Node]float64{}, last: r.Now}
	weight := min(1, float64(r.Now-r.before.last)*smoothing/float64(max(r.Idle, 1)))
	for _, n := range r.Nodes {
		r.after.smooth[n.ID] = n.UsedCPUs
		if was, ok := r.before.smooth[n.ID]; ok {
			r.after.smooth[n.ID] = was + weight*(n.UsedCPUs-was)
		}
	}
	r.findNeeds()
	decisions := make([]Decision, len(r.Nodes))
	var leaving []ids.Node
	for i := range slices.Backward(r.Nodes) { // the last to wake is the first to sleep
		if n := &r.Nodes[i]; n.Phase != Awake {
			decisions[i] = r.resting(n)
		} else if decisions[i] = r.awake(n, leaving); decisions[i].Phase == Draining {
			leaving = append(leaving, n.ID)
		}
	}
	return decisions
}

// resting decides about a node that is not awake.
func (r *round) resting(n *Node) Decision {
	need := r.needs[n.ID]
	if n.Manual && n.Phase == Draining && !n.Votes {
		need = ""
	}
	switch {
	case n.Phase == Draining && cmp.Or(n.Exempt(), need) != "":
		return Decision{Node: n.ID, Phase: Awake, Reason: cmp.Or(n.Exempt(), need)}
	case n.Phase == Asleep && need != "" && r.lasts(n.ID, "needed", waitingFor):
		return Decision{Node: n.ID, Phase: Waking, Reason: need}
	case n.Phase == Waking && r.held(n.ID, "waking") >= r.Timeout:
		return Decision{Node: n.ID, Phase: Asleep, Reason: fmt.Sprintf("did not wake within %v", r.Timeout), Failed: true}
	}
	return Decision{Node: n.ID, Phase: n.Phase, Reason: n.Reason}
}

// awake decides about a node that is awake. This round has already chosen those in leaving.
func (r *round) awake(n *Node, leaving []ids.Node) Decision {
	stay := func(why string) Decision { return Decision{Node: n.ID, Reason: why} }
	switch {
	case n.Exempt() != "":
		return stay(n.Exempt())
	case !r.Auto:
		return stay(switchedOff)
	case n.Failure != "":
		return stay("it " + n.Failure)
	case n.Withdrawn:
		return stay("it is drained, joining or leaving")
	case !n.Measured:
		return stay("its load is not known")
	case r.needs[n.ID] != "":
		return stay(r.needs[n.ID])
	}
	leaving = append(slices.Clone(leaving), n.ID)
	mean := r.use(leaving, func(n *Node) float64 { return r.after.smooth[n.ID] })
	now := r.use(leaving, func(n *Node) float64 { return n.UsedCPUs })
	switch {
	case !mean.low():
		return stay(mean.without())
	case !r.lasts(n.ID, dispensable, r.Idle):
		return stay(fmt.Sprintf("the load has not been low for %v yet", r.Idle))
	case !now.low():
		return stay(now.without())
	}
	delete(r.after.since, condition{n.ID, dispensable}) // whatever the outcome, the next attempt waits again
	if why := r.Obstacle(n.ID); why != "" {
		return stay(why)
	}
	return Decision{Node: n.ID, Phase: Draining, Reason: "the load is low: " + now.without()}
}

const (
	dispensable = "dispensable"
	switchedOff = "automatic power management is off"
)

// use is the part of some nodes that the work takes.
type use struct {
	nodes       int
	cpu, memory float64
}

func (u use) low() bool  { return u.nodes > 0 && u.cpu <= lowCPU && u.memory <= lowMemory }
func (u use) high() bool { return u.cpu >= highCPU || u.memory >= highMemory }

func (u use) String() string {
	return fmt.Sprintf("%.0f%% of their CPUs and %.0f%% of their memory", 100*u.cpu, 100*u.memory)
}

func (u use) without() string {
	if u.nodes == 0 {
		return "no other node takes jobs"
	}
	return fmt.Sprintf("without it, the others use %v", u)
}

// use spreads all work, including that of draining nodes, over the nodes that serve and are not leaving.
func (r *round) use(leaving []ids.Node, usedCPUs func(*Node) float64) (u use) {
	var cpus, memory float64
	for i := range r.Nodes {
		n := &r.Nodes[i]
		if n.serves() || n.Phase == Draining {
			u.cpu += usedCPUs(n)
			u.memory += float64(n.UsedMemory)
		}
		if n.serves() && !slices.Contains(leaving, n.ID) {
			u.nodes++
			cpus += n.CPUs
			memory += float64(n.Memory)
		}
	}
	if cpus == 0 {
		return use{}
	}
	return use{u.nodes, u.cpu / cpus, u.memory / max(memory, 1)}
}
