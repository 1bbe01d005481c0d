package reconciler

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/node/catalog"
	"github.com/unum-os/unum/internal/node/members"
	"github.com/unum-os/unum/internal/store/placement"
)

// planPlacement updates the block placement in the cluster state. A node that
// has been unresponsive for the grace period keeps no blocks if enough others remain.
func (rc *Reconciler) planPlacement(ctx context.Context, current []state.Member) error {
	if rc.cfg.Tracker.Uptime() < members.Settling {
		return nil
	}
	var disks []placement.Disk
	for _, m := range current {
		if !m.Keeps() || m.State != state.Active {
			continue
		}
		since := rc.silentSince(m.ID)
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: !since.IsZero() && time.Since(since) > rc.cfg.Tracker.Grace}
		known := false
		if d.Size, known = rc.diskSize(m.ID); !known && !d.Away {
			return nil // soon it is
		}
		disks = append(disks, d)
	}
	var old placement.Table
	if p := rc.cfg.Catalog.Placement(); p != nil {
		old = p.Table
	}
	copies, err := rc.cfg.Catalog.Copies()
	if err != nil {
		return err
	}
	own := ownCopies(rc.cfg.Catalog.AllSettings(), copies)
	least := copies
	for _, v := range own {
		if least = min(least, v.Copies); v.EC.Valid() {
			least = 0
		}
	}
	if len(old.Nodes) == 0 && len(disks) <= least { // all keep everything
		return nil
	}
	next := placement.Plan(old, disks, copies)
	next.Volumes = own
	if reflect.DeepEqual(next, old) {
		return nil
	}
	_, err = rc.cfg.State.Do(ctx, state.Command{Who: principal.Principal{Node: rc.cfg.Self}, Put: &state.Put{Key: catalog.PlacementKey, Value: catalog.EncodeTable(next)}})
	rc.cfg.Log.Info("changing the block placement", "nodes", len(next.Nodes), "copies", next.Copies, "err", err)
	return err
}

// diskSize returns how many bytes of content a node's disk can hold, as last known.
func (rc *Reconciler) diskSize(p ids.Node) (uint64, bool) {
	if l, ok := rc.cfg.Tracker.Load(p); ok && l.DiskTotal > 0 {
		if rc.disks == nil {
			rc.disks = map[ids.Node]uint64{}
		}
		rc.disks[p] = l.DiskTotal - min(l.DiskUsed, l.DiskTotal) + l.Stored
	}
	d, ok := rc.disks[p]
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
