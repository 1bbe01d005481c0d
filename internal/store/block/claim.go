package block

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// dutiesOf returns a function that gives this node's duty for a block in each volume.
func (c *Client) dutiesOf(place *placement.Map, name ids.BlockName) func(ids.Volume) claims.Duty {
	return func(v ids.Volume) claims.Duty { return claims.DutyOf(place, c.cfg.Self, v, name) }
}

// update changes the records of some blocks. It schedules a collection for the claims that became queued, and takes
// the wants that ended off repair's list.
func (c *Client) update(names []ids.BlockName, change func(i int, r *claims.Record, now claims.Stamp) error) error {
	place, surplus := c.cfg.Placement(), map[ids.Volume]bool{}
	err := c.cfg.Claims.Update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		wants := slices.DeleteFunc(slices.Clone(r.Claims), func(cl claims.Claim) bool { return !cl.Wanted })
		had := len(r.Claims)
		if err := change(i, r, now); err != nil {
			return err
		}
		c.claimBudget.added.Add(int64(len(r.Claims) - had))
		for _, cl := range r.Claims {
			if cl.Queued && cl.Changed == now {
				surplus[cl.Volume] = surplus[cl.Volume] || cl.Volume < claims.Local && !c.dutiesOf(place, r.Name)(cl.Volume).Keeps(cl.Kind)
			}
		}
		for _, was := range wants { // here, so that the entry of a later want stays
			if !slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted && cl.Volume == was.Volume }) {
				c.repair.unwant(stripedKey(was.Volume, r.Name))
			}
			if !slices.ContainsFunc(r.Claims, func(cl claims.Claim) bool { return cl.Wanted && cl.Kind.Form == 0 }) {
				c.repair.unwant(r.Name)
			}
		}
		return nil
	})
	if c.cfg.Claims.Err() != nil { // the function may still be running
		return err
	}
	for v, soon := range surplus {
		if soon {
			c.collector.schedule(v, c.times.again)
		} else {
			c.collector.schedule(v, c.times.later)
		}
	}
	return err
}

// protect reports whether a piece is stored, and keeps it from a drop that is under way.
func (c *Client) protect(piece segment.Name) (bool, error) {
	if c.cfg.Local.Claim(piece) {
		return true, nil
	}
	has, err := c.cfg.Local.Lookup(piece)
	return has && c.cfg.Local.Claim(piece), err
}

// claim claims a piece for a volume before this node writes it.
func (c *Client) claim(v ids.Volume, name ids.BlockName, k erasure.Kind) error {
	err := c.update([]ids.BlockName{name}, func(_ int, r *claims.Record, now claims.Stamp) error {
		stored, unknown := c.protect(k.Name(name))
		r.Use(v, k, stored || unknown != nil, now) // another disk may take it while one is loading
		return nil
	})
	if err != nil {
		return err
	}
	return c.cfg.Claims.Harden()
}

// vouch claims those of the pieces that are stored, and reports which they are. The caller may then let another node
// rely on them.
func (c *Client) vouch(v ids.Volume, names []ids.BlockName, k erasure.Kind) ([]bool, error) {
	stored := make([]bool, len(names))
	err := c.update(names, func(i int, r *claims.Record, now claims.Stamp) (err error) {
		if stored[i], err = c.protect(k.Name(names[i])); stored[i] {
			r.Use(v, k, true, now)
		}
		return err
	})
	if err == nil {
		err = c.cfg.Claims.Harden()
	}
	if err != nil {
		return nil, err
	}
	return stored, nil
}

// piecesFor lists the stored pieces of blocks that a volume references, and claims those that the node could drop
// without asking that volume. A forced recovery can bring back a reference to a block that only other volumes claim.
func (c *Client) piecesFor(ctx context.Context, v ids.Volume, names []ids.BlockName) ([][]erasure.Kind, error) {
	found, skipped, err := c.claimPieces(ctx, v, names, true)
	if err == nil && skipped {
		// A collection may have released those pieces. A claim before their drop would add one of claims.Unknown, which
		// keeps them until all volumes have been asked.
		if err = acquire(ctx, c.collector.dropping); err == nil {
			found, _, err = c.claimPieces(ctx, v, names, false)
			<-c.collector.dropping
		}
	}
	if err == nil && slices.ContainsFunc(found, func(kinds []erasure.Kind) bool { return kinds != nil }) {
		err = c.cfg.Claims.Harden()
	}
	if err != nil {
		return nil, err
	}
	return found, nil
}

// claimPieces is piecesFor without the sync. With skip, it omits the pieces that have no claim, and reports whether there were any.
func (c *Client) claimPieces(ctx context.Context, v ids.Volume, names []ids.BlockName, skip bool) (_ [][]erasure.Kind, skipped bool, err error) {
	found, full := make([][]erasure.Kind, len(names)), c.claimSpace()
	err = c.update(names, func(i int, r *claims.Record, now claims.Stamp) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		kinds, err := c.pieces(names[i])
		for _, k := range kinds {
			if skip && !r.Claimed(k) {
				skipped = true
				continue
			}
			if !r.Protected(v, k) {
				switch stored, err := c.protect(k.Name(names[i])); {
				case err != nil:
					return err
				case !stored:
					continue
				case full == nil:
					r.Use(v, k, true, now)
				case r.Claimed(k): // otherwise it counts as unknown
					return full
				}
			}
			found[i] = append(found[i], k)
		}
		return err
	})
	return found, skipped, err
}

// putHeld is a put of a block that this node should have already.
func (c *Client) putHeld(v ids.Volume, name ids.BlockName) error {
	stored, err := c.vouch(v, []ids.BlockName{name}, erasure.Kind{})
	if err == nil && !stored[0] {
		return errs.E(errs.NotFound, "put block", short(name), "not in the store")
	}
	return err
}

// review ends the wants of those pieces of the blocks that have arrived.
func (c *Client) review(names ...ids.BlockName) error {
	place := c.cfg.Placement()
	return c.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		for _, cl := range slices.Clone(r.Claims) {
			if !cl.Wanted {
				continue
			}
			if stored, err := c.protect(cl.Kind.Name(r.Name)); err != nil {
				return err
			} else if stored {
				r.Arrived(cl.Kind, c.dutiesOf(place, r.Name), now)
			}
		}
		return nil
	})
}

// converted ends the wants of copies of blocks that consist of shards, as a census under that placement has found.
func (c *Client) converted(place *placement.Map, refs []ref) error {
	return c.update(namesOf(refs), func(i int, r *claims.Record, now claims.Stamp) error {
		if c.cfg.Placement() == place {
			r.Converted(refs[i].of, now)
		}
		return nil
	})
}

// Keep says that this node needs these blocks for itself for as long as Config.Kept names them, whatever the volumes
// reference. It fetches those of which it has no copy, while there is one anywhere.
func (c *Client) Keep(names []ids.BlockName) {
	if c.cfg.Local == nil {
		return
	}
	err := c.pin(names)
	for _, name := range names {
		if err != nil || !c.cfg.Local.Has(name) { // repair pins it afterwards
			c.list(&wanted{name: name, of: claims.Local, due: time.Now(), own: true})
		}
	}
}

// pin claims the stored pieces of blocks for this node itself.
func (c *Client) pin(names []ids.BlockName) error {
	return c.update(names, func(_ int, r *claims.Record, now claims.Stamp) error {
		kinds, err := c.piecesBy(c.protect, r.Name)
		for _, k := range kinds {
			r.Use(claims.Local, k, true, now)
			c.collector.spared.add(ref{claims.Local, r.Name}, c.cfg.Local.Size(k.Name(r.Name)))
		}
		return err
	})
}

// blockOf returns the kind of a stored piece and its block's name, of which a shard has only the stem.
func blockOf(piece segment.Name) (ids.BlockName, erasure.Kind) {
	k := erasure.KindOf(piece)
	if k.Form == 0 {
		return piece, k
	}
	return claims.Stem(k.Name(piece)), k
}

// is reports whether data is the block or shard of that name.
func (c *Client) is(name segment.Name, data []byte) bool {
	return erasure.Intact(name, data) || NameOf(c.cfg.Key, data) == ids.BlockName(name)
}

// lost has a piece replaced that the scrub or fsck has found damaged.
func (c *Client) lost(piece segment.Name) {
	name, k := blockOf(piece)
	if !c.replace(name, k, 0, true) {
		c.repair.mended.Add(1)
	}
}

// replace has a damaged piece fetched again after a delay, and reports whether anybody needs it. counted says that
// the damage is among those that the scrub reports.
func (c *Client) replace(name ids.BlockName, k erasure.Kind, after time.Duration, counted bool) (needed bool) {
	c.count.badLocal.Add(1)
	if c.cfg.Claims == nil { // Offline
		return false
	}
	place, due := c.cfg.Placement(), time.Now().Add(after)
	var entries []*wanted
	err := c.update([]ids.BlockName{name}, func(_ int, r *claims.Record, now claims.Stamp) error {
		if k.Form == 0 { // a copy is replaced even if no volume is known to need it
			r.Found(k, now)
		}
		r.Lost(k, c.dutiesOf(place, r.Name), now)
		for _, cl := range r.Claims {
			if cl.Kind == k && (cl.Wanted || cl.Volume == claims.Local) {
				entries = append(entries, entryFor(place, ref{cl.Volume, r.Name}, due))
			}
		}
		return nil
	})
	if err != nil { // the node stops, and checks its store when it starts again
		return true
	}
	for i, w := range entries {
		w.damaged = counted && i == 0
		c.list(w)
	}
	return len(entries) > 0
}
