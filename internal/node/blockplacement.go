package node

import (
	"context"
	"encoding/json"
	"hash/fnv"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/store/placement"
)

const (
	// placementSetting is the key of the record under which the placement table stands, once more
	// nodes have stored than a block has copies. Until then all storing voters keep everything.
	placementSetting = "settings/placement"
	// copiesSetting says how many nodes keep a block: 2 to maxCopies; defaultCopies if nobody has
	// said so, or what makes no sense.
	copiesSetting = "settings/copies"
	defaultCopies = 3
	maxCopies     = 5
)

// placed is a placement worked out, with what it was worked out from.
type placed struct {
	table placement.Table
	m     *placement.Map
	sum   uint64 // of the table: two nodes have the same if they go by the same
}

func newPlaced(t placement.Table) *placed {
	h := fnv.New64a()
	h.Write(encodeTable(t))
	return &placed{t, placement.NewMap(t), h.Sum64()}
}

func encodeTable(t placement.Table) []byte {
	b, err := json.Marshal(t)
	if err != nil {
		panic(err) // numbers and strings
	}
	return b
}

// decodeTable reads the setting. What is no table is none: all storing voters keep everything then.
func decodeTable(b []byte) (t placement.Table) {
	if json.Unmarshal(b, &t) != nil {
		return placement.Table{}
	}
	return t
}

// placing returns the placement in force, as this node knows it.
func (n *Node) placing() *placed {
	if p := n.tabled.Load(); p != nil {
		return p
	}
	all := n.storing()
	p := n.voting.Load()
	if p == nil || !slices.EqualFunc(p.table.Nodes, all, func(a placement.Node, b ids.Node) bool { return a.ID == b }) {
		t := placement.Table{Copies: len(all)}
		for _, v := range all {
			t.Nodes = append(t.Nodes, placement.Node{ID: v, Weight: 1})
		}
		p = newPlaced(t)
		n.voting.Store(p)
	}
	return p
}

func (n *Node) placement() *placement.Map { return n.placing().m }

// setPlacement makes the record's table what this node goes by.
func (n *Node) setPlacement(t placement.Table) {
	switch was := n.tabled.Load(); {
	case len(t.Nodes) == 0:
		n.tabled.Store(nil)
	case was == nil || !reflect.DeepEqual(was.table, t):
		n.tabled.Store(newPlaced(t))
	}
}

// arrange, on the node that leads the record, has it say who keeps which blocks, and reports
// whether it has changed that. A node that has been silent for a grace keeps none, if there are
// enough others that have not.
func (s *steward) arrange(ctx context.Context, members []state.Member) bool {
	n := s.n
	if time.Since(n.began) < settling {
		return false
	}
	var disks []placement.Disk
	for _, m := range members {
		if !m.Keeps() || m.State != state.Active {
			continue
		}
		since := s.silent[m.ID]
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: !since.IsZero() && time.Since(since) > n.grace}
		known := false
		if d.Size, known = s.disk(m.ID); !known && !d.Away {
			return false // soon it is
		}
		disks = append(disks, d)
	}
	var old placement.Table
	if p := n.tabled.Load(); p != nil {
		old = p.table
	}
	copies, err := n.copies()
	if err != nil {
		return false
	}
	own := ownCopies(*n.volumeSets.Load(), copies)
	least := copies
	for _, v := range own {
		least = min(least, v.Copies)
	}
	if len(old.Nodes) == 0 && len(disks) <= least { // all keep everything
		return false
	}
	next := placement.Plan(old, disks, copies)
	next.Volumes = own
	if reflect.DeepEqual(next, old) {
		return false
	}
	_, err = n.record.do(ctx, state.Command{Who: principal.Principal{Node: n.id}, Put: &state.Put{Key: placementSetting, Value: encodeTable(next)}})
	n.cfg.Log.Info("changing the block placement", "nodes", len(next.Nodes), "copies", next.Copies, "err", err)
	return err == nil
}

// copies returns how many nodes are to keep a block, unless something else was said for its volume.
func (n *Node) copies() (int, error) {
	k, err := n.record.view().Get(copiesSetting)
	if errs.Has(err, errs.NotFound) {
		return defaultCopies, nil
	}
	c, bad := strconv.Atoi(strings.TrimSpace(string(k.Value)))
	if bad != nil || c < 2 || c > maxCopies {
		c = defaultCopies
	}
	return c, err
}

// disk returns how much a node's disk can hold of the tree, as it was known last.
func (s *steward) disk(p ids.Node) (uint64, bool) {
	if l, ok := s.n.load(p); ok && l.DiskTotal > 0 {
		if s.disks == nil {
			s.disks = map[ids.Node]uint64{}
		}
		s.disks[p] = l.DiskTotal - min(l.DiskUsed, l.DiskTotal) + l.Stored
	}
	d, ok := s.disks[p]
	return d, ok
}

// unplaced says, on a node that leaves, which others do not know yet that they are to keep its blocks;
// "" when all do.
func (n *Node) unplaced(selves map[ids.Node]Self) string {
	p := n.tabled.Load()
	if p == nil {
		return ""
	}
	for _, k := range p.m.Keepers() {
		if k == n.id {
			return "for this node's blocks to be assigned to other nodes"
		}
		if s, ok := selves[k]; !ok || s.Placement != p.sum {
			return "for " + k.String() + " to learn the new block placement"
		}
	}
	return ""
}

// keepers returns the nodes that keep the blocks when this node has left.
func (n *Node) keepers(voters []ids.Node) []ids.Node {
	p := n.tabled.Load()
	if p == nil {
		return slices.DeleteFunc(slices.Clone(voters), func(p ids.Node) bool { return !n.keepsFiles(p) })
	}
	return p.m.Keepers()
}

// table reads the placement table of the record; there may be none.
func table(get func(key string) (state.Key, error)) (placement.Table, error) {
	k, err := get(placementSetting)
	if errs.Has(err, errs.NotFound) {
		return placement.Table{}, nil
	}
	return decodeTable(k.Value), err
}

// diskOf returns what a storing node's disk has for the tree, and what it has of it, as it is known.
func (n *Node) diskOf() func(ids.Node) (free, stored uint64, known bool) {
	type disk struct{ free, stored uint64 }
	by := map[ids.Node]disk{}
	for _, l := range n.loads.Snapshot(clock.Now()) {
		if l.DiskTotal > 0 {
			by[l.Node] = disk{l.DiskTotal - min(l.DiskUsed, l.DiskTotal), l.Stored}
		}
	}
	if free, err := n.segs.Free(); err == nil {
		by[n.id] = disk{uint64(max(free, 0)), n.stored()}
	}
	return func(p ids.Node) (uint64, uint64, bool) {
		d, known := by[p]
		return d.free, d.stored, known
	}
}
