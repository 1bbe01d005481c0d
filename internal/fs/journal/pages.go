package journal

// PageRun is changed content that covers the whole pages of [Off, End).
type PageRun struct {
	Off, End uint64
	Parts    [][]byte // in order; they belong to the Pending
}

// Pages returns the pages of the given size that p covers completely.
func (p *Pending) Pages(size uint64) (out []PageRun) {
	for _, r := range p.runs() {
		pages := PageRun{Off: (r.lo + size - 1) / size * size, End: (r.lo + uint64(r.n)) / size * size}
		at := r.lo
		for _, part := range r.parts {
			end := at + uint64(len(part))
			if lo, hi := max(at, pages.Off), min(end, pages.End); lo < hi {
				pages.Parts = append(pages.Parts, part[lo-at:hi-at])
			}
			at = end
		}
		if len(pages.Parts) > 0 {
			out = append(out, pages)
		}
	}
	return out
}

// Touches reports whether p, which may be nil, overwrites or truncates any byte of [off, end).
func (p *Pending) Touches(off, end uint64) bool {
	return p != nil && (p.Cut < end || len(p.patches(nil, off, end)) > 0)
}
