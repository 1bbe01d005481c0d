package node

import (
	"context"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/store/placement"
)

// With two copies, repair would begin after the grace. The mark holds it off until it expires.
func TestMaintenanceHoldsOffRepair(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	hasty := func(n *Node) { n.tracker.Grace = time.Second }
	n1, _ := founded(t)
	hasty(n1)
	join(t, ctx, n1, state.RoleStore, hasty)
	_, _, stop3 := join(t, ctx, n1, state.RoleStore)
	settled(t, n1, 3)
	if err := n1.fs.volumes.Update(asRoot(ctx, n1), addVolume(t, ctx, n1, "v"), func(s *catalog.VolumeSettings) { s.Copies = 2 }); err != nil {
		t.Fatal(err)
	}
	testenv.Await(t, "a placement table", func() bool { return n1.catalog.Placement() != nil })
	c, err := api.Dial(ctx, n1.cfg.Socket)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	maintain := func(d time.Duration) (*api.MaintainResponse, error) {
		return c.Node.Maintain(ctx, &api.MaintainRequest{Node: "n3", Duration: durationpb.New(d)})
	}
	shown := func() bool { return n1.monitor.Member(ctx, n1.catalog.Known()[3]).MaintenanceUntil != nil }
	for _, d := range []time.Duration{-time.Second, catalog.MaxMaintenance + time.Second} {
		if _, err := maintain(d); !errs.Has(err, errs.Invalid) {
			t.Errorf("maintenance for %v: %v", d, err)
		}
	}
	if _, err := maintain(time.Hour); err != nil || !shown() {
		t.Fatalf("the mark is not shown: %v", err)
	}
	if r, err := maintain(0); err != nil || !r.WasInMaintenance || shown() {
		t.Fatalf("the mark was not removed: %v, %v", r, err)
	}

	r, err := maintain(12 * time.Second)
	if err != nil || r.Repairing {
		t.Fatal(r, err)
	}
	stop3()
	testenv.Await(t, "repair begins", func() bool {
		return slices.ContainsFunc(n1.catalog.Placement().Table.Nodes, func(n placement.Node) bool { return n.Away })
	})
	if early := time.Until(r.Until.AsTime()); early > 0 || shown() {
		t.Errorf("repair began %v before the end of the maintenance", early)
	}
	if r, err := maintain(time.Hour); err != nil || !r.Repairing {
		t.Errorf("a late mark: %v, %v", r, err)
	}
}
