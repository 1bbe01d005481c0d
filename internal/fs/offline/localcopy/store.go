package localcopy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// format is the version of the layout in docs/internals/feature-formats.md.
const format = 0x2

// firstFormat lacks the undo log and node.Flushed.
const firstFormat = 0x1

// The first byte of each key. Records load in this order.
const (
	tagHeader byte = iota + 1
	tagNode
	tagEntry
	tagConflict
	tagKept
	tagLength
	tagChunk
	tagOldVersion
	tagOldName
)

type entryRecord struct {
	ID     ids.Inode `cbor:"1,keyasint,omitempty"`
	Change *change   `cbor:"2,keyasint,omitempty"`
}

// header is the record of what belongs to no single node, name or path.
type header struct {
	Format       int     `cbor:"1,keyasint"`
	Tick         Tick    `cbor:"2,keyasint"`
	Disconnected bool    `cbor:"3,keyasint,omitempty"`
	Intent       *intent `cbor:"4,keyasint,omitempty"`
	Route        []Hop   `cbor:"5,keyasint,omitempty"`
	Name         string  `cbor:"6,keyasint,omitempty"`
}

func (h *header) load(data []byte) error {
	err := wire.Unmarshal(data, h)
	if err == nil && (h.Format < firstFormat || h.Format > format) {
		err = fmt.Errorf("it has format %d, and this version of Unum reads up to format %d", h.Format, format)
	}
	return err
}

// store is the database, and the list of what has yet to be written to it. All metadata is also in memory.
type store struct {
	fs  disk.FS
	dir string

	open sync.RWMutex // held for reading during each use of db
	db   *pebble.DB   // nil after close

	// Copy.mu guards the rest.
	err         error // the first failed write; nothing is saved afterwards
	headChanged bool
	nodes       map[ids.Inode]bool
	links       map[Link]bool
	records     map[string]any // other keys; nil deletes
	saved       uint64         // counts batches
	synced      uint64         // the last batch that is durable
	unlogged    bool           // something is scheduled that the redo log cannot repeat
	needed      uint64         // the last batch that has such a record
	headroom    int64          // bytes that may be written before the free space is checked again
}

type dbLogger struct{ log *slog.Logger }

func (l dbLogger) Infof(f string, a ...any)  { l.log.Debug(fmt.Sprintf(f, a...)) }
func (l dbLogger) Errorf(f string, a ...any) { l.log.Warn(fmt.Sprintf(f, a...)) }

// Fatalf must not return. The database's log cannot be written, so no later fsync could be honoured.
func (l dbLogger) Fatalf(f string, a ...any) { panic("offline cache: " + fmt.Sprintf(f, a...)) }

func openStore(cfg Config) (*store, error) {
	if err := cfg.FS.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, errs.Wrap(err, "create offline cache", cfg.Dir)
	}
	for dir := cfg.Dir; dir != cfg.FS.PathDir(dir); dir = cfg.FS.PathDir(dir) {
		if err := disk.SyncDir(cfg.FS, cfg.FS.PathDir(dir)); err != nil && !errors.Is(err, fs.ErrPermission) {
			return nil, errs.Wrap(err, "create offline cache", cfg.Dir)
		}
	}
	var warned atomic.Pointer[time.Time]
	o := &pebble.Options{FS: cfg.FS, Logger: dbLogger{cfg.Log}, FormatMajorVersion: pebble.FormatNewest, MemTableSize: maxBuffers * chunkSize,
		EventListener: &pebble.EventListener{DataCorruption: func(i pebble.DataCorruptionInfo) {
			cfg.Log.Error("the offline cache is damaged", "file", i.Path, "err", i.Details)
		}, BackgroundError: func(err error) {
			if at := warned.Load(); at == nil || time.Since(*at) > time.Minute {
				warned.Store(new(time.Now()))
				cfg.Log.Warn("cannot flush or compact the offline cache; retrying", "dir", cfg.Dir, "err", err)
			}
			time.Sleep(time.Second / 10) // Pebble retries at once; it also holds its mutex here
		}}}
	db, err := pebble.Open(cfg.Dir, o)
	if pebble.IsCorruptionError(err) {
		return nil, errs.E(errs.Corrupt, "open offline cache", cfg.Dir, "%w", err)
	}
	if err != nil {
		return nil, errs.Wrap(err, "open offline cache", cfg.Dir)
	}
	return &store{fs: cfg.FS, dir: cfg.Dir, db: db, nodes: map[ids.Inode]bool{}, links: map[Link]bool{}, records: map[string]any{}}, nil
}

func key(tag byte, n uint64, name string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{tag}, n), name...)
}

// put schedules a record for the next save. A nil value deletes the record.
func (s *store) put(tag byte, n uint64, name string, v any) {
	s.records[string(key(tag, n, name))], s.unlogged = v, true
}

// markHeader, markNode and markEntry schedule a record for the next save, which asks for its value.
func (s *store) markHeader()           { s.headChanged, s.unlogged = true, true }
func (s *store) markNode(id ids.Inode) { s.nodes[id], s.unlogged = true, true }
func (s *store) markEntry(l Link)      { s.links[l], s.unlogged = true, true }

// markHint is markNode for a detail on which no change depends.
func (s *store) markHint(id ids.Inode) { s.nodes[id] = true }

// canRedo reports whether the disk has everything but the changes in the redo log.
func (s *store) canRedo() bool { return !s.unlogged && s.synced >= s.needed }

// load calls f for each record except the chunks, in the order of keys. What f marks for saving is unmarked afterwards.
func (s *store) load(f func(k, v []byte) error) error {
	it, err := s.db.NewIter(&pebble.IterOptions{UpperBound: []byte{tagChunk}})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		err = f(it.Key(), it.Value())
	}
	err = errors.Join(err, it.Error())
	it.SetBounds([]byte{tagChunk + 1}, nil)
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		err = f(it.Key(), it.Value())
	}
	if err = errors.Join(err, it.Close()); err != nil {
		return errs.E(errs.Corrupt, "read offline cache", s.dir, "%w", err)
	}
	clear(s.nodes)
	clear(s.links)
	return nil
}

// save writes the scheduled records as one batch, without waiting for the disk. A nil node or a zero entry is deleted.
func (s *store) save(head *header, nodeOf func(ids.Inode) *node, entryOf func(Link) entryRecord) error {
	if s.err != nil || !s.headChanged && len(s.nodes)+len(s.links)+len(s.records) == 0 {
		return s.err
	}
	s.put(tagHeader, 0, "", head)
	for id := range s.nodes {
		var v any
		if n := nodeOf(id); n != nil {
			v = n
		}
		s.put(tagNode, uint64(id), "", v)
	}
	for l := range s.links {
		var v any
		if e := entryOf(l); e != (entryRecord{}) {
			v = e
		}
		s.put(tagEntry, uint64(l.Dir), l.Name, v)
	}
	s.write(func(b *pebble.Batch) (err error) {
		for k, v := range s.records {
			if v == nil {
				err = errors.Join(err, b.Delete([]byte(k), nil))
			} else {
				err = errors.Join(err, b.Set([]byte(k), wire.MustMarshal(v), nil))
			}
		}
		return err
	})
	s.headChanged, s.nodes, s.links, s.records = false, map[ids.Inode]bool{}, map[Link]bool{}, map[string]any{}
	s.saved++
	return s.err
}

// lastBatch returns the number of the last save, and whether that save is durable.
func (s *store) lastBatch() (number uint64, durable bool) { return s.saved, s.saved == s.synced }

// syncLog waits until the disk has all batches. The caller need not hold Copy.mu.
func (s *store) syncLog() error {
	return s.use(func(db *pebble.DB) error { return db.LogData(nil, pebble.Sync) })
}

// recordSync records the result of a syncLog that began after a batch, and returns the store's first failure.
func (s *store) recordSync(batch uint64, err error) error {
	s.fail(err)
	s.synced = max(s.synced, batch)
	return s.err
}

// use calls f with the database, unless that is closed.
func (s *store) use(f func(*pebble.DB) error) error {
	s.open.RLock()
	defer s.open.RUnlock()
	if s.db == nil {
		return errs.E(errs.Unavailable, "", "", "the offline cache is closed")
	}
	return f(s.db)
}

func (s *store) close() (err error) {
	s.open.Lock()
	defer s.open.Unlock()
	if s.db != nil {
		s.db, err = nil, s.db.Close()
	}
	return err
}

// write commits a batch without waiting for the disk.
func (s *store) write(fill func(*pebble.Batch) error) {
	s.fail(s.use(func(db *pebble.DB) error {
		b := db.NewBatch()
		defer b.Close()
		if err := fill(b); err != nil {
			return err
		}
		return b.Commit(pebble.NoSync)
	}))
}

func (s *store) fail(err error) {
	if s.err == nil && err != nil {
		s.err = errs.E(errs.IO, "write offline cache", "", "%w", err)
	}
}

const (
	// diskReserve is the free space, in bytes, that the database keeps for its log and its compactions.
	diskReserve = 128 << 20
	// spaceCheck is how many bytes are written between two looks at the free space.
	spaceCheck = 4 << 20
)

// checkSpace refuses n more bytes if the disk is nearly full.
func (s *store) checkSpace(n int) error {
	if s.headroom -= int64(n); s.headroom < 0 {
		if u, err := s.fs.GetDiskUsage(s.dir); err == nil && u.AvailBytes < diskReserve {
			return errs.E(errs.NoSpace, "write offline cache", s.dir, "the local disk is full")
		}
		s.headroom = spaceCheck
	}
	return s.err
}
