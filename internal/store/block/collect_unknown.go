package block

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
)

// auditors is how many volumes are fenced at a time, when all of them must be.
const auditors = 256

// audit is an attempt to release the claims of claims.Unknown that are older than a stamp. It outlasts a collection,
// so that the next one asks only the volumes that have not answered.
type audit struct {
	began      claims.Stamp // 0: none is under way
	pending    []ids.Volume
	recoveries uint64 // as in outcome
}

// collectUnknown has every volume claim what it references of the pieces whose claimants are unknown, and then
// releases them.
func (gc *Collector) collectUnknown(ctx context.Context, out *outcome) error {
	a := &gc.audit
	if gc.inventory.underWay() { // it may find more
		out.waiting++
		return nil
	}
	if gc.cfg.Recovering != nil && gc.cfg.Recovering() { // before List, which may else lack what the recovery adds
		return errs.E(errs.Busy, "", "", "a recovery has not finished")
	}
	if a.began == 0 || a.recoveries != out.recoveries {
		began := gc.cfg.Claims.Now()
		limited, cancel := context.WithTimeout(ctx, fenceLimit)
		defer cancel()
		all, err := gc.cfg.Volumes.List(limited) // a volume that is created later records its claims
		if err != nil {
			return err
		}
		*a = audit{began, all, out.recoveries}
	}
	unknown, err := gc.cfg.Claims.Count(claimdb.Queued, claims.Unknown, math.MaxInt)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	var left []ids.Volume
	tokens := make(chan struct{}, cmp.Or(gc.auditors, auditors))
	for _, v := range a.pending {
		tokens <- struct{}{}
		wg.Go(func() {
			defer func() { <-tokens }()
			if failed := gc.attributeAll(ctx, v, a.began, unknown); failed != nil && !gc.gone(v) {
				mu.Lock()
				defer mu.Unlock()
				left, err = append(left, v), errs.Wrap(failed, "ask", fmt.Sprint("volume ", uint64(v)))
			}
		})
	}
	wg.Wait()
	if a.pending = left; err != nil {
		return err
	}
	err = gc.collectQueued(ctx, claims.Unknown, func(names []ids.BlockName) ([]bool, func(claims.Claim) bool, error) {
		return make([]bool, len(names)), func(cl claims.Claim) bool { return cl.Used < a.began }, nil
	}, false, out)
	if out.waiting += out.unfenced; err == nil {
		*a = audit{}
		err = gc.inventory.recordComplete()
	}
	return err
}

// attributeAll fences a volume, and gives it claims on the blocks that it references among those of claims.Unknown.
// It reads whichever is shorter: the volume's blocks or the unknown ones.
func (gc *Collector) attributeAll(ctx context.Context, v ids.Volume, began claims.Stamp, unknown int) error {
	fence, err := gc.beginFence(ctx, v, began)
	if err == nil {
		err = gc.awaitFence(ctx, v, fence, false)
	}
	if err != nil || gc.gone(v) {
		return err
	}
	attribute := func(names []ids.BlockName, collections uint64, err error) error {
		if err == nil && collections < fence.Until {
			err = errs.E(errs.Stale, "", "", "a recovery has undone the fence")
		}
		if err == nil && len(names) > 0 {
			err = gc.ledger.checkSpace()
		}
		if err != nil {
			return err
		}
		return gc.ledger.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
			r.Attribute(v, now)
			return nil
		})
	}
	for q := (claims.Query{List: claims.AllBuckets()}); unknown > claims.PageSize; {
		page, err := gc.readVolume(ctx, v, q)
		if err := attribute(page.Listed, page.Collections, err); err != nil || page.Next == nil {
			return err
		}
		if q.From == (ids.BlockName{}) && page.Total() > unknown {
			break
		}
		q.From = *page.Next
	}
	return gc.eachQueued(ctx, claims.Unknown, func(page []claims.Record) error {
		names := make([]ids.BlockName, len(page))
		for i := range page {
			names[i] = page[i].Name
		}
		a, err := gc.references(ctx, v, names)
		referenced := a.Completed
		for i := 0; err == nil && i < len(names); i++ {
			if a.Referenced[i] {
				referenced = append(referenced, names[i])
			}
		}
		return attribute(referenced, a.Collections, err)
	})
}
