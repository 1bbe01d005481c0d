package replicas

import (
	"iter"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
)

// Voters yields the voters of every group, as the local replica knows them or else as the catalog does.
func (rs *Set) Voters() iter.Seq2[ids.Group, []ids.Node] {
	return func(yield func(ids.Group, []ids.Node) bool) {
		if rs.host == nil || !yield(ids.RecordGroup, rs.StateVoters()) {
			return
		}
		for _, v := range rs.cfg.Catalog.AllVolumes() {
			voters := v.Placement.Voters
			if r := rs.current(v.ID); r != nil {
				voters = r.Status().Voters
			}
			if !yield(v.ID.Group(), voters) {
				return
			}
		}
	}
}

// Current reports whether this node has a filled replica of a volume, which may be a witness's, and is to keep it.
func (rs *Set) Current(v ids.Volume) bool { return rs.current(v) != nil }

// Candidate converts a server node or witness for package voters, apart from its liveness.
func Candidate(m state.Member) voters.Member {
	return voters.Member{ID: m.ID, Witness: !m.Keeps(), Leaving: m.State == state.Leaving, Domain: m.Labels["failure-domain"]}
}

// Placed converts the volumes' placements for package voters.
func Placed(volumes []state.Volume) []voters.Volume {
	out := make([]voters.Volume, len(volumes))
	for i := range volumes {
		v := &volumes[i]
		out[i] = voters.Volume{ID: v.ID, Voters: v.Placement.Voters, Target: v.Placement.Target}
	}
	return out
}

// PlaceNew returns the voters for a new volume. They have a majority if the cluster state's have.
func (rs *Set) PlaceNew() []ids.Node {
	var members []voters.Member
	loads := rs.Census().Planned
	for _, m := range rs.cfg.Catalog.Members() {
		if m.Role != state.RoleClient {
			c := Candidate(m)
			c.Alive = m.State != state.Joining && rs.cfg.Alive(m.ID) && !rs.cfg.Catalog.Resting(m.ID)
			c.Alive = c.Alive && rs.cfg.Catalog.Maintenance(m.ID, time.Now()).IsZero() // it is about to go down
			c.Load = loads[m.ID]
			members = append(members, c)
		}
	}
	return voters.Place(members, nil, rs.StateVoters())
}
