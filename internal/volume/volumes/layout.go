package volumes

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/gossip"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/member/replicas"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/placement"
)

// LayoutConfig holds the dependencies of a Layout.
type LayoutConfig struct {
	Self     ids.Node
	Gossip   *gossip.Members
	Catalog  *catalog.Catalog
	Replicas *replicas.Set
	Tracker  *members.Tracker
}

// Layout says which nodes keep which blocks, as far as this node knows.
type Layout struct {
	cfg LayoutConfig

	unseated atomic.Pointer[[]ids.Node]
	byVoters atomic.Pointer[catalog.Placement] // cached, for a cluster without a placement table
}

// NewLayout creates the Layout.
func NewLayout(cfg LayoutConfig) *Layout { return &Layout{cfg: cfg} }

// Unseated returns the cluster state's voters if this node is leaving and is in no group any more, and otherwise nil.
// Such a node accepts no blocks, and its own replica may never learn of these voters.
func (ly *Layout) Unseated() *[]ids.Node { return ly.unseated.Load() }

// SetUnseated sets the result of Unseated.
func (ly *Layout) SetUnseated(voters *[]ids.Node) { ly.unseated.Store(voters) }

// ReplaceUnseated is SetUnseated, provided that the value is still old.
func (ly *Layout) ReplaceUnseated(old, voters *[]ids.Node) { ly.unseated.CompareAndSwap(old, voters) }

// Current returns the placement in force: the table in the cluster state or, without one, all blocks on all
// storage voters.
func (ly *Layout) Current() *catalog.Placement {
	if p := ly.cfg.Catalog.Placement(); p != nil {
		return p
	}
	all := ly.Voters()
	p := ly.byVoters.Load()
	if p == nil || !slices.EqualFunc(p.Table.Nodes, all, func(a placement.Node, b ids.Node) bool { return a.ID == b }) {
		t := placement.Table{Copies: len(all)}
		for _, v := range all {
			t.Nodes = append(t.Nodes, placement.Node{ID: v, Weight: 1})
		}
		p = catalog.NewPlacement(t)
		ly.byVoters.Store(p)
	}
	return p
}

// Map returns the map of the current placement.
func (ly *Layout) Map() *placement.Map { return ly.Current().Map }

// Outdated reports whether the placement has yet to follow a volume's settings or a node's removal. Until then,
// the nodes do not know which blocks they lack.
func (ly *Layout) Outdated() bool {
	place, known := ly.Map(), ly.cfg.Catalog.Known()
	volumes := []ids.Volume{ids.MaxVolume} // it stands for all that have the defaults
	for _, s := range ly.cfg.Catalog.Layouts() {
		volumes = append(volumes, s.ID)
	}
	for _, v := range place.Table().Volumes {
		volumes = append(volumes, v.ID)
	}
	for _, v := range volumes {
		if place.Layout(v) != ly.cfg.Catalog.Settings(v).EC || place.Copies(v) < ly.Copies(v) {
			return true
		}
	}
	return slices.ContainsFunc(place.Keepers(), func(n ids.Node) bool { return !known[n].State.Belongs() })
}

// Keepers lists the nodes that keep the blocks after this one has left.
func (ly *Layout) Keepers(voters []ids.Node) []ids.Node {
	p := ly.cfg.Catalog.Placement()
	if p == nil {
		return slices.DeleteFunc(slices.Clone(voters), func(p ids.Node) bool { return !ly.cfg.Catalog.KeepsFiles(p) })
	}
	return p.Map.Keepers()
}

// Voters lists the cluster state's voters that store file contents.
func (ly *Layout) Voters() []ids.Node {
	voters := ly.cfg.Replicas.StateVoters()
	if v := ly.unseated.Load(); v != nil {
		voters = *v
	}
	return slices.DeleteFunc(slices.Clone(voters), func(p ids.Node) bool { return !ly.cfg.Catalog.KeepsFiles(p) })
}

// heardWithin is how long after the start a node that has not been heard from is not considered dead.
const heardWithin = 3 * time.Second

// Witnessed reports whether a live voter of the cluster state stores no files. Without such a voter, it is this
// node that may be cut off. It is false just after the start.
func (ly *Layout) Witnessed() bool {
	return ly.cfg.Tracker.Uptime() > heardWithin && slices.ContainsFunc(ly.cfg.Replicas.StateVoters(), func(p ids.Node) bool {
		return !ly.cfg.Catalog.KeepsFiles(p) && (p == ly.cfg.Self || ly.cfg.Gossip.IsAlive(p))
	})
}

// Writable reports whether enough storage nodes are alive to store a block.
func (ly *Layout) Writable() bool {
	live := 0
	for _, p := range ly.Map().Table().Nodes {
		if p.ID == ly.cfg.Self || ly.cfg.Gossip.IsAlive(p.ID) {
			live++
		}
	}
	return live >= block.Need(len(ly.Voters()), live, ly.Witnessed())
}

// Copies returns the number of copies of a volume's blocks, limited by the number of nodes.
func (ly *Layout) Copies(v ids.Volume) int {
	c := ly.cfg.Catalog.Settings(v).Copies
	if c == 0 {
		c, _ = ly.cfg.Catalog.Copies()
	}
	return min(max(c, ly.cfg.Catalog.Settings(v).EC.M+1), len(ly.Map().Table().Nodes))
}
