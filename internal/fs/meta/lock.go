package meta

import (
	"bytes"
	"cmp"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// LockEnd is the End of a lock that reaches to the end of the file, however far
// that moves.
const LockEnd = 1<<63 - 1

// MaxLocks bounds the locks of one inode: they are one record.
const MaxLocks = 4096

// sameOwner reports whether a and b never conflict.
func sameOwner(a, b *Lock) bool {
	return a.Kind == b.Kind && a.Session == b.Session && a.Domain == b.Domain && a.Owner == b.Owner
}

func overlap(a, b *Lock) bool { return a.Start <= b.End && b.Start <= a.End }

// conflict returns the first of locks that is in want's way.
func conflict(locks []Lock, want *Lock) *Lock {
	for i := range locks {
		l := &locks[i]
		if l.Kind == want.Kind && !sameOwner(l, want) && overlap(l, want) &&
			(l.Type == unix.F_WRLCK || want.Type == unix.F_WRLCK) {
			return l
		}
	}
	return nil
}

// covers reports whether l is of want's owner, and gives all that want would.
func covers(l, want *Lock) bool {
	return sameOwner(l, want) && l.Start <= want.Start && want.End <= l.End && (l.Type == want.Type || l.Type == unix.F_WRLCK)
}

// obstacle is conflict for who sets a lock. A process that asks for no more than it has is not refused:
// after a move that failed, its copy's lock may stand beside its own for a while. The number of the
// process is compared because the kernel gives the owner of a file that is just closed to the next one.
func obstacle(locks []Lock, want *Lock) *Lock {
	held := conflict(locks, want)
	if held != nil && slices.ContainsFunc(locks, func(l Lock) bool { return covers(&l, want) && l.Pid == want.Pid }) {
		return nil
	}
	return held
}

// relock returns sorted locks after want's owner has changed its range to want's
// type. Ranges of one owner, type and server that touch become one.
func relock(locks []Lock, want Lock) []Lock {
	out := make([]Lock, 0, len(locks)+2)
	for _, l := range locks {
		switch {
		case !sameOwner(&l, &want):
			out = append(out, l)
		case l.Type == want.Type && l.Server == want.Server && l.Start <= want.End+1 && want.Start <= l.End+1:
			want.Start, want.End = min(want.Start, l.Start), max(want.End, l.End)
		case !overlap(&l, &want):
			out = append(out, l)
		default:
			if l.Start < want.Start {
				left := l
				left.End = want.Start - 1
				out = append(out, left)
			}
			if l.End > want.End {
				right := l
				right.Start = want.End + 1
				out = append(out, right)
			}
		}
	}
	if want.Type == unix.F_UNLCK {
		return out
	}
	at, _ := slices.BinarySearchFunc(out, want, func(a, b Lock) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Session, b.Session), cmp.Compare(a.Domain, b.Domain),
			cmp.Compare(a.Owner, b.Owner), cmp.Compare(a.Start, b.Start))
	})
	return slices.Insert(out, at, want)
}

// WithLock returns the locks of an inode after want's owner has changed its range to want's type; or
// the lock that is in the way. It returns false if the volume would refuse it.
func WithLock(locks []Lock, want Lock) (now []Lock, held *Lock, ok bool) {
	if checkLock(&want).refused() {
		return nil, nil, false
	}
	if want.Type != unix.F_UNLCK {
		if held = obstacle(locks, &want); held != nil {
			return nil, held, false
		}
	}
	now = relock(locks, want)
	return now, nil, len(now) <= MaxLocks || want.Type == unix.F_UNLCK && len(now) <= max(len(locks), maxSplitLocks)
}

// checkLock judges a lock's form and gives an flock its range.
func checkLock(l *Lock) refusal {
	switch {
	case l == nil:
		return no(errs.Invalid, "no lock given")
	case l.Kind != LockPosix && l.Kind != LockFlock:
		return no(errs.Invalid, "lock of kind %d", l.Kind)
	case l.Type != unix.F_RDLCK && l.Type != unix.F_WRLCK && l.Type != unix.F_UNLCK:
		return no(errs.Invalid, "lock of type %d", l.Type)
	}
	if l.Kind == LockFlock {
		l.Start, l.End = 0, LockEnd
	}
	if l.Start > l.End || l.End > LockEnd {
		return no(errs.Invalid, "lock from %d to %d", l.Start, l.End)
	}
	return done
}

func (s *store) locks(ino ids.Inode) []Lock {
	var locks []Lock
	s.Load(s.Key(tagLocks, uint64(ino)), &locks)
	return locks
}

// saveLocks replaces the locks of ino, and updates the indexes by session and by domain.
func (t *txn) saveLocks(ino ids.Inode, locks []Lock) { t.replaceLocks(ino, t.locks(ino), locks) }

// replaceLocks is saveLocks for a caller that has read the old locks.
func (t *txn) replaceLocks(ino ids.Inode, old, locks []Lock) {
	was, is := t.indexKeys(ino, old), t.indexKeys(ino, locks)
	if slices.EqualFunc(was, is, bytes.Equal) { // the holders stay the same
		was, is = nil, nil
	}
	for _, key := range was {
		t.delete(key)
	}
	if key := t.Key(tagLocks, uint64(ino)); len(locks) > 0 {
		t.save(key, locks)
	} else if len(old) > 0 {
		t.delete(key)
	}
	for _, key := range is {
		t.set(key, nil)
	}
}

// indexKeys returns the keys that lead from the holders of sorted locks to ino.
func (t *txn) indexKeys(ino ids.Inode, locks []Lock) (keys [][]byte) {
	for i, l := range locks {
		switch {
		case i > 0 && l.Session == locks[i-1].Session && l.Domain == locks[i-1].Domain:
		case l.Domain != 0:
			keys = append(keys, t.Key(tagRetained, l.Domain, uint64(ino)))
		default:
			keys = append(keys, t.Key(tagLocked, uint64(l.Session), uint64(ino)))
		}
	}
	return keys
}

// heldBy refuses a lock because l is in its way.
func heldBy(l Lock) refusal {
	r := no(errs.LockHeld, "session %d holds it", l.Session)
	if l.Domain != 0 {
		r = no(errs.LockHeld, "domain %d holds it", l.Domain)
	}
	r.lock = &l
	return r
}

// setLock is OpSetLock and OpReclaim.
func (t *txn) setLock(op *Op) refusal {
	if r := checkLock(op.Lock); r.refused() {
		return r
	}
	want := *op.Lock
	want.Session, want.Heir = t.session, 0
	if t.rules < domainRules || want.Domain == 0 {
		want.Domain, want.Server = 0, 0
	}
	edit := t.editLocks(op.Ino)
	locks := edit.now
	t.work += max(0, len(locks)-MaxClientCachedLocks) * recordWork
	if want.Domain != 0 || op.Kind == OpReclaim {
		want.Session = 0
		if r := t.checkDomainLock(op.Kind, locks, &want); r.refused() {
			return r
		}
	}
	if want.Type != unix.F_UNLCK {
		if t.node(op.Ino) == nil {
			return no(errs.NotFound, "inode %d is gone", op.Ino)
		}
		if l := obstacle(locks, &want); l != nil {
			return heldBy(*l)
		}
	}
	now := relock(locks, want)
	if len(now) > MaxLocks && want.Type != unix.F_UNLCK || (t.authorizer != nil || t.rules >= splitRules) && len(now) > max(len(locks), maxSplitLocks) {
		return no(errs.TooLarge, "inode %d has %d locks already", op.Ino, len(locks))
	}
	if !slices.Equal(locks, now) {
		edit.now, edit.changed = now, true
	}
	if want.Domain != 0 {
		t.renewDomain(t.domain(want.Domain), want.Server)
	}
	return done
}

// dropLocks takes all locks of a session from ino.
func (t *txn) dropLocks(ino ids.Inode, id ids.Session) {
	locks := t.locks(ino)
	left := slices.DeleteFunc(slices.Clone(locks), func(l Lock) bool { return l.Session == id })
	t.saveLocks(ino, left)
}
