package blockindex

import (
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

// Builds tracks the volumes whose index may be incomplete, so that a health check reads no other. The zero value is
// ready for use.
type Builds struct {
	mu    sync.Mutex
	noted map[ids.Volume]int // counts the calls of Note
}

// Note says that a volume's index may be incomplete, as readers can see by now.
func (b *Builds) Note(v ids.Volume) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.noted == nil {
		b.noted = map[ids.Volume]int{}
	}
	b.noted[v]++
}

// Progress returns the percentage that is built of a volume's index. It calls read only if the index may be incomplete.
func (b *Builds) Progress(v ids.Volume, read func() (percent int, err error)) (int, error) {
	b.mu.Lock()
	notes := b.noted[v]
	b.mu.Unlock()
	if notes == 0 {
		return 100, nil
	}
	percent, err := read()
	b.mu.Lock()
	defer b.mu.Unlock()
	if percent == 100 && b.noted[v] == notes {
		delete(b.noted, v)
	}
	return percent, err
}
