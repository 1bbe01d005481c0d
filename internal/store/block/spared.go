package block

import (
	"maps"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// sparedPart sets the pause between two checks of the spared blocks: 1/sparedPart of the time since the collection,
// up to times.again. Most are released within seconds, and some never.
const sparedPart = 4

// spared has the blocks that the last collection left only because Config.Kept named them. Their files' bytes were
// counted as freed before that collection, so no other would follow when the node stops needing them.
type spared struct {
	sizes   map[ids.BlockName]uint32
	checked time.Time
}

// release returns the bytes of the blocks that kept names no more, and forgets them. After an error it returns 0.
func (s *spared) release(kept func(func(ids.BlockName) bool) error) (bytes uint64) {
	s.checked = time.Now()
	if len(s.sizes) == 0 {
		return 0
	}
	released := maps.Clone(s.sizes)
	if kept(func(n ids.BlockName) bool { delete(released, n); return true }) != nil {
		return 0
	}
	for n, size := range released {
		bytes += uint64(size)
		delete(s.sizes, n)
	}
	return bytes
}
