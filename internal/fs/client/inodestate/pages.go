package inodestate

import "slices"

// span is a range of bytes [lo, hi).
type span struct{ lo, hi uint64 }

// OpenWriter counts a handle for writing, and CloseWriter counts it down.
func (h *Inode) OpenWriter() { h.writers++ }

// CloseWriter ends what OpenWriter has begun.
func (h *Inode) CloseWriter() { h.writers-- }

// Paged reports whether the kernel may have pages of the file, or a listing of the directory.
func (h *Inode) Paged() bool { return h.paged }

// SetPaged says whether it may from now on.
func (h *Inode) SetPaged(may bool) { h.paged = may }

// Mapped reports whether programs may have changed pages in a mapping.
func (h *Inode) Mapped() bool { return h.mapped }

// SetMapped says whether they may from now on.
func (h *Inode) SetMapped(may bool) { h.mapped = may }

// MayComeBack reports whether the kernel may have changed pages, or is just handing them back.
func (h *Inode) MayComeBack() bool { return h.mapped && (h.paged || h.Revoking()) }

// A write that bypasses the kernel's pages leaves what they have, and a page that a mapping has
// changed comes back whole. What it has of that range is older than the write, until the page is
// emptied.

// WritePast notes such a write of [lo, hi). If it reports true, WrittenPast is to be called when the pages there
// are emptied.
func (h *Inode) WritePast(lo, hi uint64) bool {
	if h.mapped {
		h.past = append(h.past, span{lo, hi})
	}
	return h.mapped
}

// WrittenPast ends what WritePast has begun.
func (h *Inode) WrittenPast(lo, hi uint64) {
	i := slices.Index(h.past, span{lo, hi})
	h.past = slices.Delete(h.past, i, i+1)
}

// Current returns the first part of [lo, hi), which comes back with a page, that no such write covers.
func (h *Inode) Current(lo, hi uint64) (from, to uint64) {
	for again := true; again; {
		again = false
		for _, s := range h.past {
			if s.lo <= lo && lo < s.hi {
				lo, again = min(s.hi, hi), lo < hi
			}
		}
	}
	for _, s := range h.past {
		if lo < s.lo {
			hi = min(hi, s.lo)
		}
	}
	return lo, hi
}
