package client

import (
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
)

// An idle inode may be evicted at any moment. The two types here make that safe for requests and replies that are
// in progress.

// inodeLock is an inode's mutex. A request may still point to an evicted inode, so locking one returns it to the
// table. The table keeps a weak pointer meanwhile, and never creates a second copy.
type inodeLock struct {
	sync.Mutex
	evictedFrom *inodeTable // nil unless it was evicted since the last Lock
	ino         ids.Inode
}

// Lock must not be called under inodeTable.mu.
func (l *inodeLock) Lock() {
	l.Mutex.Lock()
	if l.evictedFrom != nil {
		l.evictedFrom.get(l.ino)
		l.evictedFrom = nil
	}
}

// grantFloor is the highest grant number that any evicted inode had released. An inode that enters the table later
// refuses grants up to it, because a late reply could otherwise reinstall a released lease. Refusing a valid grant
// is like losing the reply.
type grantFloor struct{ epoch, seq uint64 }

func (f *grantFloor) raise(epoch, seq uint64) {
	if epoch > f.epoch || epoch == f.epoch && seq > f.seq {
		*f = grantFloor{epoch, seq}
	}
}

func (f *grantFloor) refuses(epoch, seq uint64) bool { return epoch == f.epoch && seq <= f.seq }

// admit accepts a grant that was requested after the inode entered the table, and so was not released before that.
func (f *grantFloor) admit(seq uint64) {
	if seq != 0 {
		f.seq = min(f.seq, seq-1)
	}
}

// newLeader resets the floor, because each leader restarts the grant numbers.
func (it *inodeTable) newLeader() {
	it.mu.Lock()
	defer it.mu.Unlock()
	it.floor.seq = 0
}
