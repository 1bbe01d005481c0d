package webdav

import (
	"crypto/sha256"
	"encoding/binary"
	"net/http"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	// maxLockBytes bounds the stored size of a share's locks. It stays below maxRootBytes.
	maxLockBytes = 720 << 10
	// maxUserLockBytes bounds those of one user, so that one client cannot take all the space.
	maxUserLockBytes = 540 << 10
	// lockBytes is the stored size of a lock without its path and owner.
	lockBytes = 44
	// nameBytes is the stored size of each name in its path.
	nameBytes = 9
	// maxTimeout is the longest time for which a lock is granted or refreshed. Microsoft Office asks for as much.
	maxTimeout = time.Hour
)

// A lockPath has a hash for each name of a path, which keeps the lock table small.
type lockPath []uint64

func digest(p resourcePath) lockPath {
	d, sum := make(lockPath, len(p)), [sha256.Size]byte{}
	for i, name := range p {
		sum = sha256.Sum256(append(sum[:], name...))
		d[i] = binary.BigEndian.Uint64(sum[:])
	}
	return d
}

func (p lockPath) within(dir lockPath) bool {
	return len(p) >= len(dir) && slices.Equal(p[:len(dir)], dir)
}

// A lock is an exclusive write lock on a path.
type lock struct {
	Token     string   `cbor:"-"`
	Path      lockPath `cbor:"1,keyasint"`
	Deep      bool     `cbor:"2,keyasint,omitempty"` // it covers all that is below Path
	UID       uint32   `cbor:"3,keyasint"`           // who alone may use the token
	Expires   int64    `cbor:"4,keyasint"`           // time of day, ns
	Owner     string   `cbor:"5,keyasint,omitempty"` // as the client describes itself
	OwnerHref bool     `cbor:"6,keyasint,omitempty"` // Owner is a URL
}

func (l *lock) covers(p lockPath) bool { return p.within(l.Path) && (l.Deep || len(p) == len(l.Path)) }

func (l *lock) left() time.Duration { return time.Unix(0, l.Expires).Sub(clock.Wall()) }

// liveAt is false also for a lock from a clock that was far ahead, which would otherwise last too long.
func (l *lock) liveAt(now time.Time) bool {
	return l.Expires > now.UnixNano() && l.Expires < now.UnixNano()+int64(2*maxTimeout)
}

func (l *lock) expired() bool { return !l.liveAt(clock.Wall()) }

func (l *lock) size() int { return lockBytes + nameBytes*len(l.Path) + len(l.Owner) }

// A lockTable lists the live locks of a share.
type lockTable []*lock

func (t lockTable) filter(keep func(*lock) bool) lockTable {
	return slices.DeleteFunc(slices.Clone(t), func(l *lock) bool { return !keep(l) })
}

func (t lockTable) first(is func(*lock) bool) *lock {
	if i := slices.IndexFunc(t, is); i >= 0 {
		return t[i]
	}
	return nil
}

func (t lockTable) find(token string) *lock {
	return t.first(func(l *lock) bool { return l.Token == token })
}

// at returns the lock whose root is p, or nil.
func (t lockTable) at(p resourcePath) *lock {
	d := digest(p)
	return t.first(func(l *lock) bool { return slices.Equal(l.Path, d) })
}

// below returns the locks whose root is below p, and with self also at p.
func (t lockTable) below(p resourcePath, self bool) lockTable {
	d := digest(p)
	return t.filter(func(l *lock) bool { return l.Path.within(d) && (self || len(l.Path) > len(d)) })
}

var (
	errLocked       = refuse(http.StatusLocked, "it is locked by a WebDAV client")
	errTooManyLocks = refuse(http.StatusInsufficientStorage, "the share or the user has too many locks")
)

// accepts checks that l conflicts with no other lock and exceeds no limit.
func (t lockTable) accepts(l *lock) error {
	all, own := l.size(), l.size()
	for _, o := range t {
		if o.Token == l.Token {
			continue
		} else if o.covers(l.Path) || l.covers(o.Path) {
			return errLocked
		}
		if all += o.size(); o.UID == l.UID {
			own += o.size()
		}
	}
	if all > maxLockBytes || own > maxUserLockBytes {
		return errTooManyLocks
	}
	return nil
}

// A scope says what a request changes at a path.
type scope uint8

const (
	nothing     scope = iota
	contentOnly       // the content or the properties
	withName          // also the entry in the parent, and all that is below
)

// admit checks the request's conditions and the locks on its path, where there is f or nothing.
func (q *request) admit(f *sharefs.File, changes scope) (lockTable, error) {
	locks, _, err := q.store.load(q.ctx)
	if err == nil {
		err = q.precondition(f, locks)
	}
	if err == nil && changes != nothing {
		err = q.authorize(locks, q.path, changes)
	}
	return locks, err
}

// authorize checks that the request has the token of every lock that protects a change at p.
func (q *request) authorize(locks lockTable, p resourcePath, changes scope) error {
	self, parent := digest(p), digest(p.parent())
	for _, l := range locks {
		protects := l.covers(self) || changes == withName && (l.covers(parent) || l.Path.within(self))
		if protects && !q.owns(l) {
			return errLocked
		}
	}
	return nil
}

func (q *request) owns(l *lock) bool { return l.UID == q.who.UID && q.ifs.submits(l.Token) }

// dropLocks ends locks, and this node's pins for them.
func (q *request) dropLocks(locks lockTable) error {
	var tokens []string
	for _, l := range locks {
		tokens = append(tokens, l.Token)
	}
	if err := q.store.remove(q.ctx, nil, tokens...); err != nil {
		return err
	}
	for _, token := range tokens {
		q.store.unpin(token)
	}
	return nil
}
