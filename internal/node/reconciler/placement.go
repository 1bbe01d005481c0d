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

// planPlacement updates the block placement in the cluster state. An absent node keeps no blocks if enough others remain.
func (rc *Reconciler) planPlacement(ctx context.Context, current []state.Member) error {
	if rc.cfg.Tracker.Uptime() < members.Settling {
		return nil
	}
	var old placement.Table
	var place *placement.Map
	if p := rc.cfg.Catalog.Placement(); p != nil {
		old, place = p.Table, p.Map
	}
	silent := map[ids.Node]time.Duration{}
	for _, m := range current {
		if since := rc.silentSince(m.ID); m.Keeps() && !since.IsZero() {
			silent[m.ID] = time.Since(since)
		}
	}
	away := absent(place, silent, rc.cfg.Tracker.Grace, rc.cfg.Catalog.Patience())
	var disks []placement.Disk
	for _, m := range current {
		if !m.Keeps() || m.State != state.Active {
			continue
		}
		d := placement.Disk{ID: m.ID, Domain: m.Labels["failure-domain"], Away: away[m.ID]}
		known := false
		if d.Size, known = rc.diskSize(m.ID); !known && !d.Away {
			return nil // soon it is
		}
		disks = append(disks, d)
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

// absent returns the unresponsive nodes whose blocks are to be rebuilt elsewhere. While every block would survive one
// more loss, they have the patience to return, so that a reboot copies nothing. place may be nil.
func absent(place *placement.Map, silent map[ids.Node]time.Duration, grace, patience time.Duration) map[ids.Node]bool {
	away := map[ids.Node]bool{}
	if place != nil {
		if len(silent) > 0 && place.MarginWithout(func(n ids.Node) bool { _, is := silent[n]; return is }) > 0 {
			grace = max(grace, patience)
		}
		for _, n := range place.Table().Nodes {
			if _, still := silent[n.ID]; still && n.Away { // only its return undoes a repair
				away[n.ID] = true
			}
		}
	}
	for n, lasted := range silent {
		if lasted > grace {
			away[n] = true
		}
	}
	return away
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
