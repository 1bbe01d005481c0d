package policy

import (
	"math"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// The daemon and the simulator both move jobs through Balancer and Gate. Loads are noisy, migrations take time and
// may fail, and several nodes see the same idle node, so the rules here damp what the prices suggest.

// BalanceSetting is the key of the cluster's record that says which jobs the balancer moves. Package consent applies it.
const (
	BalanceSetting   = "settings/balance"
	BalanceOn        = "on"        // all jobs
	BalanceSubmitted = "submitted" // tasks of the queue other than Slurm and PBS scripts, and the jobs of BalanceMovable
	BalanceMovable   = "movable"   // jobs that are marked movable, or whose partition is; the default
	BalanceOff       = "off"       // none, as with any unknown value
)

// LookEvery is how often a node measures its jobs and looks for one to move.
const LookEvery = time.Second

const (
	// youngCPU is the seconds of computing and reading below which the balancer leaves a job alone: most end before a
	// move has paid. On an overloaded node, the seconds that the job would have had alone count too.
	youngCPU = 1
	// idleCPUs is the part of a CPU that a job must want to count as busy: others gain nothing by a move.
	idleCPUs = 0.1
	// settleCosts is how long a job stays after a move, in multiples of the time that a move takes.
	settleCosts = 5
	// settleAge is the same as a part of the job's age, so that old jobs do not follow every change of the load.
	settleAge = 0.25
	// settleAgain is the least that a job stays after its second move and each later one. A first move may prove wrong
	// and is soon corrected, but a young job would otherwise follow a shifting load from node to node.
	settleAgain = 60 * time.Second
	// settleMost is the longest that a job must stay.
	settleMost = 600 * time.Second
	// steadyLooks is at how many looks in a row a move must have been worth it.
	steadyLooks = 2
	// restMoved is how long a node moves nothing after a move, until its load shows it.
	restMoved = time.Second
	// restConfined is how long a node rests when the queue has no room for its jobs, because each question costs a
	// round of the queue's scheduler.
	restConfined = 2 * time.Second
	// restFailed is how long a node moves nothing after a failed move.
	restFailed = 15 * time.Second
	// restJob is how long the balancer leaves a job alone that did not move.
	restJob = 300 * time.Second
	// gateFor is how long a node waits for a job that it has admitted, before it admits another.
	gateFor = 120 * time.Second
	// gateRest is how long it admits none after an arrival: two samples of its load, and their delivery.
	gateRest = 3 * time.Second / 2
	// overheadHalfLife is how fast a node forgets that its moves were slow. Otherwise one stalled move would prevent
	// all later ones, and with them a new measurement.
	overheadHalfLife = 600 * time.Second
)

// Running is a job that runs on the node which balances.
type Running struct {
	Job    ids.Job
	Age    float64       // CPU seconds that it has used, on all nodes
	Use    float64       // CPUs that it has had of late
	Memory uint64        // bytes that it has
	Here   time.Duration // since when it is known to run on this node
	Moves  uint64        // how often it has moved
	Fixed  bool          // it must stay
	NotOn  []ids.Node    // where its user does not want it
	NoRoom []ids.Node    // where the queue does not let it go

	Reads  []Read  // of late; Wait sums requests, which may overlap
	Waited float64 // seconds that it has waited for other nodes while it ran here
	Drawn  Read    // what it read from this node's disk before it moved here

	Talk   []Exchange // of late; Wait sums requests and connections, which may overlap
	Joined Exchange   // with its partner before they came together on this node, Faded since
}

// wants is how many CPUs a job would use if it had them, on a node with that load.
func (j *Running) wants(l *Load) float64 {
	cpus := amount(j.Use) * max(l.Jobs()/max(l.CPUs, 1), 1)
	if l.CPUs < 1 && l.Jobs() >= 1 { // a job that takes all of a node's part of a CPU could use a whole one
		cpus = max(cpus, min(cpus/max(l.CPUs, leastCPUs), 1))
	}
	if l.MemStall > thrashing { // a job that waits for memory only looks idle
		return max(cpus, min(cpus*thrash, 1))
	}
	return cpus
}

// widths returns for how many CPUs each job of a node with that load is priced. The rest of the load counts as that of
// others, so a job that underestimated its width would flee from itself, on every node.
//
// The jobs can get less than the node's CPUs, as under a cpuset, or more, as on a node with a share of an idle machine.
// Each job therefore owns the part of the runnable threads that it has of the CPU time. The two are sampled at
// different instants, so a job also owns the load that no job explains, up to half of its width.
func widths(jobs []Running, l *Load) []float64 {
	threads, delivered := l.Jobs()-l.PendingJobs, 0.0
	for k := range jobs {
		delivered += amount(jobs[k].Use)
	}
	delivered = max(delivered, l.Used*l.CPUs, leastCPUs)
	all, unexplained := make([]float64, len(jobs)), math.Round(threads)
	for k := range jobs {
		j := &jobs[k]
		if j.wants(l) >= idleCPUs {
			all[k] = max(math.Ceil(amount(j.Use)-idleCPUs), math.Round(threads*amount(j.Use)/delivered), 1)
			unexplained -= all[k]
		}
	}
	for k, width := range all {
		if unexplained > 0 && unexplained <= width/2 {
			width += unexplained
		}
		all[k] = max(width, 1)
	}
	return all
}

// young reports whether a job that wants so many CPUs is too young to move.
func (j *Running) young(wants float64) bool {
	age := j.Age
	if j.Use > 0 {
		age *= wants / j.Use
	}
	return age+j.Waited < youngCPU
}

// settling reports whether a job has moved too recently to move again. A move takes so many seconds.
func (j *Running) settling(cost float64) bool {
	if j.Moves > 1 && j.Here < settleAgain {
		return true
	}
	return j.Moves > 0 && j.Here.Seconds() < min(max(settleCosts*cost, settleAge*(j.Age+j.Waited)), settleMost.Seconds())
}

// CountAges returns the ages of the busy ones among the jobs of a node with that load: a shell that
// waits loses nothing to another job, however young it is.
func CountAges(jobs []Running, l *Load) (a Ages) {
	for i := range jobs {
		if jobs[i].wants(l) >= idleCPUs {
			a.Add(jobs[i].Age, 1)
		}
	}
	return a
}

// Balancer is what a node remembers between its looks. The zero value has not looked yet. Times
// are since any fixed instant.
type Balancer struct {
	steady int                       // looks in a row that found a move
	until  time.Duration             // it rests
	failed map[ids.Job]time.Duration // until when they are left alone

	excess   float64       // seconds by which its moves took longer than freeze and their copying; may be negative
	measured time.Duration // when excess was last updated
}

// overhead returns the seconds that a move from this node takes besides copying memory.
func (b *Balancer) overhead(now time.Duration) float64 {
	return freeze + b.excess*math.Exp2(-float64(now-b.measured)/float64(overheadHalfLife))
}

// Best returns which of the jobs on in.At gains most by a move, among those that may move, and
// the decision about it; -1 if none gains. in's demand is not looked at.
func (b *Balancer) Best(now time.Duration, in Inputs, jobs []Running) (which int, best Decision) {
	which = -1
	at := slices.IndexFunc(in.Loads, func(l Load) bool { return l.Node == in.At })
	if at < 0 || !in.Policy.Known().Moves() {
		return which, best
	}
	here, overhead := in.Loads[at], b.overhead(now)
	measured := slices.Clone(in.Loads)
	measured[at].Ages = CountAges(jobs, &here)
	in.Loads = idealized(&in, measured, &Demand{})
	in.Demand, in.NotOn, in.NoRoom = Demand{Processor: here.Runs()}, nil, nil
	// Most jobs can go to the same nodes and see the same loads there, so they share one market.
	common, width := openFor(in), widths(jobs, &here)
	var chosen Inputs
	gain := 0.0
	for k := range jobs {
		j := &jobs[k]
		wants := j.wants(&here)
		if j.Fixed || j.young(wants) || wants+j.Waiting() < idleCPUs || now < b.failed[j.Job] ||
			j.settling(overhead+here.transfer(j.Memory)) {
			continue
		}
		m, d := common, Demand{CPUs: width[k], Memory: j.Memory, Age: amount(j.Age), Processor: here.Runs(),
			Reads: j.reads(), Talk: j.talk(measured), Overhead: overhead}
		if len(d.Reads)+len(j.NotOn)+len(j.NoRoom) > 0 || j.Waiting() > 0 {
			in.Loads, in.NotOn, in.NoRoom = idealized(&in, measured, &d), j.NotOn, j.NoRoom
			m = openFor(in)
		}
		m.in.Demand = d
		if i, saves := m.choose(); i >= 0 && saves > gain {
			which, chosen, gain = k, *m.in, saves
		}
	}
	if which >= 0 {
		best = Decide(chosen)
	}
	return which, best
}

// openFor returns the market in which Decide would price the job of in.
func openFor(in Inputs) *market {
	in = sane(in)
	loads, _ := looked(in)
	m := open(&in, loads)
	return &m
}

// Gain is by how much a job that runs is cheaper where it is to go, the move included; 0 if it stays.
func (d Decision) Gain() float64 {
	if d.Chosen == 0 || d.Inputs.At == 0 {
		return 0
	}
	return max(d.candidate(d.Inputs.At).Total-d.candidate(d.Chosen).Total, 0)
}

// Due takes the outcome of a regular look, whether Best has found a move, and reports whether
// that is to be made.
func (b *Balancer) Due(now time.Duration, found bool) bool {
	if !found || b.Resting(now) {
		b.steady = 0
		return false
	}
	b.steady++
	return b.steady >= steadyLooks
}

// Moved notes that the move of decision d has ended, and how long it took. Later moves are priced by that time.
func (b *Balancer) Moved(now, took time.Duration, d *Decision) {
	overhead := took.Seconds()
	if i := slices.IndexFunc(d.Inputs.Loads, func(l Load) bool { return l.Node == d.Chosen }); i >= 0 {
		overhead -= d.Inputs.Loads[i].transfer(d.Inputs.Demand.Memory)
	}
	// The limits keep one odd move from deciding the next ones.
	before := b.overhead(now)
	overhead = min(max(overhead, freeze/2), 2*before+1)
	b.excess, b.measured = (before+overhead)/2-freeze, now
	b.steady, b.until = 0, now+restMoved
}

// Confined notes that the queue allows none of the moves that would pay.
func (b *Balancer) Confined(now time.Duration) { b.steady, b.until = 0, max(b.until, now+restConfined) }

// Resting reports whether a regular look would lead to no move, whatever it found.
func (b *Balancer) Resting(now time.Duration) bool { return now < b.until }

// Refused notes that the queue had no room for a move after all.
func (b *Balancer) Refused(now time.Duration) { b.steady, b.until = 0, now+restFailed }

// Failed notes that the move of a job has failed.
func (b *Balancer) Failed(now time.Duration, job ids.Job) {
	b.Refused(now)
	b.Leave(now, job)
}

// Leave has a job left alone for a while: it cannot move as it is.
func (b *Balancer) Leave(now time.Duration, job ids.Job) {
	for id, until := range b.failed {
		if now >= until {
			delete(b.failed, id)
		}
	}
	if b.failed == nil {
		b.failed = map[ids.Job]time.Duration{}
	}
	b.failed[job] = now + restJob
}

// Gate lets the jobs that balancers send come to a node one at a time, so that several which see
// it idle do not all act on that. The zero value is open.
type Gate struct {
	from  ids.Node
	until time.Duration
}

// Enter reports whether a node may send a job now. It says Done when that is over, well or ill.
func (g *Gate) Enter(now time.Duration, from ids.Node) bool {
	if now < g.until {
		return false
	}
	g.from, g.until = from, now+gateFor
	return true
}

// Awaits reports whether a job from that node has been admitted and has not arrived yet.
func (g *Gate) Awaits(now time.Duration, from ids.Node) bool { return g.from == from && now < g.until }

// Done notes that the move of a node is over.
func (g *Gate) Done(now time.Duration, from ids.Node) {
	if g.from == from {
		g.from, g.until = 0, now+gateRest
	}
}
