package volumes

import (
	"cmp"
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// storageNodes lists the nodes that hold shards, dead or alive, except one.
func (ly *Layout) storageNodes(but ids.Node) (nodes []placement.Node) {
	for _, m := range ly.cfg.Catalog.Members() {
		if m.Keeps() && m.State == state.Active && m.ID != but {
			nodes = append(nodes, placement.Node{ID: m.ID, Domain: m.Labels["failure-domain"]})
		}
	}
	return nodes
}

// NarrowVolume is a volume whose layout needs more nodes or failure domains than there are.
type NarrowVolume struct{ Volume, Why string }

// String returns a phrase with the numbers.
func (n NarrowVolume) String() string { return "volume " + n.Volume + " with layout " + n.Why }

// Narrow lists the volumes that would be narrow without a node, or, for 0, that are.
func (ly *Layout) Narrow(but ids.Node) (out []NarrowVolume) {
	for _, s := range ly.cfg.Catalog.Layouts() {
		if !s.EC.Valid() {
			continue
		}
		if why := placement.Shortfall(s.EC, ly.storageNodes(but)); why != "" {
			v, _ := ly.cfg.Catalog.Volume(s.ID)
			out = append(out, NarrowVolume{cmp.Or(v.Name, state.RootVolume), why})
		}
	}
	return out
}

// overhead estimates the bytes on all disks for each byte of a volume, before compression.
func (sp *Space) overhead(v ids.Volume) float64 {
	copies, l := float64(sp.cfg.Layout.Copies(v)), sp.cfg.Catalog.Settings(v).EC
	if !l.Valid() {
		return copies
	}
	left := sp.cfg.Converter.Unconverted(v, l)
	return left*copies + (1-left)*float64(l.Width())/float64(l.K)
}

// checkLayout returns the requested layout, unless the cluster lacks the nodes or the space for it.
func (sv *Service) checkLayout(ctx context.Context, v state.Volume, req *api.SetVolumeRequest) (erasure.Layout, error) {
	l, err := erasure.ParseLayout(req.GetEc())
	if err = cmp.Or(err, sv.cfg.Catalog.Refresh()); err != nil {
		return l, err
	}
	nodes := sv.cfg.Layout.storageNodes(0)
	if why := placement.Shortfall(l, nodes); why != "" {
		return l, errs.E(errs.Invalid, "", "", "%s", why).WithRemedy("choose a smaller K+M, or add storage nodes (unum token)")
	}
	before, after := sv.cfg.Space.overhead(v.ID), float64(min(cmp.Or(int(req.GetCopies()), sv.cfg.Layout.Copies(v.ID)), len(nodes)))
	if l.Valid() {
		after = float64(l.Width()) / float64(l.K)
	}
	if after <= before {
		return l, nil
	}
	var free, stored uint64
	disk := sv.cfg.Space.disks()
	for _, n := range nodes {
		f, s, _ := disk(n.ID)
		free, stored = free+f, stored+s
	}
	room := sv.describe(ctx, []state.Volume{v}, true)[0]
	content := min(float64(room.Volume.Bytes+room.SnapshotBytes), float64(stored)/before) // it may be compressed
	if more := uint64(content * (after - before)); more > free {
		return l, errs.E(errs.NoSpace, "", "", "the volume would take about %s more, but the disks have %s free", units.Bytes(more), units.Bytes(free)).
			WithRemedy("add a storage node (unum token), or remove files and snapshots (unum df)")
	}
	return l, nil
}
