package server

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// As on a single machine, the request that would complete a cycle of processes waiting for each other's fcntl locks
// fails. Linux detects no deadlock among flock locks or open file description locks, and neither does the leader.

// locker is an owner of locks.
type locker struct {
	session ids.Session
	owner   uint64
}

// beginWait records that the owner of want waits for the owner of has, until met is called. It refuses if the latter
// already waits for the former, perhaps through others.
func (lk *lockManager) beginWait(want, has *meta.Lock) (met func(), ok bool) {
	if want.Kind != meta.LockPosix {
		return func() {}, true
	}
	who, whom := locker{want.Session, want.Owner}, locker{has.Session, has.Owner}
	lk.mu.Lock()
	defer lk.mu.Unlock()
	seen := map[locker]bool{}
	for next := []locker{whom}; len(next) > 0; next = next[1:] {
		if next[0] == who {
			return nil, false
		}
		if !seen[next[0]] {
			seen[next[0]] = true
			next = append(next, lk.waiting[next[0]]...)
		}
	}
	lk.waiting[who] = append(lk.waiting[who], whom)
	return func() {
		lk.mu.Lock()
		defer lk.mu.Unlock()
		i := slices.Index(lk.waiting[who], whom)
		if lk.waiting[who] = slices.Delete(lk.waiting[who], i, i+1); len(lk.waiting[who]) == 0 {
			delete(lk.waiting, who)
		}
	}, true
}
