package inodestate

// phase is how far a revocation is.
type phase uint8

const (
	idle     phase = iota
	keeping        // until the leader has changed the names that it was asked to
	fading         // the names that the kernel goes by are expired; programs here may change them still
	faded          // and no longer may
	emptying       // the kernel's pages
	shipping
	flushing // no revocation: the pages are emptied, and the lease stays
	storing  // nor this: written pages are copied to the kernel
)

// Step is what is to be done next.
type Step uint8

// The steps.
const (
	Wait        Step = iota // until the next event
	ExpireNames             // and say NamesExpired
	EmptyPages              // and say Emptied; or Stuck if that takes long
	Ship                    // all that the node has pending
	Finish
)

// Facts are what the caller knows of the inode besides.
type Facts struct {
	Dir       bool
	InKernel  bool // it has looked the inode up, and not forgotten it
	Unshipped bool // something was done to it here that is not committed
}

// Awaits reports whether a recall is to wait for its grant, which may be on its way: a lease is used
// once, or not at all.
func (h *Inode) Awaits(seq uint64) bool { return h.seq < seq && h.through < seq && h.expected > 0 }

// Recall hears that the leader wants a grant back, which is not taken should it come later. It
// reports false if that is of no concern any more.
func (h *Inode) Recall(seq, epoch uint64) bool {
	if h.seq > seq || h.epoch != epoch {
		return false
	}
	h.through = max(h.through, seq)
	return true
}

// Revoking reports whether a revocation, a flush or a store is under way. There is one at a time, and nothing
// is promised to the kernel meanwhile.
func (h *Inode) Revoking() bool { return h.phase != idle }

// Recalled is Revoking, except for a flush of the pages, which keeps the lease.
func (h *Inode) Recalled() bool { return h.Revoking() && h.phase != flushing }

// Gated reports whether requests for content wait.
func (h *Inode) Gated() bool { return h.gated }

// Revoke begins to give the lease up. RevokeStep says how it goes on, until End.
func (h *Inode) Revoke() { h.phase, h.gated = keeping, true }

// RevokeStep is what is to be done next. At Finish the caller may Drop the lease.
func (h *Inode) RevokeStep(f Facts) Step {
	if h.phase == keeping {
		switch {
		case h.kept > 0:
			return Wait
		case f.Dir:
			h.phase = fading
			return ExpireNames
		}
		h.phase = emptying
	}
	switch {
	case h.using > 0: // later on these are pages that come back: they alone pass the gate
		return Wait
	case h.phase == emptying && f.InKernel && !f.Dir:
		return EmptyPages
	}
	if h.phase = shipping; f.Unshipped {
		return Ship
	}
	return Finish
}

// Fading reports whether names are being expired, and may be changed still.
func (h *Inode) Fading() bool { return h.phase == fading }

// StopNames has programs here change no more names while they are expired: each change
// brings another one along.
func (h *Inode) StopNames() {
	if h.phase == fading {
		h.phase = faded
	}
}

// NamesExpired ends the step ExpireNames.
func (h *Inode) NamesExpired() { h.phase = emptying }

// Stuck says that the pages are not emptied in time. A request at the gate may have one locked: so
// the gate opens, until Emptied.
func (h *Inode) Stuck() { h.gated = false }

// Emptied ends the step EmptyPages. If the gate was open meanwhile all is done once more.
func (h *Inode) Emptied() {
	if h.gated {
		h.phase = shipping
		h.Pages.SetPaged(false)
	}
	h.gated = true
}

// Flush begins to empty the kernel's pages under a lease that stays, until End.
func (h *Inode) Flush() { h.phase = flushing }

// End ends a revocation or a flush, however far it has come.
func (h *Inode) End() { h.phase, h.gated = idle, false }

// Lose says that the session is lost. If there was a lease, a purge is due.
func (h *Inode) Lose() { h.purging = h.purging || h.mode != None }

// Purging reports whether a purge is due, or under way.
func (h *Inode) Purging() bool { return h.purging }

// Purged ends it.
func (h *Inode) Purged() { h.purging = false }

// Shut leaves the names of a directory to the leader, until Reopen.
func (h *Inode) Shut() { h.shut++ }

// Reopen ends what Shut has begun.
func (h *Inode) Reopen() { h.shut-- }

// Keep has the lease on a directory that is shut stay until Unkeep.
func (h *Inode) Keep() { h.kept++ }

// Unkeep ends what Keep has begun.
func (h *Inode) Unkeep() { h.kept-- }

// Kept reports whether somebody keeps the lease so.
func (h *Inode) Kept() bool { return h.kept > 0 }

func (h *Inode) namesOpen() bool {
	return (h.phase == idle || h.phase == fading || h.phase == storing) && h.shut == 0
}

// MayName reports whether names of the inode, or in it, may be changed here, if the write lease is held.
func (h *Inode) MayName() bool { return h.namesOpen() && !h.purging }

// MayPromise reports whether the kernel may be promised names of a directory, if a lease is held.
func (h *Inode) MayPromise() bool { return h.phase == idle && h.shut == 0 && !h.purging }
