package tx

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/unum-os/unum/internal/base/clock"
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

// The limit follows progress: 10,000 slow volumes succeed, one that hangs does not, and a failure ends the work early.
func TestSnapshotsOfManyVolumes(t *testing.T) {
	volumes := make([]ids.Volume, 10_000)
	for _, c := range []struct {
		first func(context.Context) error
		want  error
		calls int
	}{
		{func(context.Context) error { return nil }, nil, len(volumes)},
		{func(ctx context.Context) error { <-ctx.Done(); return context.Cause(ctx) }, errSnapshotsStalled, len(volumes)},
		{func(ctx context.Context) error { clock.Sleep(ctx, snapshotStall/4); return errEnded }, errEnded, snapshotsAtOnce},
	} {
		synctest.Test(t, func(t *testing.T) {
			var calls atomic.Int64
			err := inTurnUnlessStalled(t.Context(), volumes, func(ctx context.Context, i int, _ ids.Volume) error {
				if calls.Add(1); i == 0 {
					return c.first(ctx)
				}
				clock.Sleep(ctx, snapshotStall/2)
				return ctx.Err()
			})
			if !errors.Is(err, c.want) || int(calls.Load()) != c.calls {
				t.Errorf("%v after %d calls, want %v after %d", err, calls.Load(), c.want, c.calls)
			}
		})
	}
}
