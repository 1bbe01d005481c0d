package server

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// As on one machine, two processes that wait for each other's fcntl locks do not wait for
// ever: the last one is told. An flock and a lock of an open file have no such end there
// either. Each owner of those is another, so that no circle is seen.

// locker is an owner of locks.
type locker struct {
	session ids.Session
	owner   uint64
}

// meet notes that the owner of want waits for that of has, until met is called. It does not
// if the latter waits for the former, perhaps through others.
func (l *leadership) meet(want, has *meta.Lock) (met func(), ok bool) {
	if want.Kind != meta.LockPosix {
		return func() {}, true
	}
	who, whom := locker{want.Session, want.Owner}, locker{has.Session, has.Owner}
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[locker]bool{}
	for next := []locker{whom}; len(next) > 0; next = next[1:] {
		if next[0] == who {
			return nil, false
		}
		if !seen[next[0]] {
			seen[next[0]] = true
			next = append(next, l.locks.waiting[next[0]]...)
		}
	}
	l.locks.waiting[who] = append(l.locks.waiting[who], whom)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.Index(l.locks.waiting[who], whom)
		if l.locks.waiting[who] = slices.Delete(l.locks.waiting[who], i, i+1); len(l.locks.waiting[who]) == 0 {
			delete(l.locks.waiting, who)
		}
	}, true
}
