package authors

import (
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// Role is a set of ways to use an inode. The empty set means that the author has only opened it.
type Role uint8

// The roles.
const (
	Writer    Role = 1 << iota // it has opened the file for writing
	Locker                     // it may hold a lock
	Changer                    // it may have uncommitted changes
	Rewriter                   // those may replace or remove content instead of adding to it
	Closer                     // it has closed the file after writing
	Inherited                  // an earlier daemon has recorded the use
)

// Use is an author's use of an inode.
type Use struct {
	Author *Author
	Ino    ids.Inode
	Role   Role
}

// Ledger lists the uses that concern a volume's uncommitted changes.
type Ledger struct {
	registry *Registry
	volume   ids.Volume

	mu    sync.Mutex
	batch uint64
	uses  map[Use]entry
}

type entry struct {
	batch uint64 // of the latest occurrence
	slot  *fusefs.Slot
}

// NewLedger returns an empty ledger.
func (r *Registry) NewLedger(v ids.Volume) *Ledger {
	return &Ledger{registry: r, volume: v, uses: map[Use]entry{}}
}

// Add records a use. It must precede the change's entry in the memory that outlives the daemon.
func (l *Ledger) Add(u Use) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if e, known := l.uses[u]; !known {
		l.uses[u] = entry{l.batch, l.registry.saveUse(l.volume, u)}
	} else if e.batch != l.batch {
		l.uses[u] = entry{l.batch, e.slot}
	}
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
	for u, e := range l.uses {
		if e.batch < l.batch {
			delete(l.uses, u)
			l.registry.freeUse(u, e.slot)
		}
	}
}

// Clear forgets all uses.
func (l *Ledger) Clear() {
	l.Cut()
	l.Commit()
}

// Uses returns them all.
func (l *Ledger) Uses() []Use {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.uses))
}
