package block

import (
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
)

// sparedPart sets the pause between two checks of the spared blocks: 1/sparedPart of the time since the last one was
// added. Most are released within seconds, and some never.
const sparedPart = 4

// spared has the blocks whose claims stay only because Config.Kept names them. Nothing else would start a collection
// when the node stops needing them.
type spared struct {
	mu             sync.Mutex
	sizes          map[ref]uint32 // by stem
	added, checked time.Time
}

func (s *spared) add(r ref, size uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.sizes == nil {
		s.sizes = map[ref]uint32{}
	}
	r.name = claims.Stem(r.name)
	s.sizes[r], s.added = max(size, 1), time.Now()
}

// release returns the bytes of each claimant's blocks that kept names no more, and forgets them. It checks at least
// at the given interval. After an error it returns nothing.
func (s *spared) release(kept func(func(ids.BlockName) bool) error, every time.Duration) map[ids.Volume]uint64 {
	s.mu.Lock()
	if len(s.sizes) == 0 || time.Since(s.checked) < min(time.Since(s.added)/sparedPart, every) {
		s.mu.Unlock()
		return nil
	}
	s.checked = time.Now()
	before := maps.Clone(s.sizes)
	s.mu.Unlock()
	needed := map[ids.BlockName]bool{}
	for r := range before {
		needed[r.name] = false
	}
	mark := func(name ids.BlockName) bool {
		if _, listed := needed[claims.Stem(name)]; listed {
			needed[claims.Stem(name)] = true
		}
		return true
	}
	if kept != nil && kept(mark) != nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	freed := map[ids.Volume]uint64{}
	for r, size := range before {
		if !needed[r.name] {
			freed[r.of] += uint64(size)
			delete(s.sizes, r)
		}
	}
	return freed
}
