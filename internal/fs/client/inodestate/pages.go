package inodestate

import (
	"iter"
	"slices"
)

// span is a range of bytes [lo, hi).
type span struct{ lo, hi uint64 }

// Pages is what the kernel's page cache may hold of an inode, and what may change it.
type Pages struct {
	writers int  // handles that are open for writing
	paged   bool // the kernel may have any page
	inner   bool // it may have pages before the one with the file's end
	mapped  bool // programs may have changed them
	past    []directWrite
}

// directWrite is a write in progress that bypasses the page cache.
type directWrite struct {
	span
	stale []span // the parts of which the kernel may still have older bytes
}

// OpenWriter counts a handle for writing, and CloseWriter counts it down.
func (p *Pages) OpenWriter() { p.writers++ }

// CloseWriter ends what OpenWriter has begun.
func (p *Pages) CloseWriter() { p.writers-- }

// HasWriters reports whether any handle is open for writing.
func (p *Pages) HasWriters() bool { return p.writers > 0 }

// Paged reports whether the kernel may have pages of the file, or a listing of the directory.
func (p *Pages) Paged() bool { return p.paged || p.inner }

// SetPaged says whether it may from now on.
func (p *Pages) SetPaged(may bool) { p.paged, p.inner = may, false }

// EndEmptied records that the page with the file's end was invalidated, and whether others precede it.
func (p *Pages) EndEmptied(others bool) { p.paged, p.inner = false, others }

// Truncated records that any cached page may now hold the file's end.
func (p *Pages) Truncated() { p.paged = p.Paged() }

// MayStore reports whether written pages may be copied to the kernel, given the number of open handles. All of
// them must be write-only, so that no page is dirty, and hardly any is locked. If the kernel has seen reads or
// cached writes since the file last grew, it probably has the pages already. Current would take a copy that is made
// during a direct write for an older page.
func (h *Inode) MayStore(open int) bool {
	return open == h.Pages.writers && !h.Pages.mapped && !h.Pages.paged && len(h.Pages.past) == 0 && !h.Revoking() && !h.purging
}

// Store begins such a copy. It uses the lease, and keeps revocations from closing the gate.
func (h *Inode) Store() {
	h.phase, h.using = storing, h.using+1
	h.Pages.inner = true
}

// Storing reports whether a copy is in progress.
func (h *Inode) Storing() bool { return h.phase == storing }

// Stored ends what Store has begun.
func (h *Inode) Stored() { h.phase, h.using = idle, h.using-1 }

// Mapped reports whether programs may have changed pages in a mapping.
func (p *Pages) Mapped() bool { return p.mapped }

// SetMapped says whether they may from now on.
func (p *Pages) SetMapped(may bool) { p.mapped = may }

// MayComeBack reports whether the kernel may have changed pages, or is just handing them back.
func (h *Inode) MayComeBack() bool { return h.Pages.mapped && (h.Pages.Paged() || h.Revoking()) }

// A write that bypasses the kernel's pages leaves what they have, and a page that a mapping has
// changed comes back whole. What it has of that range is older than the write, until the page is
// emptied or filled again.

// MayBeUndone reports whether a page may undo such a write at off, in a file of the given size. Any cached page
// counts, because a program may map it meanwhile.
func (h *Inode) MayBeUndone(off, size uint64) bool {
	return h.Pages.mapped || off < size && (h.Pages.Paged() || h.Revoking())
}

// WritePast notes such a write of [lo, hi). The caller empties the pages there and then calls WrittenPast.
func (p *Pages) WritePast(lo, hi uint64) {
	p.past = append(p.past, directWrite{span{lo, hi}, []span{{lo, hi}}})
}

// WrittenPast ends what WritePast has begun.
func (p *Pages) WrittenPast(lo, hi uint64) {
	i := slices.IndexFunc(p.past, func(w directWrite) bool { return w.span == span{lo, hi} })
	p.past = slices.Delete(p.past, i, i+1)
}

// Filled records that the kernel reads [lo, hi) into new pages, which include all such writes so far. A program may
// see a write there and then store over it. Filled reports whether any of the range was stale.
func (p *Pages) Filled(lo, hi uint64) (wasStale bool) {
	for i := range p.past {
		var left []span
		for _, s := range p.past[i].stale {
			wasStale = wasStale || max(s.lo, lo) < min(s.hi, hi)
			if s.lo < lo {
				left = append(left, span{s.lo, min(s.hi, lo)})
			}
			if hi < s.hi {
				left = append(left, span{max(s.lo, hi), s.hi})
			}
		}
		p.past[i].stale = left
	}
	return wasStale
}

// Stale returns the ranges of which a page that comes back may have older bytes than such a write.
func (p *Pages) Stale() iter.Seq2[uint64, uint64] {
	return func(yield func(lo, hi uint64) bool) {
		for _, w := range p.past {
			for _, s := range w.stale {
				if !yield(s.lo, s.hi) {
					return
				}
			}
		}
	}
}

// Current returns the first part of [lo, hi), which comes back with a page, that is not older than such a write.
func (p *Pages) Current(lo, hi uint64) (from, to uint64) {
	var stale []span
	for _, w := range p.past {
		stale = append(stale, w.stale...)
	}
	for again := true; again; {
		again = false
		for _, s := range stale {
			if s.lo <= lo && lo < s.hi {
				lo, again = min(s.hi, hi), lo < hi
			}
		}
	}
	for _, s := range stale {
		if lo < s.lo {
			hi = min(hi, s.lo)
		}
	}
	return lo, hi
}
