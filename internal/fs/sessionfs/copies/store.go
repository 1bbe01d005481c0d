package copies

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// keepFree is the disk space, in bytes, that copies leave to the node's logs and blocks.
	keepFree = 192 << 20
	// overhead is what a copy counts beside its content, in bytes: its record and two inodes.
	overhead = 8 << 10
	// trimEvery is how often an unused store checks its limit, which shrinks as the disk fills.
	trimEvery = time.Second
)

// Config is what a Store needs.
type Config struct {
	Dir     string            // created on first use
	Limit   func() int64      // bytes that the copies may occupy
	Reserve func(bytes int64) // is told how many they do
	Log     *slog.Logger
}

// Store holds a node's copies. Each copy that a method returns is in use until Release.
type Store struct {
	cfg     Config
	writing atomic.Uint64 // bytes of the writes in progress

	mu     sync.Mutex
	cached map[ids.Inode]*Copy
	idle   list.List // cached copies that are not in use, least recently used first
	bytes  int64
	lastID uint64
}

// Open loads a store. It returns the unpublished copies, and those that the previous process had in use.
// Such a copy has an empty record if it was neither cached nor unpublished.
func Open(cfg Config, inUse map[uint64]bool) (*Store, map[uint64]*Copy, error) {
	s, kept := &Store{cfg: cfg, cached: map[ids.Inode]*Copy{}}, map[uint64]*Copy{}
	entries, err := os.ReadDir(cfg.Dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, nil, errs.Wrap(err, "open the cache", cfg.Dir)
	}
	var idle []*Copy
	used := map[*Copy]time.Time{}
	for _, e := range entries { // in order of IDs
		stem, _, _ := strings.Cut(e.Name(), ".")
		id, err := strconv.ParseUint(stem, 16, 63)
		if err != nil || id <= s.lastID {
			continue
		}
		s.lastID = id
		c := s.newCopy(id)
		var st unix.Stat_t
		if unix.Stat(c.path+suffixData, &st) == unix.ENOENT {
			s.warn(c.MarkSafe())
			s.discard(c)
			continue
		}
		s.account(c, st.Blocks*512+overhead)
		if _, err := c.load(suffixUnpublished); !errors.Is(err, os.ErrNotExist) {
			c.unpublished.Store(true)
		} else if used[c], err = c.load(suffixCached); err == nil && s.cached[c.Record().Attr.Ino] == nil {
			s.cached[c.Record().Attr.Ino] = c
		}
		switch {
		case inUse[id] || c.Unpublished():
			if err := s.use(c); err != nil {
				return nil, nil, errs.Wrap(err, "open the cache", cfg.Dir)
			}
			kept[id] = c
		case s.isCached(c):
			idle = append(idle, c)
		default:
			s.discard(c)
		}
	}
	slices.SortStableFunc(idle, func(a, b *Copy) int { return used[a].Compare(used[b]) })
	for _, c := range idle {
		c.idle = s.idle.PushBack(c)
	}
	return s, kept, nil
}

// load reads a record, and returns when the copy was last used.
func (c *Copy) load(suffix string) (used time.Time, err error) {
	info, err := os.Stat(c.path + suffix)
	if err != nil {
		return used, err
	}
	b, err := os.ReadFile(c.path + suffix)
	if err != nil {
		return used, err
	}
	r, err := decode(b)
	if err == nil {
		c.SetRecord(r)
		c.saved.Store(r)
	}
	return info.ModTime(), err
}

func (s *Store) newCopy(id uint64) *Copy {
	c := &Copy{ID: id, path: filepath.Join(s.cfg.Dir, fmt.Sprintf("%016x", id))}
	c.SetRecord(&Record{})
	return c
}

// Create returns a copy of size zeros, with room for so many bytes of data.
func (s *Store) Create(size, room uint64) (c *Copy, err error) {
	s.mu.Lock()
	s.lastID++
	c = s.newCopy(s.lastID)
	s.mu.Unlock()
	if err := os.MkdirAll(s.cfg.Dir, 0o700); err != nil {
		return nil, err
	}
	if c.File, err = os.OpenFile(c.path+suffixData, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
		return nil, err
	}
	c.users = 1
	if err = s.MakeRoom(c, room); err == nil && size > 0 {
		err = c.File.Truncate(int64(size))
	}
	if err != nil {
		s.Release(c)
		return nil, err
	}
	return c, nil
}

// MakeRoom evicts copies so that c can grow by n bytes.
func (s *Store) MakeRoom(c *Copy, n uint64) error {
	if err := s.FreeDisk(n); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.account(c, c.stat().Blocks*512+overhead+int64(n))
	s.trim()
	return nil
}

// WriteAt writes to a copy unless that could use up the disk's reserve. MakeRoom cannot ensure that: other files
// grow too, and one byte may take a whole block.
func (s *Store) WriteAt(c *Copy, b []byte, off uint64) (int, error) {
	n := uint64(len(b))
	defer s.writing.Add(-n)
	if err := s.FreeDisk(s.writing.Add(n)); err != nil {
		return 0, err
	}
	return c.File.WriteAt(b, int64(off))
}

// FreeDisk evicts copies until the disk has room for n bytes, whatever the limit.
func (s *Store) FreeDisk(n uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n > 0 {
		var fs unix.Statfs_t
		if err := unix.Statfs(s.cfg.Dir, &fs); err != nil {
			return errs.Wrap(err, "measure", s.cfg.Dir)
		}
		free := fs.Bavail * uint64(fs.Bsize)
		if free >= n+keepFree {
			break
		}
		if s.idle.Len() == 0 || free+uint64(s.bytes) < n+keepFree {
			return errs.E(errs.NoSpace, "store a file of a session volume", s.cfg.Dir, "it needs %d MiB, the disk has %d MiB free, and %d MiB are reserved", n>>20, free>>20, keepFree>>20)
		}
		s.uncache(s.idle.Front().Value.(*Copy))
	}
	return nil
}

// Cache makes c the cached copy of its file. It must match its record, and not change any more.
func (s *Store) Cache(c *Copy) {
	r := c.Record()
	c.saved.Store(nil)
	s.warn(c.save())
	st := c.stat()
	s.mu.Lock()
	defer s.mu.Unlock()
	if old := s.cached[r.Attr.Ino]; old != nil {
		s.uncache(old)
	}
	s.cached[r.Attr.Ino], c.checked, c.changed = c, time.Now(), st.Ctim
	s.account(c, st.Blocks*512+overhead)
	s.trim()
}

// Find returns a file's cached copy if it is wanted and intact, or else nil.
func (s *Store) Find(ino ids.Inode, wanted func(*Copy) bool) *Copy {
	s.mu.Lock()
	c := s.cached[ino]
	if c == nil {
		s.mu.Unlock()
		return nil
	}
	if err := s.use(c); err != nil {
		s.warn(err)
		s.uncache(c)
		s.mu.Unlock()
		return nil
	}
	changed := c.stat().Ctim
	trusted := changed == c.changed && time.Since(c.checked) < checkedFor
	s.mu.Unlock()
	if !wanted(c) || !trusted && !s.check(c, changed) {
		s.Release(c)
		return nil
	}
	s.warn(c.save())
	return c
}

func (s *Store) check(c *Copy, changed unix.Timespec) bool {
	err := c.verify(nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.checked, c.changed = time.Now(), changed; err != nil {
		s.cfg.Log.Warn("a cached file is damaged and will be fetched again", "err", err)
		s.uncache(c)
	}
	return err == nil
}

// Writable releases c and returns a copy with the same content that the caller may change. That is c itself if
// nobody else uses it.
func (s *Store) Writable(c *Copy) (*Copy, error) {
	s.mu.Lock()
	alone := c.users == 1 && !c.openElsewhere()
	if alone {
		s.uncache(c)
	}
	s.mu.Unlock()
	if alone {
		return c, nil
	}
	defer s.Release(c)
	w, err := s.Create(c.Record().Attr.Size, uint64(c.stat().Blocks)*512)
	if err != nil {
		return nil, err
	}
	w.SetRecord(c.Record())
	err = c.verify(func(i uint64, chunk []byte) error {
		_, err := s.WriteAt(w, chunk, i*ChunkSize)
		return err
	})
	if errs.Has(err, errs.Corrupt) {
		s.check(c, unix.Timespec{})
	}
	if err != nil {
		s.Release(w)
		return nil, err
	}
	return w, nil
}

// Retain adds a use to a copy that is in use.
func (s *Store) Retain(c *Copy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c.users++
}

// Release ends a use. The last one removes a copy that is neither cached nor unpublished.
func (s *Store) Release(c *Copy) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.users--; c.users > 0 {
		return
	}
	s.warn(c.File.Close())
	c.File = nil
	switch {
	case c.Unpublished():
	case !s.isCached(c):
		s.discard(c)
	case c.bytes > s.cfg.Limit():
		s.uncache(c)
	default:
		c.idle = s.idle.PushBack(c)
	}
	s.trim()
}

// Run follows changes of the limit until ctx ends.
func (s *Store) Run(ctx context.Context) error {
	for ; ctx.Err() == nil; clock.Sleep(ctx, trimEvery) {
		s.mu.Lock()
		s.trim()
		s.mu.Unlock()
	}
	return nil
}

// The methods below need s.mu.

func (s *Store) isCached(c *Copy) bool { return s.cached[c.Record().Attr.Ino] == c }

func (s *Store) use(c *Copy) (err error) {
	if c.users == 0 {
		if c.File, err = os.OpenFile(c.path+suffixData, os.O_RDWR, 0); err != nil {
			return err
		}
	}
	c.users++
	s.unlist(c)
	return nil
}

func (s *Store) unlist(c *Copy) {
	if c.idle != nil {
		s.idle.Remove(c.idle)
		c.idle = nil
	}
}

func (s *Store) uncache(c *Copy) {
	if s.isCached(c) {
		delete(s.cached, c.Record().Attr.Ino)
	}
	if s.unlist(c); c.users == 0 {
		s.discard(c)
	} else {
		s.warn(remove(c.path + suffixCached))
	}
}

func (s *Store) discard(c *Copy) {
	s.warn(errors.Join(remove(c.path+suffixCached), remove(c.path+suffixData)))
	s.account(c, 0)
}

func (s *Store) account(c *Copy, bytes int64) {
	s.bytes += bytes - c.bytes
	c.bytes = bytes
	s.cfg.Reserve(s.bytes)
}

func (s *Store) trim() {
	if s.idle.Len() == 0 {
		return
	}
	for limit := s.cfg.Limit(); s.bytes > limit && s.idle.Len() > 0; {
		s.uncache(s.idle.Front().Value.(*Copy))
	}
}

func (s *Store) warn(err error) {
	if err != nil {
		s.cfg.Log.Warn("cannot update the cache of session volumes", "err", err)
	}
}
