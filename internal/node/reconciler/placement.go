package reconciler

import (
	"cmp"
	"context"
	"math"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/members"
	"github.com/unum-os/unum/internal/sched/policy"
	"github.com/unum-os/unum/internal/store/placement"
)

// planner is what planPlacement remembers between rounds.
type planner struct {
	sizes map[ids.Node]uint64 // each member's last known capacity in bytes
	kept  planInputs          // the last ones for which the plan left the table as it was
}

// planInputs is everything on which a plan depends.
type planInputs struct {
	table   uint64 // catalog.Placement.Sum
	disks   []placement.Disk
	copies  int
	volumes []placement.Volume
	loading bool
}

// sizeDrift is the part by which a disk's size may change without a new plan. Other files on the disk change it all the time.
const sizeDrift = 0.02

// like reports whether planning again would be a waste.
func (a planInputs) like(b planInputs) bool {
	return a.table == b.table && a.loading == b.loading && a.copies == b.copies && slices.Equal(a.volumes, b.volumes) &&
		slices.EqualFunc(a.disks, b.disks, func(x, y placement.Disk) bool {
			drift := math.Abs(float64(x.Size) - float64(y.Size))
			y.Size = x.Size
			return x == y && drift <= sizeDrift*float64(x.Size)
		})
}

// planPlacement updates the block placement in the cluster state. An absent node keeps no blocks if enough others remain.
func (rc *Reconciler) planPlacement(ctx context.Context, current []state.Member) error {
	if rc.cfg.Tracker.Uptime() < members.Settling {
		return nil
	}
	var old placement.Table
	var place *placement.Map
	var sum uint64
	if p := rc.cfg.Catalog.Placement(); p != nil {
		old, place, sum = p.Table, p.Map, p.Sum
	}
	silent := map[ids.Node]time.Duration{}
	for _, m := range current {
		if since := rc.silentSince(m.ID); m.Keeps() && !since.IsZero() {
			silent[m.ID] = time.Since(since)
		}
	}
	away := absent(place, silent, rc.cfg.Tracker.InMaintenance, rc.cfg.Tracker.Grace, rc.cfg.Catalog.RepairDelay())
	var disks []placement.Disk
	loading := false
	for _, m := range current {
		if !m.Keeps() || m.State != state.Active {
			continue
		}
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: away[m.ID]}
		known := false
		if d.Size, known = rc.diskSize(m.ID); !known && !d.Away {
			return nil // soon it is
		}
		disks, loading = append(disks, d), loading || rc.loading(m.ID)
	}
	copies, err := rc.cfg.Catalog.Copies()
	if err != nil {
		return err
	}
	own := ownCopies(rc.cfg.Catalog.Layouts(), copies)
	least := copies
	for _, v := range own {
		if least = min(least, v.Copies); v.EC.Valid() {
			least = 0
		}
	}
	if len(old.Nodes) == 0 && len(disks) <= least { // all keep everything
		return nil
	}
	in := planInputs{sum, disks, copies, own, loading}
	if rc.plan.kept.like(in) {
		return nil
	}
	next := placement.Plan(old, disks, copies)
	if loading && onlyWeightsDiffer(next, old) {
		next.Nodes = old.Nodes
	}
	next.Volumes = own
	if reflect.DeepEqual(next, old) {
		rc.plan.kept = in
		return nil
	}
	_, err = rc.cfg.State.Do(ctx, state.Command{Who: principal.Principal{Node: rc.cfg.Self}, Put: &state.Put{Key: catalog.PlacementKey, Value: catalog.TableValue(next)}})
	rc.cfg.Log.Info("changing the block placement", "nodes", len(next.Nodes), "copies", next.Copies, "err", err)
	return err
}

// absent returns the unresponsive nodes whose blocks are to be rebuilt elsewhere. While every block would survive one
// more loss, they have the delay to return, so that a reboot copies nothing. place may be nil.
func absent(place *placement.Map, silent map[ids.Node]time.Duration, maintained func(ids.Node) bool, grace, delay time.Duration) map[ids.Node]bool {
	away := map[ids.Node]bool{}
	isSilent := func(n ids.Node) bool { _, is := silent[n]; return is }
	if place != nil {
		for _, n := range place.Table().Nodes {
			if n.Away && isSilent(n.ID) { // only its return undoes a repair
				away[n.ID] = true
			}
		}
	}
	urgent := sync.OnceValue(func() bool { return place == nil || place.MarginWithout(isSilent) < 1 })
	for n, lasted := range silent {
		if !away[n] && !maintained(n) && lasted > grace && (lasted > delay || urgent()) {
			away[n] = true
		}
	}
	return away
}

// loading reports whether a node is reading a disk's index. It then counts other files on that disk as content, and
// seems larger than it is.
func (rc *Reconciler) loading(p ids.Node) bool {
	l, _ := rc.cfg.Tracker.Load(p)
	return slices.ContainsFunc(l.Disks.Problems, func(d policy.DiskProblem) bool { return d.Loading })
}

func onlyWeightsDiffer(a, b placement.Table) bool {
	return a.Copies == b.Copies && slices.EqualFunc(a.Nodes, b.Nodes, func(x, y placement.Node) bool {
		y.Weight = x.Weight
		return x == y
	})
}

// diskSize returns how many bytes of content a node's disk can hold, as last known.
func (rc *Reconciler) diskSize(p ids.Node) (uint64, bool) {
	if l, ok := rc.cfg.Tracker.Load(p); ok && l.DiskTotal > 0 && (rc.plan.sizes[p] == 0 || !rc.loading(p)) {
		if rc.plan.sizes == nil {
			rc.plan.sizes = map[ids.Node]uint64{}
		}
		rc.plan.sizes[p] = l.DiskTotal - min(l.DiskUsed, l.DiskTotal) + l.Stored
	}
	d, ok := rc.plan.sizes[p]
	return d, ok
}

// ownCopies returns the volumes whose blocks have another number of copies than the others', or become stripes.
func ownCopies(list []catalog.VolumeSettings, copies int) (out []placement.Volume) {
	for _, s := range list {
		if s.EC.Valid() {
			out = append(out, placement.Volume{ID: s.ID, Copies: cmp.Or(s.Copies, copies), EC: s.EC, Compressed: s.Compressed})
		} else if s.Copies != 0 && s.Copies != copies {
			out = append(out, placement.Volume{ID: s.ID, Copies: s.Copies})
		}
	}
	slices.SortFunc(out, func(a, b placement.Volume) int { return cmp.Compare(a.ID, b.ID) })
	return slices.CompactFunc(out, func(a, b placement.Volume) bool { return a.ID == b.ID })
}
