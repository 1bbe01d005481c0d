package block

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// progressSample is the most blocks of a volume from which its progress is estimated, to about two percent.
const progressSample = 2048

// candidate is a block whose shard this node can make now.
type candidate struct {
	ref
	begun bool // another holder has made its shard
}

// scan is the result of one pass over the striped volumes.
type scan struct {
	todo       []candidate // at most maxWanted, in the order of the metadata
	progress   map[ids.Volume]progress
	unfinished bool
	droppable  uint64 // a checksum of the names of local pieces that complete stripes have replaced
}

// progress is how far a volume is converted, on all nodes together.
type progress struct {
	layout erasure.Layout
	blocks int
	left   float64 // the fraction of its bytes
}

// sample holds the blocks whose short keys end in some zero bits.
type sample struct {
	zeros   int
	names   map[ids.BlockName]bool
	pending bool // some block, perhaps outside the sample, is unconverted
}

func (s *sample) add(name ids.BlockName) {
	outside := func(name ids.BlockName, _ bool) bool { return shortKey(name)&(1<<s.zeros-1) != 0 }
	if !outside(name, true) {
		s.names[name] = true
	}
	for len(s.names) > progressSample {
		s.zeros++
		maps.DeleteFunc(s.names, outside)
	}
}

// unconverted reports whether the block still depends on copies, or on shards of another form.
func (h holdings) unconverted(s placement.Stripe) bool {
	return !h.complete(s) && slices.ContainsFunc(h.pieces, func(p piece) bool { return p.Form != s.Form })
}

// scan finds the blocks to convert and estimates the progress. It hands endangered blocks to repair, and asks for a
// collection when there is something new to drop.
func (c *Client) scan(ctx context.Context, place *placement.Map) (s scan, err error) {
	samples := map[ids.Volume]*sample{}
	for _, v := range place.Table().Volumes {
		if place.Striped(v.ID) {
			samples[v.ID] = &sample{names: map[ids.BlockName]bool{}}
		}
	}
	var batch []ref
	at, batched := 0, map[ref]int{} // positions in the walk; many small files share a block
	flush := func() {
		all, hasSpace := c.census(ctx, namesOf(batch))
		for i, r := range batch {
			c.classify(&s, place, r, batched[r], all[i], hasSpace)
			if all[i].unconverted(place.Stripe(r.of, r.name)) {
				samples[r.of].pending = true
			}
		}
		batch = batch[:0]
		clear(batched)
	}
	err = c.cfg.Walk(func(v ids.Volume, name ids.BlockName) bool {
		at++
		if r := (ref{v, name}); samples[v] != nil && batched[r] == 0 {
			samples[v].add(name)
			if len(s.todo) < maxWanted && (c.lacksShard(place, v, name) || len(c.surplusOf(place, v, name)) > 0) {
				batch, batched[r] = append(batch, r), at
			}
		}
		if len(batch) == maxHas {
			flush()
		}
		return ctx.Err() == nil
	})
	if err = cmp.Or(err, context.Cause(ctx)); err != nil {
		return s, err
	}
	flush()
	// Pieces that another volume needs stay droppable, and must not cause repeated collections.
	if s.droppable != 0 && s.droppable != c.convert.droppable {
		c.Freed(collectBytes)
	}
	c.convert.droppable, s.progress = s.droppable, map[ids.Volume]progress{}
	for v, sample := range samples {
		s.progress[v] = c.estimate(ctx, place, v, sample)
		s.unfinished = s.unfinished || s.progress[v].left > 0
	}
	return s, nil
}

// classify enters the block at a position of the walk into a scan.
func (c *Client) classify(s *scan, place *placement.Map, r ref, at int, h holdings, hasSpace map[ids.Node]bool) {
	stripe := place.Stripe(r.of, r.name)
	if h.complete(stripe) {
		s.droppable += shortKey(r.name)
		return
	}
	s.unfinished = true
	begun := h.count(stripe.Form) > 0
	blocked := func(n ids.Node) bool { return !hasSpace[n] && !h.hasShard(stripe, n) }
	switch duty := c.dutyFor(place, r.of, r.name, h); {
	case duty.repairs():
		w := wantStriped(r.of, r.name, time.Now().Add(c.times.settle))
		w.at = at
		c.list(w)
	case duty != convertCopy || !begun && c.convert.isYoung(r.name):
	case stripe.Spread && !slices.ContainsFunc(stripe.Holders, blocked) && len(s.todo) < maxWanted:
		s.todo = append(s.todo, candidate{r, begun})
	}
}

func (c *Client) estimate(ctx context.Context, place *placement.Map, v ids.Volume, s *sample) progress {
	names := slices.Collect(maps.Keys(s.names))
	all, _ := c.census(ctx, names)
	var left, total float64
	for i, h := range all {
		total += float64(h.size)
		if h.unconverted(place.Stripe(v, names[i])) {
			left += float64(h.size)
		}
	}
	if s.pending {
		left = max(left, 1)
	}
	return progress{place.Layout(v), len(names) << s.zeros, left / max(total, 1)}
}

// publish stores the progress of a scan that has seen the written blocks.
func (cv *conversion) publish(p map[ids.Volume]progress, written map[ids.Volume]int) {
	cv.mu.Lock()
	defer cv.mu.Unlock()
	cv.progress = p
	for v, n := range written {
		if cv.written[v] -= n; cv.written[v] == 0 {
			delete(cv.written, v)
		}
	}
}

// Unconverted estimates the fraction of a volume that is not yet stored in stripes of a layout. It is 1 until this
// node has scanned the volume, and does not block.
func (c *Client) Unconverted(v ids.Volume, l erasure.Layout) float64 {
	cv := &c.convert
	cv.mu.Lock()
	defer cv.mu.Unlock()
	p, written := cv.progress[v], cv.written[v]
	if p.layout != l {
		return 1
	}
	return (p.left*float64(p.blocks) + float64(written)) / float64(max(p.blocks+written, 1))
}
