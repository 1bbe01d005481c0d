package policy

import (
	"math"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// Constants of the rules.
const (
	// StaleAfter is the age past which a node's load is not placed by: six
	// samples missed, about when failure detection takes the node for dead.
	StaleAfter = 3 * time.Second
	// Tie is by how much of a CPU another node may be dearer under Unum and still
	// count as equal: more than the noise of an idle machine, a tenth of a running
	// job or some hundred MiB of memory. A job that runs moves for more than that.
	Tie = 0.08
	// Few is the number of nodes up to which Unum looks at all.
	Few = 8

	// What a job of unknown demand is priced for: one CPU, the memory of one run of
	// a compiler, little disk and network.
	nominalCPUs   = 1         // CPUs a job of unknown demand is priced for
	nominalMemory = 256 << 20 // bytes of memory it is priced for, on a large machine
	nominalPart   = 1.0 / 16  // part of a machine's memory it is priced for at most
	nominalDisk   = 64 << 20  // bytes of disk it is priced for
	nominalNet    = 1 << 20   // bytes a second it is priced for

	// leastCPUs is the part of a CPU below which a node gets no jobs.
	leastCPUs = 0.01

	// thrash is how much slower a node gets that has no memory left: the figure of
	// the model's authors.
	thrash = 10
	// thrashing is the MemStall from which a node counts as having none left.
	thrashing = 0.2

	// What is the choice of Unum's authors; in simulation none of it matters much.

	ownWeight   = 1.5 // how much more what the job lacks counts under Unum than what others lose
	spareMemory = 0.5 // CPUs that a unit of the marginal cost of memory is worth to Unum
	freeze      = 0.1 // seconds that a move takes besides copying memory, until they are measured
	payback     = 5   // seconds in which a move, or fetching data, must have paid for itself

	// mosixMargin is the part by which the load elsewhere must be less for Mosix to
	// move a job: the best of those tried.
	mosixMargin = 0.1

	// The base and the exponent are bounded so that no price overflows.
	maxNodes = 1e6 // the base of prices: nodes
	maxUse   = 16  // the exponent of prices: use of a resource, as a part of what there is
)

// Load is what a home knows of one node. Zero in a total means unknown: the
// resource is not priced.
type Load struct {
	Node      ids.Node `cbor:"1,keyasint" json:"-"`
	CPUs      float64  `cbor:"2,keyasint" json:"cpus"`                                // usable, may be a fraction
	Speed     float64  `cbor:"3,keyasint,omitempty" json:"speed"`                     // of one CPU; 1 is usual, 0 unknown
	Runnable  float64  `cbor:"4,keyasint,omitempty" json:"runnable"`                  // threads running or ready to
	Used      float64  `cbor:"5,keyasint,omitempty" json:"cpu_used"`                  // part of CPUs in use, 0 to 1
	MemTotal  uint64   `cbor:"6,keyasint,omitempty" json:"memory_total_bytes"`        //
	MemUsed   uint64   `cbor:"7,keyasint,omitempty" json:"memory_used_bytes"`         // what cannot be had for a job
	DiskTotal uint64   `cbor:"8,keyasint,omitempty" json:"disk_total_bytes"`          //
	DiskUsed  uint64   `cbor:"9,keyasint,omitempty" json:"disk_used_bytes"`           //
	NetMax    uint64   `cbor:"10,keyasint,omitempty" json:"network_max_bytes_second"` //
	NetUsed   uint64   `cbor:"11,keyasint,omitempty" json:"network_bytes_second"`     // in and out

	// MemStall is the part of the last seconds in which something waited for
	// memory (the kernel's pressure figure); a node that stalls much counts as thrashing.
	MemStall float64 `cbor:"15,keyasint,omitempty" json:"memory_stall"`

	// Age is how old the sample is where the decision is made.
	Age time.Duration `cbor:"12,keyasint,omitempty" json:"age_ns"`
	// What this home has placed there that the sample cannot know yet.
	PendingJobs   float64 `cbor:"13,keyasint,omitempty" json:"pending_jobs"`
	PendingMemory uint64  `cbor:"14,keyasint,omitempty" json:"pending_memory_bytes"`

	// Jobs by the CPU seconds that they have used, as far as they are known.
	Ages  Ages `cbor:"16,keyasint,omitzero" json:"ages,omitzero"`  // those that run there
	Ended Ages `cbor:"17,keyasint,omitzero" json:"ended,omitzero"` // those that ended there of late

	// Stored is how many bytes of the disk in use are the tree's content: no price depends on it.
	Stored uint64 `cbor:"19,keyasint,omitempty" json:"stored_bytes,omitempty"`

	Counts []Count `cbor:"18,keyasint,omitempty" json:"counts,omitempty"` // whatever else can be counted

	Processor string `cbor:"20,keyasint,omitempty" json:"processor,omitempty"` // see Runs

	// Reclaimed says that the machine's owner is using it, so it runs only jobs that were started on it.
	Reclaimed bool `cbor:"21,keyasint,omitempty" json:"reclaimed,omitempty"`

	Disks Disks `cbor:"22,keyasint,omitzero" json:"-"`
}

// Disks is what a node with extra data disks reports for health conditions. No price depends on it.
type Disks struct {
	PrimaryTotal uint64        `cbor:"1,keyasint,omitempty"` // bytes of the data directory's disk
	PrimaryFree  uint64        `cbor:"2,keyasint,omitempty"`
	Problems     []DiskProblem `cbor:"3,keyasint,omitempty"`
}

// DiskProblem describes a disk that has failed, is loading, or else is retiring.
type DiskProblem struct {
	Path    string `cbor:"1,keyasint"`
	Failed  bool   `cbor:"2,keyasint,omitempty"`
	Detail  string `cbor:"3,keyasint,omitempty"`
	Loading bool   `cbor:"4,keyasint,omitempty"`
}

// Count is a resource with a name of which a node has some and a job needs some:
// licences, accelerators.
type Count struct {
	Name  string `cbor:"1,keyasint" json:"name"`
	Total uint64 `cbor:"2,keyasint,omitempty" json:"total,omitempty"` // of a node
	Used  uint64 `cbor:"3,keyasint,omitempty" json:"used,omitempty"`  // of a node; by a job: what it needs
}

// Jobs is the CPU load: what runs or wants to, whichever of the moment's count
// and the average use is greater, and what is on its way there.
func (l *Load) Jobs() float64 { return max(l.Runnable, l.Used*l.CPUs) + l.PendingJobs }

// Sharers is the number of jobs that share each CPU, which Limit observes. A fraction of a CPU counts as one slow CPU.
func (l *Load) Sharers() float64 { return min(l.Jobs(), l.PerCPU()) }

// PerCPU is Jobs for each CPU.
func (l *Load) PerCPU() float64 {
	if l.CPUs <= 0 {
		return 0
	}
	return l.Jobs() / l.CPUs
}

// Stale reports whether the sample is too old to place by.
func (l *Load) Stale() bool { return l.Age > StaleAfter }

// memory is the memory in use or promised; that can be more than there is.
func (l *Load) memory() uint64 {
	if l.MemUsed+l.PendingMemory < l.MemUsed {
		return math.MaxUint64
	}
	return l.MemUsed + l.PendingMemory
}

// free is the memory that is left.
func (l *Load) free() uint64 { return l.MemTotal - min(l.memory(), l.MemTotal) }

// Demand is what a job is going to use; 0 is unknown.
type Demand struct {
	CPUs   float64 `cbor:"1,keyasint,omitempty" json:"cpus"`
	Memory uint64  `cbor:"2,keyasint,omitempty" json:"memory_bytes"`

	Age    float64    `cbor:"3,keyasint,omitempty" json:"age_seconds,omitempty"` // CPU seconds used so far; 0: a new job
	Data   []Bytes    `cbor:"4,keyasint,omitempty" json:"data,omitempty"`        // what it is going to read, by where that lies or is cached
	Talk   []Exchange `cbor:"5,keyasint,omitempty" json:"talk,omitempty"`        // with jobs there
	Counts []Count    `cbor:"6,keyasint,omitempty" json:"counts,omitempty"`      // what else it needs
	Fits   bool       `cbor:"7,keyasint,omitempty" json:"fits,omitempty"`        // Memory must be free: else it is only slower there

	Processor string `cbor:"8,keyasint,omitempty" json:"processor,omitempty"` // that the node must have; empty: any

	Reads []Read `cbor:"9,keyasint,omitempty" json:"reads,omitempty"` // of a running job

	// Overhead is the seconds that moving the job takes besides copying its memory, as its node has measured them.
	Overhead float64 `cbor:"10,keyasint,omitempty" json:"move_overhead_seconds,omitempty"`

	// Child marks an invocation of a spread program. Its parent starts a fixed number of them, and the prices of all
	// overloaded nodes are nearly equal. So a tie goes to the least loaded node, or they would all queue up at home.
	Child bool `cbor:"11,keyasint,omitempty" json:"child,omitempty"`
}

// Bytes are bytes that lie on a node.
type Bytes struct {
	Node  ids.Node `cbor:"1,keyasint" json:"node"`
	Bytes uint64   `cbor:"2,keyasint" json:"bytes"`
}

// Inputs is everything a decision depends on.
type Inputs struct {
	Policy  Policy     `cbor:"1,keyasint"`           // empty: the first of Policies
	Home    ids.Node   `cbor:"2,keyasint,omitempty"` // where the job was asked for
	Seed    uint64     `cbor:"3,keyasint,omitempty"` // drawn once per request
	Turn    uint64     `cbor:"4,keyasint,omitempty"` // the home's count of placements, for RoundRobin and PVM
	Nodes   int        `cbor:"5,keyasint,omitempty"` // n; 0: as many as Loads
	Limit   float64    `cbor:"6,keyasint,omitempty"` // L, from Limit.Value; 0: from Loads alone
	Demand  Demand     `cbor:"7,keyasint,omitempty"`
	Loads   []Load     `cbor:"8,keyasint,omitempty"`
	Exclude []ids.Node `cbor:"9,keyasint,omitempty"`  // nodes that have refused this job
	At      ids.Node   `cbor:"10,keyasint,omitempty"` // where the job runs now; 0: nowhere yet
	NotOn   []ids.Node `cbor:"11,keyasint,omitempty"` // nodes that whoever asked has left out
	NoRoom  []ids.Node `cbor:"12,keyasint,omitempty"` // nodes to which the queue does not let the job move
	Crowded []ids.Node `cbor:"70,keyasint,omitempty"` // nodes that are left out to spread a service's replicas
}

// Names of the columns of prices.
const (
	CPU     = "cpu"
	Memory  = "memory"
	Disk    = "disk"
	Network = "network"
	Moving  = "move"  // what it costs to leave the node where the job runs
	Data    = "data"  // bytes that would have to come from elsewhere
	Reads   = "reads" // waiting for other nodes' disks
	Talk    = "talk"  // talking with jobs elsewhere
	Turns   = "turn"  // RoundRobin, PVM: turns to go
	Draw    = "draw"  // Random
)

// ResourcePrice is one term of a price.
type ResourcePrice struct {
	Resource string  `cbor:"1,keyasint" json:"resource"`
	Price    float64 `cbor:"2,keyasint" json:"price"`
}

// Price is what a job costs on one node, or why it may not run there.
type Price struct {
	Node    ids.Node        `cbor:"1,keyasint"`
	Prices  []ResourcePrice `cbor:"2,keyasint,omitempty"`
	Total   float64         `cbor:"3,keyasint,omitempty"`
	Refused string          `cbor:"4,keyasint,omitempty"` // the reason; empty: it may
}

// Of returns the price's term for a resource, and whether it has one.
func (p Price) Of(resource string) (float64, bool) {
	for _, r := range p.Prices {
		if r.Resource == resource {
			return r.Price, true
		}
	}
	return 0, false
}

// Decision is where a job goes and why.
type Decision struct {
	Chosen     ids.Node `cbor:"1,keyasint,omitempty"` // 0: no node may take it
	RunnerUp   ids.Node `cbor:"2,keyasint,omitempty"` // 0: there was no other choice
	Policy     Policy   `cbor:"3,keyasint"`
	Seed       uint64   `cbor:"4,keyasint,omitempty"`
	Candidates []Price  `cbor:"5,keyasint,omitempty"` // cheapest first, the refused last
	// Inputs is what the decision follows from: made sane, and with the loads of
	// only those nodes that were looked at.
	Inputs Inputs `cbor:"6,keyasint"`
}

// candidate returns the price of n.
func (d Decision) candidate(n ids.Node) Price {
	for _, p := range d.Candidates {
		if p.Node == n {
			return p
		}
	}
	return Price{}
}
