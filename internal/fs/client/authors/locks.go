package authors

import (
	"math"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
)

// volumes is a growing set that can only tell whether it has a volume besides a given one. It holds 0, its only
// member plus 1, or math.MaxUint32.
type volumes struct{ atomic.Uint32 }

func (s *volumes) add(v ids.Volume) {
	if s.CompareAndSwap(0, uint32(v)+1); s.besides(v) {
		s.Store(math.MaxUint32)
	}
}

func (s *volumes) besides(v ids.Volume) bool {
	only := s.Load()
	return only != 0 && only != uint32(v)+1
}

// Locks records that an author uses locks in a volume. A release does not undo that, because it may be committed
// before the changes that the lock has protected in another volume.
func (r *Registry) Locks(a *Author, v ids.Volume) {
	r.mu.Lock()
	defer r.mu.Unlock()
	a.locked.add(v)
	a.save()
	r.locked.add(v)
	r.slot[registryLocked].Store(uint64(r.locked.Load()))
}

// LockedBesides reports whether any author has used locks in another volume.
func (r *Registry) LockedBesides(v ids.Volume) bool { return r.locked.besides(v) }
