package disks

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/store/segment"
)

// Sweep is a segment.Sweep of all disks.
type Sweep struct {
	set    *Set
	sweeps []*segment.Sweep // by member
}

// Sweep begins a sweep.
func (s *Set) Sweep() *Sweep {
	w := &Sweep{s, make([]*segment.Sweep, len(s.members))}
	for i, m := range s.members {
		if m.working() {
			w.sweeps[i] = m.store.Sweep()
		}
	}
	return w
}

// DropNames drops those of the blocks that were neither put nor claimed since the sweep began, from all disks. The
// sweep continues. After an error, some of the blocks may have been dropped.
func (w *Sweep) DropNames(names []segment.Name) (blocks int, bytes int64, err error) {
	s := w.set
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, m := range s.members {
		if !m.working() {
			continue
		}
		n, size, failed := w.sweeps[i].DropNames(names)
		blocks, bytes = blocks+n, bytes+size
		if m.working() {
			err = errors.Join(err, failed)
		}
	}
	return blocks, bytes, err
}

// End ends the sweep, which keeps the name of every block that is put until then.
func (w *Sweep) End() {
	for _, sweep := range w.sweeps {
		if sweep != nil {
			sweep.End()
		}
	}
}

// Clean frees the space of dropped blocks on all disks, and returns how many bytes that was.
func (s *Set) Clean(ctx context.Context) (int64, error) { return s.clean(ctx, (*segment.Store).Clean) }

// CleanLazily is Clean, but leaves more dead space on disks with ample room.
func (s *Set) CleanLazily(ctx context.Context) (int64, error) {
	return s.clean(ctx, (*segment.Store).CleanLazily)
}

// CleanThoroughly is Clean, but leaves as little dead space as on a full disk.
func (s *Set) CleanThoroughly(ctx context.Context) (int64, error) {
	return s.clean(ctx, (*segment.Store).CleanThoroughly)
}

func (s *Set) clean(ctx context.Context, clean func(*segment.Store, context.Context) (int64, error)) (int64, error) {
	freed, failed := clean(s.primary, ctx)
	for _, m := range s.members[1:] {
		if !m.writable() {
			continue
		}
		n, err := call(m, 0, func() (int64, error) {
			n, err := clean(m.store, ctx)
			return n, errors.Join(err, m.measure(s.cfg.FS))
		})
		freed += n
		if err != nil && m.working() {
			failed = errors.Join(failed, err)
		}
	}
	return freed, failed
}

// Disk is one disk of a Set, for the scrub.
type Disk struct{ m *member }

// Disks returns the disks that were working when the Set was opened, and still are.
func (s *Set) Disks() (out []Disk) {
	for _, m := range s.members {
		if m.working() {
			out = append(out, Disk{m})
		}
	}
	return out
}

// Path returns the disk's mount point, or "" for the primary disk.
func (d Disk) Path() string {
	if d.m.primary {
		return ""
	}
	return d.m.path
}

// Working reports whether the disk has not been taken out.
func (d Disk) Working() bool { return d.m.working() }

// Uses returns a number that grows with each get and put.
func (d Disk) Uses() uint64 { return d.m.uses.Load() }

// Stats returns the counts of the disk's store.
func (d Disk) Stats() segment.Stats { return d.m.store.Stats() }

// Next returns the first segment whose number is at least from, or 0.
func (d Disk) Next(from uint32) uint32 { return d.m.store.Next(from) }

// Verify scrubs one segment.
func (d Disk) Verify(ctx context.Context, num uint32, v segment.Verifier) (segment.Verified, error) {
	pace := v.Pace
	v.Pace = func(bytes int64, err error) error {
		if err != nil {
			d.m.doubt()
		}
		return pace(bytes, err)
	}
	return call(d.m, 0, func() (segment.Verified, error) { return d.m.store.Verify(ctx, num, v) })
}

// Note returns what SetNote has saved.
func (s *Set) Note() []byte { return s.primary.Note() }

// SetNote saves the scrub's position on the primary disk.
func (s *Set) SetNote(b []byte) error { return s.primary.SetNote(b) }
