package segment

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
)

const (
	pageSegments = 256 // segment numbers that share a page, the unit in which usage is saved and searched
	usageSize    = 10  // bytes of a segment's usage in a saved page
)

// usage says how much of a segment is of use.
type usage struct {
	num     uint32
	size    uint32 // its length: all of it is durable
	live    uint32 // bytes of the records that the index names
	keep    bool   // the disk did not give all of it, so it is not cleaned
	suspect bool   // a block in it was forgotten as damaged, so the next Open reads its records again
}

func (u usage) dead() int64 { return int64(u.size) - headerSize - int64(u.live) }

// page holds the usage of the segments whose numbers differ only in the last byte.
type page struct {
	id       uint32
	segments []usage // ascending
	unsaved  bool
	summary  summary
	summed   bool // summary is current
}

// summary describes the cleanable segments of a page.
type summary struct {
	size, dead int64
	least      float64 // the smallest live share of a segment that is worth cleaning; 1 if there is none
}

// usageTable holds the usage of all segments, in 16 bytes each.
type usageTable struct {
	pages      []*page // ascending
	count      int
	size, live int64
}

// find returns the position of a segment, or where it belongs.
func (t *usageTable) find(num uint32) (pi, i int, hasPage, found bool) {
	pi, hasPage = slices.BinarySearchFunc(t.pages, num/pageSegments, func(p *page, id uint32) int { return cmp.Compare(p.id, id) })
	if hasPage {
		i, found = slices.BinarySearchFunc(t.pages[pi].segments, num, func(u usage, num uint32) int { return cmp.Compare(u.num, num) })
	}
	return pi, i, hasPage, found
}

// get returns a segment's usage, or the zero usage if there is no such segment.
func (t *usageTable) get(num uint32) usage {
	if pi, i, _, found := t.find(num); found {
		return t.pages[pi].segments[i]
	}
	return usage{}
}

// update changes a segment's usage, and adds the segment if it is new.
func (t *usageTable) update(num uint32, change func(*usage)) {
	pi, i, hasPage, found := t.find(num)
	if !hasPage {
		t.pages = slices.Insert(t.pages, pi, &page{id: num / pageSegments})
	}
	p := t.pages[pi]
	if !found {
		p.segments = slices.Insert(p.segments, i, usage{num: num})
		t.count++
	}
	u := &p.segments[i]
	was := *u
	change(u)
	t.size += int64(u.size) - int64(was.size)
	t.live += int64(u.live) - int64(was.live)
	p.unsaved, p.summed = true, false
}

// remove forgets a segment. Its page stays until it has been saved.
func (t *usageTable) remove(num uint32) {
	t.update(num, func(u *usage) { u.size, u.live = 0, 0 })
	pi, i, _, _ := t.find(num)
	t.pages[pi].segments = slices.Delete(t.pages[pi].segments, i, i+1)
	t.count--
}

// from yields the segments from num on, in ascending order. The table must not change meanwhile.
func (t *usageTable) from(num uint32) iter.Seq[usage] {
	return func(yield func(usage) bool) {
		pi, i, _, _ := t.find(num)
		for _, p := range t.pages[pi:] {
			for _, u := range p.segments[i:] {
				if !yield(u) {
					return
				}
			}
			i = 0
		}
	}
}

// next returns the first segment from num on, or 0.
func (t *usageTable) next(num uint32) uint32 {
	for u := range t.from(num) {
		return u.num
	}
	return 0
}

// before returns the last segment below num, or 0.
func (t *usageTable) before(num uint32) uint32 {
	pi, i, _, _ := t.find(num)
	if i > 0 {
		return t.pages[pi].segments[i-1].num
	}
	for _, p := range slices.Backward(t.pages[:pi]) {
		if n := len(p.segments); n > 0 {
			return p.segments[n-1].num
		}
	}
	return 0
}

// summarize describes the page without the segments that are kept or skipped. It reuses the last result if the page is
// unchanged, so whoever begins to skip a segment must update it.
func (p *page) summarize(skip func(uint32) bool) summary {
	if p.summed {
		return p.summary
	}
	p.summary, p.summed = summary{least: 1}, true
	for _, u := range p.segments {
		if skip(u.num) {
			p.summed = false
		} else if !u.keep {
			p.summary.size += int64(u.size)
			p.summary.dead += u.dead()
			if u.live == 0 {
				p.summary.least = 0
			} else if u.dead() > 0 {
				p.summary.least = min(p.summary.least, float64(u.live)/float64(u.size))
			}
		}
	}
	return p.summary
}

// savedPage is a page as it is stored. An empty page has no data.
type savedPage struct {
	id   uint32
	data []byte
}

// takeUnsaved encodes the pages that have changed, and counts them as saved.
func (t *usageTable) takeUnsaved() (out []savedPage) {
	for _, p := range t.pages {
		if p.unsaved {
			p.unsaved, out = false, append(out, savedPage{p.id, encodePage(p.segments)})
		}
	}
	t.pages = slices.DeleteFunc(t.pages, func(p *page) bool { return len(p.segments) == 0 })
	return out
}

// putBack undoes takeUnsaved.
func (t *usageTable) putBack(pages []savedPage) {
	for _, saved := range pages {
		pi, _, hasPage, _ := t.find(saved.id * pageSegments)
		if !hasPage {
			t.pages = slices.Insert(t.pages, pi, &page{id: saved.id})
		}
		t.pages[pi].unsaved = true
	}
}

// restore appends a saved page, and reports whether it was valid.
func (t *usageTable) restore(saved savedPage) bool {
	segments, ok := decodePage(saved)
	t.pages = append(t.pages, &page{id: saved.id, segments: segments})
	for _, u := range segments {
		t.count, t.size, t.live = t.count+1, t.size+int64(u.size), t.live+int64(u.live)
	}
	return ok
}

func encodePage(segments []usage) (b []byte) {
	for _, u := range segments {
		var flags byte
		if u.keep {
			flags |= 1
		}
		if u.suspect {
			flags |= 2
		}
		b = append(b, byte(u.num), flags)
		b = binary.LittleEndian.AppendUint32(b, u.size)
		b = binary.LittleEndian.AppendUint32(b, u.live)
	}
	return b
}

func decodePage(saved savedPage) ([]usage, bool) {
	if len(saved.data)%usageSize != 0 || len(saved.data) > pageSegments*usageSize || saved.id >= 1<<32/pageSegments {
		return nil, false
	}
	segments, last := make([]usage, 0, len(saved.data)/usageSize), uint32(0)
	for b := range slices.Chunk(saved.data, usageSize) {
		u := usage{num: saved.id*pageSegments + uint32(b[0]), keep: b[1]&1 != 0, suspect: b[1]&2 != 0,
			size: binary.LittleEndian.Uint32(b[2:]), live: binary.LittleEndian.Uint32(b[6:])}
		if u.num <= last || b[1] > 3 {
			return nil, false
		}
		segments, last = append(segments, u), u.num
	}
	return segments, true
}
