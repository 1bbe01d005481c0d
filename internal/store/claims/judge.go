package claims

// StoredFor is how many collections a volume's log accepts references to a put. It equals meta.StoredFor.
const StoredFor = 2

// Fence separates the puts for one volume that can still be referenced from those that cannot. The zero value covers
// nothing.
type Fence struct {
	Began Stamp
	Until uint64 // the collection number from which the log refuses references to puts before Began
}

// NewFence returns a fence. The caller takes the stamp first, and then reads the volume's collection number
// linearizably.
func NewFence(began Stamp, collections uint64) Fence { return Fence{began, collections + StoredFor} }

// Covers reports whether a volume at this collection number refuses references that rely on the claim.
func (f Fence) Covers(c Claim, collections uint64) bool {
	return c.Used < f.Began && collections >= f.Until
}

// Evidence is what a collection has learned about a queued claim after it read the claim.
type Evidence struct {
	Referenced bool // by the volume, in a linearizable read
	Final      bool // no reference that relies on the claim can follow that read
	Confirmed  bool // all designated nodes have confirmed their pieces for the volume
	Pinned     bool // pending or lost changes on this node refer to the block
}

// Verdict is what a collection does with a queued claim.
type Verdict int

// The verdicts. All but the first two leave the claim queued.
const (
	Settled      Verdict = iota // the node keeps the piece for the volume
	Released                    // the claim is removed
	AwaitFence                  // a writer may still reference the block
	AwaitHolders                // the designated nodes lack their pieces
	Spared                      // the node needs the block itself
	Outdated                    // the claim has changed since it was read
)

// Judge decides about a queued claim as it was read before the evidence was gathered, and changes the record.
func (r *Record) Judge(seen Claim, d Duty, e Evidence, now Stamp) Verdict {
	i, found := r.search(seen.Volume, seen.Kind)
	if !found || r.Claims[i] != seen {
		return Outdated
	}
	c := &r.Claims[i]
	if c.Wanted && !e.Referenced { // the journal reports a later reference
		c.Wanted, c.Changed = false, now
	}
	switch {
	case e.Referenced && d.Keeps(c.Kind):
		c.Queued, c.Changed = false, now
		return Settled
	case e.Pinned && !(e.Referenced && d.Striped): // or a write lease would keep the copies of an idle file
		return Spared
	case e.Referenced && !e.Confirmed:
		return AwaitHolders
	case !e.Referenced && !e.Final:
		return AwaitFence
	}
	r.remove(*c)
	return Released
}
