package postcopy

import (
	"cmp"
	"slices"
	"sort"

	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// chunkSize is how much memory is asked for at a time, in bytes: a millisecond at 1 Gbit/s.
const chunkSize = 128 << 10

// span says that size bytes of the layout, from at on, belong at addr.
type span struct{ addr, at, size uint64 }

// spans are those of one space, in the order of the layout.
type spans []span

// within returns the parts of them that a piece of the layout fills.
func (ss spans) within(at, size uint64) (parts spans) {
	for _, s := range ss[sort.Search(len(ss), func(i int) bool { return ss[i].at+ss[i].size > at }):] {
		if s.at >= at+size {
			break
		}
		from, to := max(s.at, at), min(s.at+s.size, at+size)
		parts = append(parts, span{s.addr + from - s.at, from, to - from})
	}
	return parts
}

// find returns where in the layout an address is.
func (ss spans) find(addr uint64) (at uint64, ok bool) {
	for _, s := range ss {
		if addr-s.addr < s.size {
			return s.at + addr - s.addr, true
		}
	}
	return 0, false
}

// touch reports whether any of them reaches into a range of addresses.
func (ss spans) touch(addr, size uint64) bool {
	return slices.ContainsFunc(ss, func(s span) bool { return s.addr < addr+size && addr < s.addr+s.size })
}

// split returns them so that none reaches across an end of a range of addresses, and calls f with
// each that lies in it; false takes it out.
func (ss spans) split(addr, size uint64, f func(*span) bool) spans {
	out := make(spans, 0, len(ss)+2)
	for _, s := range ss {
		from, to := max(s.addr, addr), min(s.addr+s.size, addr+size)
		if from >= to {
			out = append(out, s)
			continue
		}
		if from > s.addr {
			out = append(out, span{s.addr, s.at, from - s.addr})
		}
		if in := (span{from, s.at + from - s.addr, to - from}); f(&in) {
			out = append(out, in)
		}
		if end := s.addr + s.size; to < end {
			out = append(out, span{to, s.at + to - s.addr, end - to})
		}
	}
	return out
}

// cut returns them without a range of addresses.
func (ss spans) cut(addr, size uint64) spans {
	return ss.split(addr, size, func(*span) bool { return false })
}

// move returns them after a range has got other addresses.
func (ss spans) move(from, to, size uint64) spans {
	return ss.cut(to, size).split(from, size, func(s *span) bool {
		s.addr += to - from
		return true
	})
}

// Layout is the memory that a lazy dump has left out. Both nodes make the same of the images.
type Layout struct {
	procs []process // the small ones first: they are soon complete, and need no more care
	sizes []uint32  // of the chunks
	size  uint64
}

type process struct {
	pid   int // in the job's namespace
	spans spans
	size  uint64
	wiped []criu.Run
}

// NewLayout reads that of the processes with these numbers.
func NewLayout(im *criu.Images, pids []int) (*Layout, error) {
	var procs []process
	for _, pid := range pids {
		runs, err := im.Lazy(pid)
		if err != nil {
			return nil, err
		}
		wiped, err := im.Wiped(pid)
		if err != nil {
			return nil, err
		}
		procs = append(procs, newProcess(pid, runs, wiped))
	}
	return lay(procs), nil
}

func newProcess(pid int, runs, wiped []criu.Run) process {
	p := process{pid: pid, wiped: wiped}
	for _, r := range runs {
		p.spans = append(p.spans, span{r.Addr, p.size, r.Size})
		p.size += r.Size
	}
	return p
}

func lay(procs []process) *Layout {
	slices.SortFunc(procs, func(a, b process) int { return cmp.Or(cmp.Compare(a.size, b.size), cmp.Compare(a.pid, b.pid)) })
	l := &Layout{procs: procs}
	for _, p := range procs {
		for i := range p.spans {
			p.spans[i].at += uint64(len(l.sizes)) * chunkSize
		}
		// No chunk is of two: one process may need it while the restore has not made the other ready.
		for left := p.size; left > 0; left -= min(left, chunkSize) {
			l.sizes = append(l.sizes, uint32(min(left, chunkSize)))
		}
		l.size += p.size
	}
	return l
}

// Size returns how much it is, in bytes.
func (l *Layout) Size() int64 { return int64(l.size) }

func (l *Layout) chunks() int { return len(l.sizes) }

// chunk returns where one begins, and its size.
func (l *Layout) chunk(i int) (at, size uint64) {
	return uint64(i) * chunkSize, uint64(l.sizes[i])
}
