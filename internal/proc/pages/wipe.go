package pages

import (
	"slices"

	"github.com/unum-os/unum/internal/errs"
)

// inherit returns the spans that a child of a space gets: not those that were marked with MADV_WIPEONFORK after the
// restore. The kernel reports that mark only in smaps. f.mu is held.
func (f *Fetcher) inherit(s *space, ss spans) (spans, error) {
	if s.missing == 0 {
		return ss, nil
	}
	pids := f.processes()
	if own := mappings(pids[s.pid], "smaps"); len(own) > 0 {
		for _, m := range own {
			if m.wiped {
				ss = ss.cut(m.Addr, m.Size)
			}
		}
		return ss, nil
	}
	// The parent was itself forked here, or has ended, and the kernel does not say which process it or the child is.
	for _, other := range f.spaces {
		delete(pids, other.pid)
	}
	for _, pid := range pids {
		if slices.ContainsFunc(mappings(pid, "smaps"), func(m mapping) bool { return m.wiped && f.lacks(ss, m.Addr, m.Size) }) {
			return ss, errs.E(errs.NotSupported, "", "", "a new process has used MADV_WIPEONFORK on memory that had not arrived; move such a job with --method straight")
		}
	}
	return ss, nil
}

// lacks reports whether a chunk is still to come for a range of addresses.
func (f *Fetcher) lacks(ss spans, addr, size uint64) (lacks bool) {
	ss.split(addr, size, func(s *span) bool {
		for i := s.at / chunkSize; i*chunkSize < s.at+s.size; i++ {
			lacks = lacks || f.chunks[i] != there
		}
		return true
	})
	return lacks
}
