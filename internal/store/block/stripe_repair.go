package block

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// Nothing records whether a block of a striped volume has been converted. A node derives its duty from what the
// others have: as long as there is a copy and no complete stripe, the block is repaired like any replicated one.

// duty is what a node must do about a block.
type duty int

const (
	noDuty       duty = iota
	fetchCopy         // repair
	rebuildShard      // repair, or a change of layout
	awaitPieces       // too few pieces are reachable
	convertCopy       // the copies protect the block, so its shard can wait
)

// repairs reports whether the duty belongs on repair's list.
func (d duty) repairs() bool { return d != noDuty && d != convertCopy }

// dutyFor decides about a block of a striped volume.
func (ls *localStore) dutyFor(place *placement.Map, v ids.Volume, name ids.BlockName, h holdings) duty {
	replicated, stripe, layout := h.count(0) > 0, place.Stripe(v, name), place.Layout(v)
	switch {
	case !place.Striped(v) || h.complete(stripe):
		return noDuty
	case h.strength() == 0:
		return awaitPieces
	case replicated && ls.lacksCopy(place, v, name):
		return fetchCopy
	case !ls.lacksShard(place, v, name):
		return noDuty
	case layout.DependsOnShards(h.count(0), h.count(stripe.Form)):
		return rebuildShard
	case h.hasEarlierShards(stripe): // nobody repairs those, and the nodes that would keep copies may no longer want them
		return rebuildShard
	}
	return convertCopy
}

// hasEarlierShards reports whether a block has shards of another layout than its stripe's.
func (h holdings) hasEarlierShards(s placement.Stripe) bool {
	return slices.ContainsFunc(h.pieces, func(p piece) bool { return p.Form != 0 && p.Form != s.Form })
}

// consistsOfShards reports whether a block of a striped volume certainly needs no copy on this node.
func consistsOfShards(place *placement.Map, r ref, h holdings) bool {
	return place.Striped(r.of) && (h.complete(place.Stripe(r.of, r.name)) || h.sawAll() && h.count(0) == 0 && h.strength() > 0)
}

// verdict is what a census means for an entry of repair's list.
type verdict struct {
	place     *placement.Map // by which it was made
	copies    int            // that the remaining pieces are worth: 1 to noCopy
	duty      duty           // only for a striped entry
	converted bool           // the block consists of shards, so this node needs no copy
	lost      bool           // all nodes have answered, and have too few pieces
	reshapes  bool           // the block is redundant in an earlier layout, so it can wait for space
	begun     bool           // it has a piece of the present layout
}

// assess returns a verdict for each entry. A peer that does not answer counts only where it may have the last copy.
func (rp *repairer) assess(ctx context.Context, ws []*repairEntry) []verdict {
	names, out := make([]ids.BlockName, len(ws)), make([]verdict, len(ws))
	for i, w := range ws {
		names[i] = w.block()
	}
	place := rp.cfg.Placement()
	all, _ := rp.census.ask(ctx, names)
	for i, h := range all {
		v, form := verdict{place: place, copies: min(h.strength(), maxAsked)}, erasure.Form(0)
		if w := ws[i]; w.striped {
			v.duty, form = rp.local.dutyFor(place, w.of, names[i], h), place.Stripe(w.of, names[i]).Form
			v.converted = consistsOfShards(place, ref{w.of, names[i]}, h)
		}
		switch {
		case v.copies > 0:
			earlier := holdings{pieces: slices.DeleteFunc(slices.Clone(h.pieces), func(p piece) bool { return p.Form == 0 || p.Form == form })}
			if n := earlier.strength(); n > 1 { // without the new pieces, which would make the nodes' orders differ
				v.reshapes, v.begun, v.copies = true, h.count(form) > 0, min(n, maxAsked)
			}
		case h.doubt != nil:
			v.copies = 1
		default:
			v.copies, v.lost = noCopy, h.allAsked
		}
		out[i] = v
	}
	return out
}

// waitsForSpace reports whether a change of layout lacks the space for an entry. It then keeps its place in the
// queue: old shards are freed only where all holders have spent their space on the same blocks.
func (rp *repairer) waitsForSpace(ctx context.Context, w *repairEntry) bool {
	if !w.verdict.reshapes || rp.local.convertSpace() >= reshapeReserve {
		return false
	}
	now := rp.assess(ctx, []*repairEntry{w})[0]
	w.verdict.reshapes = now.reshapes
	completesStripe := now.begun && now.duty != fetchCopy // only that frees space, so only that may use the reserve
	return now.reshapes && (!completesStripe || rp.local.full())
}
