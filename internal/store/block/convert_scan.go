package block

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// candidate is a block whose shard this node can make now.
type candidate struct {
	ref
	begun bool // another holder has made its shard
}

// scan is the result of one pass over the wants of the striped volumes.
type scan struct {
	todo    []candidate         // at most maxWanted, by volume and name
	pending map[ids.Volume]bool // has open wants; true if one of those blocks is unconverted
}

// progress is how far a volume is converted, on all nodes together.
type progress struct {
	layout erasure.Layout
	blocks int
	left   float64 // the fraction of its bytes
}

// unconverted reports whether the block still depends on copies, or on shards of another form.
func (h holdings) unconverted(s placement.Stripe) bool {
	return !h.complete(s) && slices.ContainsFunc(h.pieces, func(p piece) bool { return p.Form != s.Form })
}

// scan finds the blocks to convert, and hands endangered ones to repair.
func (cv *Converter) scan(ctx context.Context, place *placement.Map) (s scan, err error) {
	s.pending = map[ids.Volume]bool{}
	var batch []ref
	flush := func() {
		var converted []ref
		all, hasSpace := cv.census.ask(ctx, namesOf(batch))
		for i, r := range batch {
			if consistsOfShards(place, r, all[i]) {
				converted = append(converted, r)
			}
			cv.classify(&s, place, r, all[i], hasSpace)
		}
		err, batch = cv.ledger.endCopyWants(place, converted), batch[:0]
	}
	failed := cv.ledger.eachWanted(ctx, place, true, func(r ref) bool {
		if batch = append(batch, r); len(batch) == maxHas {
			flush()
		}
		return err == nil && len(s.todo) < maxWanted
	})
	if err = cmp.Or(err, failed); err == nil && len(batch) > 0 {
		flush()
	}
	return s, err
}

// classify enters a block into a scan.
func (cv *Converter) classify(s *scan, place *placement.Map, r ref, h holdings, hasSpace map[ids.Node]bool) {
	stripe := place.Stripe(r.of, r.name)
	if h.complete(stripe) {
		return
	}
	s.pending[r.of] = s.pending[r.of] || h.unconverted(stripe)
	begun := h.count(stripe.Form) > 0
	blocked := func(n ids.Node) bool { return !hasSpace[n] && !h.hasShard(stripe, n) }
	switch duty := cv.local.dutyFor(place, r.of, r.name, h); {
	case duty.repairs():
		cv.list.add(entryFor(place, r, time.Now().Add(cv.times.settle)))
	case duty != convertCopy || !begun && cv.isYoung(r.name):
	case stripe.Spread && !slices.ContainsFunc(stripe.Holders, blocked) && len(s.todo) < maxWanted:
		s.todo = append(s.todo, candidate{r, begun})
	}
}

// estimateAll updates the progress of the striped volumes that have changed or are unconverted, or of all. It reports
// whether all are converted.
func (cv *Converter) estimateAll(ctx context.Context, place *placement.Map, pending map[ids.Volume]bool, all bool) (converted bool) {
	cv.mu.Lock()
	changed, written := cv.changed, maps.Clone(cv.written)
	cv.changed = map[ids.Volume]bool{}
	maps.DeleteFunc(cv.written, func(v ids.Volume, _ int) bool { return !place.Striped(v) })
	maps.DeleteFunc(cv.progress, func(v ids.Volume, _ progress) bool { return !place.Striped(v) })
	before := maps.Clone(cv.progress)
	cv.mu.Unlock()
	converted = true
	for _, vol := range place.Table().Volumes {
		v, was := vol.ID, before[vol.ID]
		if !place.Striped(v) || !all && !changed[v] && !pending[v] && was.left == 0 || cv.cfg.Volumes.Deleted(v) {
			continue
		}
		is, err := cv.estimate(ctx, place, v, pending[v])
		if err == nil && (is.left < was.left || is.layout != was.layout) { // stripes may have become complete
			cv.schedule.hurry(v)
		}
		converted = converted && err == nil && is.left == 0
		cv.mu.Lock()
		if err != nil {
			cv.changed[v] = true
		} else if cv.progress[v], cv.written[v] = is, cv.written[v]-written[v]; cv.written[v] == 0 {
			delete(cv.written, v)
		}
		cv.mu.Unlock()
	}
	return converted
}

// estimate takes a volume's first page of names as a sample, since names are hashes. pending says that some block,
// perhaps outside the sample, is unconverted.
func (cv *Converter) estimate(ctx context.Context, place *placement.Map, v ids.Volume, pending bool) (progress, error) {
	page, err := cv.readVolume(ctx, v, claims.Query{List: claims.AllBuckets()})
	if err != nil {
		return progress{}, err
	}
	all, _ := cv.census.ask(ctx, page.Listed)
	var left, total float64
	for i, h := range all {
		total += float64(h.size)
		if h.unconverted(place.Stripe(v, page.Listed[i])) {
			left += float64(h.size)
		}
	}
	if pending {
		left = max(left, 1)
	}
	return progress{place.Layout(v), page.Total(), left / max(total, 1)}, nil
}

// Unconverted estimates the fraction of a volume that is not yet stored in stripes of a layout. It is 1 until this
// node has scanned the volume, and does not block.
func (cv *Converter) Unconverted(v ids.Volume, l erasure.Layout) float64 {
	cv.mu.Lock()
	defer cv.mu.Unlock()
	p, written := cv.progress[v], cv.written[v]
	if !slices.Contains(cv.cfg.Placement().Keepers(), cv.cfg.Self) { // it follows no journal, so only a question renews the estimate
		cv.changed[v] = true
	}
	if p.layout != l {
		return 1
	}
	return (p.left*float64(p.blocks) + float64(written)) / float64(max(p.blocks+written, 1))
}
