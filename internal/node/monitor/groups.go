package monitor

import (
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/member/health"
)

// soundGroups remembers the replicas with which nothing was wrong, so that thousands of idle ones cost a comparison each.
type soundGroups struct {
	mu     sync.Mutex
	seats  []voters.Member // that they were judged with
	wanted int
	at     map[ids.Group]position
}

// position differs after anything that can give a sound replica a condition, other than a change of the members.
type position struct {
	term, commit, applied uint64
	leader, contradicts   ids.Node
}

// positionOf also reports whether a replica stays as it is while time passes.
func positionOf(st *multiraft.Status, missed func(ids.Node) bool) (_ position, steady bool) {
	steady = st.Leader != 0
	for n, p := range st.Progress {
		steady = steady && (p.Match >= st.Commit || missed(n))
	}
	return position{st.Term, st.Commit, st.Applied, st.Leader, st.Contradicts}, steady
}

// groups describes the groups that may have a condition. in has the members and the wanted number of voters.
func (mo *Monitor) groups(in *health.Input, seats []voters.Member) (out []health.Group) {
	s := &mo.sound
	s.mu.Lock()
	defer s.mu.Unlock()
	all := mo.cfg.Replicas.All()
	if !slices.Equal(seats, s.seats) || in.Wanted != s.wanted || s.at == nil || len(s.at) > 2*len(all) { // the last drops erased ones
		s.seats, s.wanted, s.at = seats, in.Wanted, map[ids.Group]position{}
	}
	dead := map[ids.Node]bool{}
	for _, m := range seats {
		dead[m.ID] = !m.Alive
	}
	for _, g := range all {
		st := g.Status()
		at, steady := positionOf(&st, func(n ids.Node) bool { return dead[n] })
		v, is := st.Group.Volume()
		if steady && s.at[st.Group] == at && (mo.cfg.Refs == nil || !mo.cfg.Refs.IndexWrong(v)) { // that needs no entry
			continue
		}
		x, _ := mo.cfg.Replicas.Record(v)
		if awaited := v == 0 && x.Placement.Everywhere(); is && !awaited && !mo.cfg.Replicas.Current(v) {
			continue
		}
		h := mo.groupHealth(g, &st, &x)
		if h.Leader == 0 && h.Leaderless < health.SilentFor && x.State != state.VolumeMounted {
			continue // it has just begun, or ends
		}
		h.Unreplaced = voters.Unreplaced(voters.Group{Leader: h.Leader, Voters: h.Voters}, seats)
		if steady && health.Sound(in, h) {
			s.at[st.Group] = at
		} else {
			out = append(out, h)
		}
	}
	stopped := mo.stoppedVolumes()
	if len(stopped) == 0 || stopped[0].ID != ids.RootGroup {
		out = append(out, mo.growingRoot(in.Wanted)...)
	}
	return append(out, stopped...)
}

// growingRoot describes the root volume if it has too few voters and no replica here. A joining node is thus healthy only
// when the files tolerate as many losses as the cluster's size promises.
func (mo *Monitor) growingRoot(wanted int) []health.Group {
	root := mo.cfg.Catalog.RootVolume()
	voters := root.Placement.Voters
	if len(voters) == 0 || len(voters) >= wanted || mo.cfg.Replicas.Current(0) {
		return nil
	}
	// Most voters are alive, and only they can tell that none leads.
	return []health.Group{{ID: ids.RootGroup, Name: volumeName(&root), Leader: voters[0], Voters: voters}}
}

// stoppedVolumes describes the volumes without a local replica of whose voters no majority is alive.
func (mo *Monitor) stoppedVolumes() (out []health.Group) {
	dead := mo.cfg.Replicas.Census().Listed
	if maps.DeleteFunc(dead, func(n ids.Node, _ int) bool { return mo.cfg.Tracker.Alive(n) }); len(dead) == 0 {
		return nil
	}
	all := mo.cfg.Catalog.AllVolumes()
	for i := range all {
		v, alive := &all[i], 0
		for _, n := range v.Placement.Voters {
			if dead[n] == 0 {
				alive++
			}
		}
		if voters := v.Placement.Voters; len(voters) > 0 && 2*alive <= len(voters) && !mo.cfg.Replicas.Current(v.ID) {
			out = append(out, health.Group{ID: v.ID.Group(), Name: volumeName(v), Voters: voters})
		}
	}
	return out
}

func volumeName(v *state.Volume) string {
	if v.Name == state.RootVolume {
		return "the root volume"
	}
	return "volume " + v.Name
}

// groupHealth describes a replica. v is the group's volume, if it has one.
func (mo *Monitor) groupHealth(g *multiraft.Group, st *multiraft.Status, v *state.Volume) health.Group {
	h := health.Group{ID: g.ID(), Name: "the cluster state", Leader: st.Leader, Voters: st.Voters, Commit: st.Commit, Applied: st.Applied,
		LogAim: mo.cfg.Replicas.Host().LogAim(), Contradicts: st.Contradicts, Leaderless: mo.cfg.Replicas.LeaderlessFor(g.ID())}
	h.LogBytes, _ = g.LogSize()
	_, is := g.ID().Volume()
	if is {
		h.Name = volumeName(v)
	}
	if is && mo.cfg.Refs != nil {
		h.WrongIndex = mo.cfg.Refs.IndexWrong(v.ID)
		if percent, err := mo.cfg.Refs.IndexProgress(g); err == nil {
			h.Unindexed = 100 - percent
		}
	}
	if len(st.Progress) > 0 {
		h.Replicas = make(map[ids.Node]health.Replica, len(st.Progress))
		for p, x := range st.Progress {
			h.Replicas[p] = health.Replica{Match: x.Match, Lag: x.Lag, Snapshot: x.State == "snapshot"}
		}
	}
	return h
}
