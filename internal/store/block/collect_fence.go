package block

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
)

// watchCollections reads a volume's collection number until done accepts it or the volume is gone. It reads again at
// once if the number has changed.
func (gc *Collector) watchCollections(ctx context.Context, v ids.Volume, done func(ctx context.Context, n uint64) bool) error {
	ctx, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	for last, repeated := uint64(0), false; !gc.gone(v); {
		a, err := gc.references(ctx, v, nil)
		if err == nil && done(ctx, a.Collections) {
			break
		} else if errs.Has(err, errs.NotFound) && !gc.gone(v) { // a recovery has undone its creation
			return err
		}
		if (err != nil || repeated && a.Collections == last) && !clock.Sleep(ctx, gc.times.tick) {
			return errors.Join(errs.E(errs.Timeout, "collect blocks", "", "the volume has no reachable leader, or is still building its index"), err)
		}
		last, repeated = a.Collections, true
	}
	return nil
}

// beginFence returns a fence for the puts before a stamp. It is zero if the volume is gone.
func (gc *Collector) beginFence(ctx context.Context, v ids.Volume, began claims.Stamp) (fence claims.Fence, err error) {
	err = gc.watchCollections(ctx, v, func(_ context.Context, n uint64) bool {
		fence = claims.NewFence(began, n)
		return true
	})
	return fence, err
}

// awaitFence advances a volume's collection number to a fence. urgent shortens the leader's pauses, because a user waits.
func (gc *Collector) awaitFence(ctx context.Context, v ids.Volume, fence claims.Fence, urgent bool) error {
	return gc.watchCollections(ctx, v, func(ctx context.Context, n uint64) bool {
		if n >= fence.Until {
			return true
		}
		ctx, cancel := context.WithTimeout(ctx, gc.times.call)
		defer cancel()
		if err := gc.cfg.Volumes.Advance(ctx, v, n, urgent || gc.schedule.urgent()); err != nil {
			gc.log.Debug("cannot start garbage collection yet", "volume", uint64(v), "err", err)
		}
		return false
	})
}

// methodFence is Collector.FenceWriters.
const methodFence = "block.fence"

// FenceWriters makes every volume refuse new references to the blocks that were stored before the call. A writer that
// has yet to commit such a reference stores its blocks again. Another storage node does the work, because the caller
// may have lost its replicas.
func (gc *Collector) FenceWriters(ctx context.Context, through ids.Node) error {
	ctx, cancel := context.WithTimeout(ctx, 2*fenceLimit)
	defer cancel()
	_, err := gc.cfg.RPC.Call(ctx, through, methodFence, struct{}{}, nil, nil)
	return err
}

func (gc *Collector) serveFence(ctx context.Context, _ ids.Node, _, _ []byte) (any, []byte, error) {
	limited, cancel := context.WithTimeout(ctx, fenceLimit)
	defer cancel()
	all, err := gc.cfg.Volumes.List(limited)
	if err != nil {
		return nil, nil, err
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(auditors)
	for _, v := range all {
		g.Go(func() error {
			fence, err := gc.beginFence(ctx, v, gc.cfg.Claims.Now())
			if err == nil {
				err = gc.awaitFence(ctx, v, fence, true)
			}
			return errs.Wrap(err, "ask", fmt.Sprint("volume ", uint64(v)))
		})
	}
	return nil, nil, g.Wait()
}
