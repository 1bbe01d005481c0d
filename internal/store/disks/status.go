package disks

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/metric"
	"github.com/unum-os/unum/internal/store/segment"
)

// Problem describes a disk that takes no blocks.
type Problem struct {
	Path    string
	Failed  bool
	Loading bool   // if neither, it was asked to retire
	Detail  string // the cause, or the progress
}

// Problems lists the disks that have failed, are loading or are retiring.
func (s *Set) Problems() (out []Problem) {
	for _, m := range s.members {
		switch cause, loading, stalled := context.Cause(m.life), m.loading(), m.stalled.Load(); {
		case m.retired.Load():
		case cause != nil && !errors.Is(cause, errDrained):
			out = append(out, Problem{Path: m.path, Failed: true, Detail: errs.Line(cause)})
		case loading != "":
			out = append(out, Problem{Path: m.path, Loading: true, Detail: loading})
		case stalled != nil:
			out = append(out, Problem{Path: m.path, Detail: errs.Line(*stalled)})
		case m.retiring:
			out = append(out, Problem{Path: m.path, Detail: "its blocks are being copied"})
		}
	}
	for _, path := range s.unknown {
		out = append(out, Problem{Path: path, Detail: "the node has no such disk; correct the setting or remove it"})
	}
	return out
}

// ExtraOnly reports whether the primary disk takes no blocks now, so that its free space does not count.
func (s *Set) ExtraOnly() bool {
	return s.cfg.ExtraOnly && slices.ContainsFunc(s.members[1:], (*member).writable)
}

// Free returns the bytes that may still be put.
func (s *Set) Free() (int64, error) {
	free, err := s.primary.Free()
	if err != nil || free <= s.cfg.Reserve {
		return free, err
	}
	if s.ExtraOnly() {
		free = 0
	}
	for _, m := range s.members[1:] {
		if m.writable() {
			free += m.free.Load()
		}
	}
	return free, nil
}

// PrimaryFree returns the bytes that the data directory's disk has beyond its store's reserve.
func (s *Set) PrimaryFree() (int64, error) { return s.primary.Free() }

// Extra sums up the working extra disks.
type Extra struct {
	Count         int
	Size, Largest uint64
	Free          uint64 // their part of Set.Free
}

// Extra returns what the extra disks add to the primary one.
func (s *Set) Extra() (e Extra) {
	for _, m := range s.members[1:] {
		if m.working() {
			size := uint64(m.size.Load())
			e.Count, e.Size, e.Largest = e.Count+1, e.Size+size, max(e.Largest, size)
		}
		if m.writable() {
			e.Free += uint64(m.free.Load())
		}
	}
	if e.Free > 0 {
		if free, err := s.primary.Free(); err != nil || free <= s.cfg.Reserve {
			e.Free = 0
		}
	}
	return e
}

// Stats sums the stores' counts. Disks that are out still add to the counters, which must not fall.
func (s *Set) Stats() segment.Stats {
	sum := s.stats(s.members[0])
	for _, m := range s.members[1:] {
		if m.store == nil {
			continue
		}
		st := s.stats(m)
		sum.Moved += st.Moved
		sum.Puts += st.Puts
		sum.Syncs += st.Syncs
		sum.Damaged += st.Damaged
		sum.Recovery = max(sum.Recovery, st.Recovery)
		if m.working() {
			sum.Blocks += st.Blocks
			sum.Bytes += st.Bytes
			sum.Disk += st.Disk
			sum.Live += st.Live
			sum.Files += st.Files
			sum.Segments += st.Segments
		}
	}
	return sum
}

// stats returns a store's counts. While it loads, all that its disk holds counts as segments, because placement takes
// the sum of stored and free bytes for a node's size.
func (s *Set) stats(m *member) segment.Stats {
	loading := m.loading() != ""
	st := m.store.Stats()
	if loading && s.cfg.FS != nil {
		if m.primary {
			_ = m.measure(s.cfg.FS) // then the last figures count
		}
		st.Disk = max(st.Disk, m.size.Load()-m.free.Load())
	}
	return st
}

// Collectors returns the metrics of the whole set.
func (s *Set) Collectors() []prometheus.Collector {
	return append(segment.Collectors(s),
		metric.Gauge("unum_disk_working", "Data disks that work, including that of the data directory.", func() float64 { return float64(1 + s.Extra().Count) }))
}
