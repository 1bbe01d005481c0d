package authors

import (
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

// Role is a set of ways to use an inode. The empty set means that the author has only opened it.
type Role uint8

// The roles.
const (
	Writer   Role = 1 << iota // it has opened the file for writing
	Locker                    // it may hold a lock
	Changer                   // it may have uncommitted changes
	Rewriter                  // those may replace or remove content instead of adding to it
)

// Use is an author's use of an inode.
type Use struct {
	Author *Author
	Ino    ids.Inode
	Role   Role
}

// Ledger lists the uses that concern a volume's uncommitted changes. The zero value is empty.
type Ledger struct {
	mu    sync.Mutex
	batch uint64
	uses  map[Use]uint64 // the batch of the latest occurrence
}

// Add records a use.
func (l *Ledger) Add(u Use) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.uses == nil {
		l.uses = map[Use]uint64{}
	}
	l.uses[u] = l.batch
}

// Cut starts a batch with all uses so far.
func (l *Ledger) Cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.batch++
}

// Commit forgets the uses before the last cut.
func (l *Ledger) Commit() {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.uses, func(_ Use, batch uint64) bool { return batch < l.batch })
}

// Uses returns them all.
func (l *Ledger) Uses() []Use {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.uses))
}
