package tx

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

var threeVolumes = []ids.Volume{0, 1, 2}

// snapshotNumbers takes snapshots of all volumes, and returns the numbers in them.
func (n *node) snapshotNumbers(name string) (numbers [3]uint64, _ error) {
	ctx := n.c.Context()
	replies, err := n.Snapshot(ctx, threeVolumes, name, func(ids.Volume) int64 { return 1 })
	for _, v := range threeVolumes {
		if err := cmp.Or(err, n.barrier(ctx, v)); err != nil {
			return numbers, err
		}
		moment := n.cfg.Host.State().NewSnapshot()
		a, err := view(moment, v).At(replies[v].Snapshot).Lookup(v.Root(), "f")
		if err := cmp.Or(err, moment.Close()); err != nil {
			return numbers, err
		}
		numbers[v] = a.Size
	}
	return numbers, nil
}

func TestSnapshotsUnderTransfers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	c := start(t, 3)
	c.fill()
	var stop atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer stop.Store(true)
	committed := make(chan struct{}, 1)
	for i, n := range c.nodes {
		wg.Go(func() {
			for from := ids.Volume(i); !stop.Load(); from = (from + 1) % 3 {
				w, to := n.begin(), (from+1)%3
				w.set(from, w.get(from)-1)
				w.set(to, w.get(to)+1)
				if err := w.commit(); isConflict(err) {
					continue
				} else if err != nil {
					t.Error(err)
				}
				select {
				case committed <- struct{}{}:
				default:
				}
			}
		})
	}
	for i := range 50 {
		<-committed
		got, err := c.nodes[i%3].snapshotNumbers(fmt.Sprint(i))
		if err != nil || got[0]+got[1]+got[2] != 3000 {
			t.Fatalf("snapshot %d has %v: %v", i, got, err)
		}
	}
}

// A coordinator that the leader has given up on must not vouch for its snapshots.
func TestSnapshotsNoticeALostHold(t *testing.T) {
	c := start(t, 1)
	m := c.nodes[0]
	empty, err := m.newTx(t.Context(), 0)
	c.must(err)
	defer empty.Close()
	if err := empty.excludeCommits(t.Context(), func(ctx context.Context) error { _, err := m.force(ctx, empty.id); return err }); !errs.Has(err, errs.Stale) {
		t.Fatalf("got %v", err)
	}
}
