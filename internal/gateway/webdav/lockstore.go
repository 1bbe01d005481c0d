package webdav

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"uuid"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

const (
	lockPrefix = "trusted.webdav.lock."               // and the token
	pagePrefix = meta.PrivatePrefix + "webdav.locks." // and NUMBER.VERSION

	// maxSingles is how many locks get an attribute of their own. An inode can have 256.
	maxSingles = 100
	// lockPages is the number of attributes that hold all further locks. It is part of the stored format.
	lockPages = 64
	// maxRootBytes is the size of the root's attributes from which no lock is added. An inode can have 1 MiB,
	// and removing a lock needs space for another version of its page.
	maxRootBytes = 800 << 10
	// maxPageRaces bounds the attempts to change a page that other nodes keep changing.
	maxPageRaces = 64
)

// A lockID is the UUID in a token.
type lockID [16]byte

const tokenScheme = "opaquelocktoken:"

func (id lockID) token() string { return tokenScheme + uuid.UUID(id).String() }

// idOf undoes lockID.token.
func idOf(token string) (id lockID) {
	raw, _ := hex.DecodeString(strings.ReplaceAll(strings.TrimPrefix(token, tokenScheme), "-", ""))
	copy(id[:], raw)
	return id
}

func pageOf(token string) int { return int(idOf(token)[0]) % lockPages }

func pageName(number int, version uint64) string {
	return fmt.Sprintf("%s%d.%d", pagePrefix, number, version)
}

// A pagedLock is an element of a stored page.
type pagedLock struct {
	_    struct{} `cbor:",toarray"`
	ID   lockID
	Lock lock
}

func encodePage(locks lockTable) []byte {
	page := make([]pagedLock, len(locks))
	for i, l := range locks {
		page[i] = pagedLock{ID: idOf(l.Token), Lock: *l}
	}
	return wire.MustMarshal(page)
}

// decodePage finds no locks in a malformed page.
func decodePage(value []byte) (locks lockTable) {
	var page []pagedLock
	if wire.Unmarshal(value, &page) != nil {
		return nil
	}
	for _, p := range page {
		p.Lock.Token = p.ID.token()
		locks = append(locks, &p.Lock)
	}
	return locks
}

// A pageCache saves decoding the pages that have not changed. Requests share its locks, and must not modify them.
type pageCache [lockPages]atomic.Pointer[decodedPage]

type decodedPage struct {
	value []byte
	locks lockTable
}

func (c *pageCache) decode(number int, value []byte) lockTable {
	p := c[number].Load()
	if p == nil || !bytes.Equal(p.value, value) {
		p = &decodedPage{value, decodePage(value)}
		c[number].Store(p)
	}
	return p.locks
}

// A lockStore keeps a share's lock table in extended attributes of its root, which users can neither read nor change.
// The first locks have an attribute each. The others share pages.
type lockStore struct {
	records sharefs.Records
	*shareLocks
}

// storedLocks is the store's content at one moment, including expired locks.
type storedLocks struct {
	singles lockTable
	pages   [lockPages]struct {
		version uint64   // the highest, which alone counts
		names   []string // of all versions
		locks   lockTable
	}
	size int // of all the root's attributes
}

func (s lockStore) read(ctx context.Context) (*storedLocks, error) {
	all, err := s.records.All(ctx)
	stored := new(storedLocks)
	for name, value := range all {
		stored.size += len(name) + len(value)
		if token, ok := strings.CutPrefix(name, lockPrefix); ok {
			l := &lock{Token: token}
			if wire.Unmarshal(value, l) != nil {
				l.Expires = 0
			}
			stored.singles = append(stored.singles, l)
		} else if rest, ok := strings.CutPrefix(name, pagePrefix); ok {
			first, second, _ := strings.Cut(rest, ".")
			number, _ := strconv.ParseUint(first, 10, 64)
			version, _ := strconv.ParseUint(second, 10, 64)
			p := &stored.pages[number%lockPages]
			if p.names = append(p.names, name); version > p.version {
				p.version, p.locks = version, s.cache.decode(int(number%lockPages), value)
			}
		}
	}
	return stored, err
}

// load returns the live locks, and the tokens of the others.
func (s lockStore) load(ctx context.Context) (live lockTable, dead []string, err error) {
	stored, err := s.read(ctx)
	all := stored.singles
	for _, p := range stored.pages {
		all = append(all, p.locks...)
	}
	now := clock.Wall()
	for _, l := range all {
		if l.liveAt(now) {
			live = append(live, l)
		} else {
			dead = append(dead, l.Token)
		}
	}
	return live, dead, err
}

// put stores l, and then checks that no other lock conflicts with it. Of two nodes that do so at once, at least
// one sees the other's lock and withdraws its own.
func (s lockStore) put(ctx context.Context, l *lock) error {
	if err := s.inTurn(ctx, func(stored *storedLocks) error { return s.write(ctx, stored, l) }); err != nil {
		return err
	}
	locks, _, err := s.load(ctx)
	if err == nil {
		err = locks.accepts(l)
	}
	if err == nil {
		return s.records.Sync(ctx)
	}
	return err
}

func (s lockStore) write(ctx context.Context, stored *storedLocks, l *lock) error {
	number := pageOf(l.Token)
	single, paged := stored.singles.find(l.Token) != nil, stored.pages[number].locks.find(l.Token) != nil
	switch {
	case !single && !paged && stored.size > maxRootBytes:
		return refuse(http.StatusInsufficientStorage, "the extended attributes of the share's directory leave no space for locks")
	case single, !paged && len(stored.singles) < maxSingles:
		return s.records.Set(ctx, lockPrefix+l.Token, wire.MustMarshal(l), 0)
	}
	return s.changePage(ctx, number, func(locks lockTable) (lockTable, bool) {
		old := locks.find(l.Token)
		return append(locks.filter(func(o *lock) bool { return o != old }), l), old == nil || old.Expires != l.Expires
	})
}

// remove durably deletes those of the locks with the tokens that pass a last check, which may be nil.
func (s lockStore) remove(ctx context.Context, check func(*lock) bool, tokens ...string) error {
	if len(tokens) == 0 {
		return nil
	}
	named := map[string]bool{}
	for _, token := range tokens {
		named[token] = true
	}
	doomed := func(l *lock) bool { return named[l.Token] && (check == nil || check(l)) }
	err := s.inTurn(ctx, func(stored *storedLocks) error {
		for _, l := range stored.singles.filter(doomed) {
			if err := s.erase(ctx, lockPrefix+l.Token); err != nil {
				return err
			}
		}
		for number, p := range stored.pages {
			if p.locks.first(doomed) == nil {
				continue
			}
			if err := s.changePage(ctx, number, func(locks lockTable) (lockTable, bool) {
				rest := slices.DeleteFunc(slices.Clone(locks), doomed)
				return rest, len(rest) < len(locks)
			}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	return s.records.Sync(ctx)
}

// inTurn lets one request of this node at a time change the store, so that a burst cannot overfill the root.
func (s lockStore) inTurn(ctx context.Context, change func(*storedLocks) error) error {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return errs.E(errs.Interrupted, "", "", "%w", ctx.Err())
	}
	stored, err := s.read(ctx)
	if err != nil {
		return err
	}
	return change(stored)
}

// changePage applies change until it finds nothing to do. Only one node can create a page's next version. A slow
// node may create one that has already come and gone, so only reading the page again shows success. For the same
// reason an empty page stays.
func (s lockStore) changePage(ctx context.Context, number int, change func(lockTable) (next lockTable, changed bool)) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupLimit) // old versions must not pile up
	defer cancel()
	for range maxPageRaces {
		stored, err := s.read(ctx)
		if err != nil {
			return err
		}
		p := stored.pages[number]
		next, changed := change(p.locks)
		if !changed {
			return nil
		}
		if err = s.records.Set(ctx, pageName(number, p.version+1), encodePage(next), vfs.XattrCreate); err == nil {
			err = s.erase(ctx, p.names...)
		}
		if errs.Has(err, errs.Range) {
			return errTooManyLocks
		} else if err != nil && !errs.Has(err, errs.Exists) {
			return err
		}
	}
	return errs.E(errs.Busy, "", "", "other nodes keep changing the share's locks")
}

func (s lockStore) erase(ctx context.Context, names ...string) error {
	for _, name := range names {
		if err := s.records.Remove(ctx, name); err != nil && !errs.Has(err, errs.NoData) {
			return err
		}
	}
	return nil
}
