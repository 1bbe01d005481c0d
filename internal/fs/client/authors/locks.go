package authors

import (
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
)

// volumes is a growing set that can only tell whether it has a volume besides a given one.
type volumes struct {
	first   atomic.Uint64 // plus 1
	several atomic.Bool
}

func (s *volumes) add(v ids.Volume) {
	if s.first.CompareAndSwap(0, uint64(v)+1); s.besides(v) {
		s.several.Store(true)
	}
}

func (s *volumes) besides(v ids.Volume) bool {
	first := s.first.Load()
	return first != 0 && first != uint64(v)+1 || s.several.Load()
}

// Locks records that an author uses locks in a volume. A release does not undo that, because it may be committed
// before the changes that the lock has protected in another volume.
func (r *Registry) Locks(a *Author, v ids.Volume) {
	a.locked.add(v)
	r.locked.add(v)
}

// LockedBesides reports whether any author has used locks in another volume.
func (r *Registry) LockedBesides(v ids.Volume) bool { return r.locked.besides(v) }
