package inodestate

import "slices"

// span is a range of bytes [lo, hi).
type span struct{ lo, hi uint64 }

// Pages is what the kernel's page cache may hold of an inode, and what may change it.
type Pages struct {
	writers int    // handles that are open for writing
	paged   bool   // the kernel may have any page
	inner   bool   // it may have pages before the one with the file's end
	copied  bool   // some may come from Store
	mapped  bool   // programs may have changed them
	past    []span // direct writes in progress while mapped
}

// OpenWriter counts a handle for writing, and CloseWriter counts it down.
func (p *Pages) OpenWriter() { p.writers++ }

// CloseWriter ends what OpenWriter has begun.
func (p *Pages) CloseWriter() { p.writers-- }

// Paged reports whether the kernel may have pages of the file, or a listing of the directory.
func (p *Pages) Paged() bool { return p.paged || p.inner }

// SetPaged says whether it may from now on.
func (p *Pages) SetPaged(may bool) { p.paged, p.inner, p.copied = may, false, p.copied && may }

// Copied reports whether the kernel may have pages from Store.
func (p *Pages) Copied() bool { return p.copied }

// EndEmptied records that the page with the file's end was invalidated, and whether others precede it.
func (p *Pages) EndEmptied(others bool) { p.paged, p.inner = false, others }

// Truncated records that any cached page may now hold the file's end.
func (p *Pages) Truncated() { p.paged = p.Paged() }

// MayStore reports whether written pages may be copied to the kernel, given the number of open handles. All of
// them must be write-only, so that no page is dirty, and hardly any is locked. If the kernel has seen reads or
// cached writes since the file last grew, it probably has the pages already.
func (h *Inode) MayStore(open int) bool {
	return open == h.Pages.writers && !h.Pages.mapped && !h.Pages.paged && !h.Revoking() && !h.purging
}

// Store begins such a copy. It uses the lease, and keeps revocations from closing the gate.
func (h *Inode) Store() {
	h.phase, h.using = storing, h.using+1
	h.Pages.inner, h.Pages.copied = true, true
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
// emptied.

// WritePast notes such a write of [lo, hi). If it reports true, WrittenPast is to be called when the pages there
// are emptied.
func (p *Pages) WritePast(lo, hi uint64) bool {
	if p.mapped {
		p.past = append(p.past, span{lo, hi})
	}
	return p.mapped
}

// WrittenPast ends what WritePast has begun.
func (p *Pages) WrittenPast(lo, hi uint64) {
	i := slices.Index(p.past, span{lo, hi})
	p.past = slices.Delete(p.past, i, i+1)
}

// Current returns the first part of [lo, hi), which comes back with a page, that no such write covers.
func (p *Pages) Current(lo, hi uint64) (from, to uint64) {
	for again := true; again; {
		again = false
		for _, s := range p.past {
			if s.lo <= lo && lo < s.hi {
				lo, again = min(s.hi, hi), lo < hi
			}
		}
	}
	for _, s := range p.past {
		if lo < s.lo {
			hi = min(hi, s.lo)
		}
	}
	return lo, hi
}
