package policy

import "slices"

// Policy names a way of pricing.
type Policy string

// The policies. "The paper" is Amir, Awerbuch, Barak, Borgstrom and Keren, An
// Opportunity Cost Approach for Job Assignment in a Scalable Computing Cluster,
// IEEE TPDS 11(7), 2000.
const (
	// Unum prices a place by the CPU time that others lose there and the job lacks,
	// a second being worth less to a job the more it has used (market.unum). Jobs
	// move. That worth is the index of Gittins, 1979, for service times of which
	// half of those that have lasted t last 2t: Harchol-Balter and Downey,
	// Exploiting Process Lifetime Distributions for Dynamic Load Balancing, TOCS 15(3), 1997.
	Unum Policy = "unum"
	// EPVM takes the least marginal cost, the cost of a node being the sum of
	// n^(used/available) over its resources. Nothing moves. The paper.
	EPVM Policy = "e-pvm"
	// DPVM is EPVM for jobs whose demands are not known: it takes the least slope of
	// the cost. "Differential PVM" in the authors' slides of May 2000.
	DPVM Policy = "d-pvm"
	// EMosix is EPVM on arrival; later a job moves to where its price is less. The
	// paper.
	EMosix Policy = "e-mosix"
	// Mosix starts a job at home and moves it to where the load per speed is less
	// by more than a threshold and its memory fits. Barak and La'adan, The MOSIX
	// Multicomputer Operating System for High Performance Cluster Computing, FGCS
	// 13, 1998, as the paper sums it up.
	Mosix Policy = "mosix"
	// LeastLoadedSpeed takes the least load per CPU and speed: the greedy rule on
	// related machines, Aspnes, Azar, Fiat, Plotkin and Waarts, JACM 44(3), 1997.
	LeastLoadedSpeed Policy = "least-loaded-speed"
	// LeastLoaded takes the least load per CPU: the greedy rule on equal machines,
	// Graham, Bounds for Certain Multiprocessing Anomalies, 1966.
	LeastLoaded Policy = "least-loaded"
	// BestFit takes of the nodes with a free CPU the one that is left with the least
	// memory; if there is none, the least loaded. Packing as in section 3.2 of Verma
	// and others, Large-scale cluster management at Google with Borg, EuroSys 2015.
	BestFit Policy = "best-fit"
	// RoundRobin takes each node in turn, those without the memory last.
	RoundRobin Policy = "round-robin"
	// PVM takes each node in turn, whatever its state, as PVM 3 does. The paper.
	PVM Policy = "pvm"
	// Random draws a node.
	Random Policy = "random"
)

// Setting is the key of the cluster's record under which the policy in force stands.
const Setting = "settings/policy"

// Policies returns the names that Decide knows, the default first.
func Policies() []Policy {
	return []Policy{Unum, EPVM, DPVM, EMosix, Mosix, LeastLoadedSpeed, LeastLoaded, BestFit, RoundRobin, PVM, Random}
}

// Known returns p, or the default if there is no such policy.
func (p Policy) Known() Policy {
	if slices.Contains(Policies(), p) {
		return p
	}
	return Policies()[0]
}

// Moves reports whether p moves jobs that run.
func (p Policy) Moves() bool { return p == Unum || p == EMosix || p == Mosix }

// ByLoad reports whether p looks at the loads when it places a new job.
func (p Policy) ByLoad() bool {
	return p.byMemory() || p == LeastLoaded || p == LeastLoadedSpeed || p == BestFit
}

// byMemory reports whether more memory in use makes a node dearer.
func (p Policy) byMemory() bool { return p == Unum || p == EPVM || p == DPVM || p == EMosix }
