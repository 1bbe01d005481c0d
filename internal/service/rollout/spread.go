package rollout

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// Layout says where a service's replicas are.
type Layout struct {
	Service *servicestate.Service
	Nodes   map[ids.Job]ids.Node // of the replicas that have one
	Domains map[ids.Node]string  // of all nodes that run jobs; "": the node is a failure domain of its own

	Partners []ids.Node // of the services that a single replica should join, the best first
	Only     []ids.Node // if not nil, all others are excluded
}

// Crowding ranks the nodes for a replica: by the other replicas on the node, and then by those in its failure domain.
// Lower is better, and a negative rank excludes the node.
func (l Layout) Crowding(job ids.Job) map[ids.Node]int {
	s, scale := l.Service, len(l.Service.Replicas)+1
	onNode, inDomain, taken := map[ids.Node]int{}, map[string]int{}, map[ids.Node]bool{}
	for _, r := range s.Replicas {
		n := l.Nodes[r.Job]
		if n == 0 || r.Job == job {
			continue
		}
		if v := s.VersionOf(&r); v != nil && v.OnePerNode() && s.Current.OnePerNode() {
			taken[n] = true
		}
		if Stays(s, &r) {
			onNode[n]++
			inDomain[l.Domains[n]]++
		}
	}
	ranks := map[ids.Node]int{}
	for n, domain := range l.Domains {
		switch {
		case taken[n], l.Only != nil && !slices.Contains(l.Only, n):
			ranks[n] = -1
		case len(l.Partners) > 0 && s.Crashes > ToleratedCrashes && n == s.Failure.Node: // better apart than never running
			ranks[n] = len(l.Partners) + 1
		case slices.Contains(l.Partners, n):
			ranks[n] = slices.Index(l.Partners, n)
		case len(l.Partners) > 0:
			ranks[n] = len(l.Partners)
		case s.Crashes > 1 && n == s.Failure.Node: // the node may be the cause
			ranks[n] = scale * scale
		case domain == "":
			ranks[n] = onNode[n]*scale + onNode[n]
		default:
			ranks[n] = onNode[n]*scale + inDomain[domain]
		}
	}
	return ranks
}

// MostCrowded returns the replica with the worst rank, and ranks that exclude every node which is no better for it.
// The job is 0 if no node is better.
func (l Layout) MostCrowded() (job ids.Job, ranks map[ids.Node]int) {
	worst, better := 0, false
	for _, r := range l.Service.Replicas {
		if its := l.Crowding(r.Job); its[l.Nodes[r.Job]] > worst {
			job, ranks, worst = r.Job, its, its[l.Nodes[r.Job]]
		}
	}
	for n, rank := range ranks {
		if rank >= worst {
			ranks[n] = -1
		}
		better = better || ranks[n] >= 0
	}
	if !better {
		return 0, nil
	}
	return job, ranks
}

// Settled reports whether the record shows exactly the wanted replicas, all current and ready.
func Settled(s *servicestate.Service) bool {
	for _, r := range s.Replicas {
		if !r.Ready || !Stays(s, &r) {
			return false
		}
	}
	return len(s.Replicas) == s.Needed() && !s.Removing && (s.Current.Proven || s.Needed() == 0)
}
