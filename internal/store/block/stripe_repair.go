package block

import (
	"context"
	"encoding/binary"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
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

// entryFor returns an entry of repair's list. In a striped volume its key depends on the volume, because other
// volumes may need other pieces of the same block.
func entryFor(place *placement.Map, r ref, due time.Time) *wanted {
	w := &wanted{name: r.name, of: r.of, order: r, due: due, own: r.of == claims.Local, striped: place.Striped(r.of)}
	if w.striped {
		w.name = stripedKey(r.of, r.name)
	}
	return w
}

// stripedKey is its own inverse.
func stripedKey(v ids.Volume, name ids.BlockName) ids.BlockName {
	for i := 0; i < len(name); i += 4 {
		binary.BigEndian.PutUint32(name[i:], binary.BigEndian.Uint32(name[i:])^^uint32(v))
	}
	return name
}

// block returns the name of the entry's block.
func (w *wanted) block() ids.BlockName {
	if w.striped {
		return stripedKey(w.of, w.name)
	}
	return w.name
}

// lacksCopy reports whether this node has no copy although it keeps one while the block is replicated.
func (c *Client) lacksCopy(place *placement.Map, v ids.Volume, name ids.BlockName) bool {
	return place.Keeps(c.cfg.Self, v, name) && !c.cfg.Local.Has(name)
}

// lacksShard reports whether this node is a holder of the block's stripe without its shard.
func (c *Client) lacksShard(place *placement.Map, v ids.Volume, name ids.BlockName) bool {
	s := place.Stripe(v, name)
	return s.Holds(c.cfg.Self) && !c.cfg.Local.Has(s.Kind(c.cfg.Self).Name(name))
}

// dutyFor decides about a block of a striped volume.
func (c *Client) dutyFor(place *placement.Map, v ids.Volume, name ids.BlockName, h holdings) duty {
	replicated, stripe, layout := h.count(0) > 0, place.Stripe(v, name), place.Layout(v)
	switch {
	case !place.Striped(v) || h.complete(stripe):
		return noDuty
	case h.strength() == 0:
		return awaitPieces
	case replicated && c.lacksCopy(place, v, name):
		return fetchCopy
	case !c.lacksShard(place, v, name):
		return noDuty
	case layout.DependsOnShards(h.count(0), h.count(stripe.Form)):
		return rebuildShard
	}
	return convertCopy
}

// reachesAll reports whether a census can ask every node of the table.
func (c *Client) reachesAll(place *placement.Map) bool {
	return !slices.ContainsFunc(place.Table().Nodes, func(n placement.Node) bool { return !c.alive(n.ID) })
}

// consistsOfShards reports whether a block of a striped volume certainly needs no copy on this node.
func (c *Client) consistsOfShards(place *placement.Map, r ref, h holdings, allAsked bool) bool {
	return place.Striped(r.of) && (h.complete(place.Stripe(r.of, r.name)) || allAsked && h.doubt == nil && h.count(0) == 0 && h.strength() > 0)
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
func (c *Client) assess(ctx context.Context, ws []*wanted) []verdict {
	names, out := make([]ids.BlockName, len(ws)), make([]verdict, len(ws))
	for i, w := range ws {
		names[i] = w.block()
	}
	place := c.cfg.Placement()
	allAsked := c.reachesAll(place)
	all, _ := c.census(ctx, names)
	for i, h := range all {
		v, form := verdict{place: place, copies: min(h.strength(), maxAsked)}, erasure.Form(0)
		if w := ws[i]; w.striped {
			v.duty, form = c.dutyFor(place, w.of, names[i], h), place.Stripe(w.of, names[i]).Form
			v.converted = c.consistsOfShards(place, ref{w.of, names[i]}, h, allAsked)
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
			v.copies, v.lost = noCopy, allAsked
		}
		out[i] = v
	}
	return out
}

// waitsForSpace reports whether a change of layout lacks the space for an entry. It then keeps its place in the
// queue: old shards are freed only where all holders have spent their space on the same blocks.
func (c *Client) waitsForSpace(ctx context.Context, w *wanted) bool {
	if !w.verdict.reshapes || c.convertSpace() >= reshapeReserve {
		return false
	}
	now := c.assess(ctx, []*wanted{w})[0]
	w.verdict.reshapes = now.reshapes
	return now.reshapes && (!now.begun || c.full())
}

// carryOut does what an entry needs. none says that the block is lost.
func (c *Client) carryOut(ctx context.Context, w *wanted) (none bool, err error) {
	c.repair.mu.Lock()
	of, name, v := w.of, w.block(), w.verdict
	c.repair.mu.Unlock()
	switch {
	case v.duty == awaitPieces:
		return v.lost, errs.E(errs.Unavailable, "repair block", short(name), "too few shards are reachable")
	case v.duty == rebuildShard && c.full():
		return false, errs.E(errs.NoSpace, "repair block", short(name), "the disk is full")
	case v.duty != rebuildShard:
		return c.bring(ctx, of, name)
	case !c.lacksShard(v.place, of, name): // another volume needed the same shard
		return false, nil
	}
	size, none, err := c.makeShard(ctx, of, name, v.place.Stripe(of, name).Form)
	if err == nil {
		c.count.repaired.Add(1)
		c.came(name, size)
	}
	return none, err
}
