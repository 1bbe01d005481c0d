package claims

import (
	"cmp"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// The claimants that are not volumes.
const (
	Unknown ids.Volume = placement.Any     // volumes whose claims were lost or never recorded
	Local   ids.Volume = placement.Any - 1 // this node's lost changes
)

// Stamp orders the events on one node. It rises with every change of a record, also across restarts, and is never 0.
type Stamp uint64

// Claim is a volume's claim on one piece, its want of the piece, or both.
type Claim struct {
	Volume  ids.Volume
	Kind    erasure.Kind
	Used    Stamp // not before the last put or confirmation; 0 for a mere want
	Changed Stamp
	Queued  bool
	Wanted  bool
}

// Duty says which pieces of a block the placement assigns to this node for one volume.
type Duty struct {
	Target  erasure.Kind // the piece that stays, if Holds
	Holds   bool
	Copy    bool // the node keeps a copy, in a striped volume only until the stripe is complete
	Striped bool
}

// DutyOf returns a node's duty for a volume's block.
func DutyOf(place *placement.Map, self ids.Node, v ids.Volume, name ids.BlockName) Duty {
	if v == Local {
		return Duty{}
	}
	keeps := place.Keeps(self, v, name)
	if s := place.Stripe(v, name); s.Form != 0 {
		return Duty{Target: s.Kind(self), Holds: s.Holds(self), Copy: keeps, Striped: true}
	}
	return Duty{Holds: keeps, Copy: keeps}
}

// Keeps reports whether the piece stays for as long as the block is referenced.
func (d Duty) Keeps(k erasure.Kind) bool { return d.Holds && k == d.Target }

// Needs reports whether the node should obtain the piece if it lacks it.
func (d Duty) Needs(k erasure.Kind) bool { return d.Keeps(k) || d.Copy && k == erasure.Kind{} }

// Stem returns the part of a block's name that the store names of its shards preserve, padded with zeros. It
// identifies the block.
func Stem(name ids.BlockName) ids.BlockName {
	clear(name[erasure.HashBytes:])
	return name
}

// Record holds a node's claims on the pieces of one block.
type Record struct {
	Name   ids.BlockName // only the stem, if the node knows nothing but a shard of the block
	Claims []Claim       // ordered by volume and kind

	critical bool
}

// Critical reports whether a crash that undid the changes since the record was loaded could leave a piece with only
// some of its claims.
func (r *Record) Critical() bool { return r.critical }

func (r *Record) search(v ids.Volume, k erasure.Kind) (int, bool) {
	return slices.BinarySearchFunc(r.Claims, Claim{Volume: v, Kind: k}, compare)
}

func compare(a, b Claim) int {
	return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Kind.Form, b.Kind.Form), cmp.Compare(a.Kind.Row, b.Kind.Row))
}

// Of returns a copy of a volume's claims and wants.
func (r *Record) Of(v ids.Volume) []Claim {
	first, _ := r.search(v, erasure.Kind{})
	end := first
	for end < len(r.Claims) && r.Claims[end].Volume == v {
		end++
	}
	return slices.Clone(r.Claims[first:end])
}

// entry returns a volume's entry for a piece, and adds an empty one if needed. The pointer is valid until the next
// entry is added or removed.
func (r *Record) entry(v ids.Volume, k erasure.Kind) *Claim {
	i, found := r.search(v, k)
	if !found {
		r.Claims = slices.Insert(r.Claims, i, Claim{Volume: v, Kind: k})
	}
	return &r.Claims[i]
}

func (r *Record) remove(c Claim) {
	if i, found := r.search(c.Volume, c.Kind); found {
		r.critical = r.critical || r.Claims[i].Used != 0
		r.Claims = slices.Delete(r.Claims, i, i+1)
	}
}

// Claimed reports whether a piece has a recorded claim.
func (r *Record) Claimed(k erasure.Kind) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Kind == k && c.Used != 0 })
}

// Protected reports whether a recorded claim makes the node ask a volume before it drops a piece.
func (r *Record) Protected(v ids.Volume, k erasure.Kind) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Kind == k && c.Used != 0 && (c.Volume == v || c.Volume == Unknown) })
}

// Needed reports whether a piece has a recorded claim or want. The release of the last one allows the node to drop it.
func (r *Record) Needed(k erasure.Kind) bool {
	return slices.ContainsFunc(r.Claims, func(c Claim) bool { return c.Kind == k })
}

// hold makes sure that a volume has a claim on a piece, and reports whether that claim is new.
func (r *Record) hold(v ids.Volume, k erasure.Kind, stored bool, now Stamp) (c *Claim, fresh bool) {
	if c := r.entry(v, k); c.Used != 0 {
		return c, false
	}
	r.critical = r.critical || stored || r.Claimed(k)
	if stored {
		r.Found(k, now)
	}
	c = r.entry(v, k)
	c.Used, c.Changed = now, now
	return c, true
}

// Found records that a piece is stored. If it has no claims, Unknown claims it.
func (r *Record) Found(k erasure.Kind, now Stamp) {
	if !r.Claimed(k) {
		c := r.entry(Unknown, k)
		c.Used, c.Changed, c.Queued = now, now, true
	}
}

// Use claims a piece before the node writes it or confirms it. stored says whether the node has it already.
func (r *Record) Use(v ids.Volume, k erasure.Kind, stored bool, now Stamp) {
	c, fresh := r.hold(v, k, stored, now)
	c.Used, c.Changed = now, now
	c.Queued = c.Queued || fresh && !c.Wanted // no reference may follow
}

// Referenced records that the volume's journal or index lists the block. stored holds the node's pieces of it.
func (r *Record) Referenced(v ids.Volume, d Duty, stored []erasure.Kind, now Stamp) {
	for _, c := range r.Of(v) {
		if !d.Needs(c.Kind) && !slices.Contains(stored, c.Kind) {
			r.doubt(c, now)
		}
	}
	for _, k := range stored {
		if c, _ := r.hold(v, k, true, now); c.Queued || c.Wanted || !d.Keeps(k) {
			c.Queued, c.Wanted, c.Changed = !d.Keeps(k), false, now
		}
	}
	for _, k := range []erasure.Kind{{}, d.Target} {
		if !d.Needs(k) || slices.Contains(stored, k) {
			continue
		}
		if c := r.entry(v, k); c.Queued || !c.Wanted {
			c.Queued, c.Wanted, c.Changed = c.Used != 0 && !d.Keeps(k), true, now
		}
	}
}

// Unreferenced records that the volume's journal has released the block, or that the node no longer follows it.
func (r *Record) Unreferenced(v ids.Volume, now Stamp) {
	for _, c := range r.Of(v) {
		r.doubt(c, now)
	}
}

// doubt ends a want, and leaves a claim to the next collection.
func (r *Record) doubt(c Claim, now Stamp) {
	if c.Used == 0 {
		r.remove(c)
		return
	}
	e := r.entry(c.Volume, c.Kind)
	e.Queued, e.Wanted, e.Changed = true, false, now
}

// Lost records that a piece is damaged or gone. The volumes that claim and need it then want it.
func (r *Record) Lost(k erasure.Kind, duty func(ids.Volume) Duty, now Stamp) {
	for i := range r.Claims {
		if c := &r.Claims[i]; c.Kind == k && !c.Wanted && duty(c.Volume).Needs(k) {
			c.Wanted, c.Changed = true, now
		}
	}
}

// Arrived ends the wants of a piece that is stored now.
func (r *Record) Arrived(k erasure.Kind, duty func(ids.Volume) Duty, now Stamp) {
	for _, want := range slices.Clone(r.Claims) {
		if want.Kind == k && want.Wanted {
			c, _ := r.hold(want.Volume, k, true, now)
			c.Queued, c.Wanted, c.Changed = c.Queued || !duty(want.Volume).Keeps(k), false, now
		}
	}
}

// Converted ends a striped volume's want of a copy, because the block consists of shards.
func (r *Record) Converted(v ids.Volume, now Stamp) {
	if i, found := r.search(v, erasure.Kind{}); found && r.Claims[i].Wanted {
		r.doubt(r.Claims[i], now)
	}
}

// Attribute gives a volume that references the block its own claim on each piece that Unknown claims.
func (r *Record) Attribute(v ids.Volume, now Stamp) {
	for _, u := range r.Of(Unknown) {
		if c, fresh := r.hold(v, u.Kind, false, now); fresh {
			c.Queued = true
		}
	}
}
