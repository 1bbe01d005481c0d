package mirror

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

// header is the state of the Mirror as a whole.
type header struct {
	Format       int     `cbor:"1,keyasint"`
	Tick         Tick    `cbor:"2,keyasint"`
	Disconnected bool    `cbor:"3,keyasint,omitempty"`
	Intent       *intent `cbor:"4,keyasint,omitempty"`
	Route        []Hop   `cbor:"5,keyasint,omitempty"`
	Name         string  `cbor:"6,keyasint,omitempty"`

	conflicts map[uint64]*conflict
	kept      map[string]bool // by path; true for a whole subtree
}

type entryRecord struct {
	ID     ids.Inode `cbor:"1,keyasint,omitempty"`
	Change *change   `cbor:"2,keyasint,omitempty"`
}

// store is the database, and what has yet to be written to it. All metadata is also in memory.
type store struct {
	open sync.RWMutex // held for reading during each use of db
	db   *pebble.DB   // nil after close
	err  error        // the first failed write; nothing is saved afterwards

	headChanged bool
	nodes       map[ids.Inode]bool
	links       map[Link]bool
	records     map[string]any // other keys; nil deletes
	saved       uint64         // counts batches
	synced      uint64

	lengths   map[uint64]int32 // of all chunks
	lastChunk uint64
	bytes     int64
	held      map[*content]int // in use outside any node
	buffered  map[*node]bool
	buffers   int
	headroom  int64 // bytes that may be written before the free space is checked again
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
	return &store{db: db, nodes: map[ids.Inode]bool{}, links: map[Link]bool{}, records: map[string]any{},
		lengths: map[uint64]int32{}, held: map[*content]int{}, buffered: map[*node]bool{}}, nil
}

func key(tag byte, n uint64, name string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{tag}, n), name...)
}

func (s *store) put(tag byte, n uint64, name string, v any) { s.records[string(key(tag, n, name))] = v }

func (m *Mirror) load() error {
	m.head.conflicts, m.head.kept = map[uint64]*conflict{}, map[string]bool{}
	it, err := m.store.db.NewIter(&pebble.IterOptions{UpperBound: []byte{tagChunk}})
	if err != nil {
		return err
	}
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		err = m.loadRecord(it.Key(), it.Value())
	}
	err = errors.Join(err, it.Error())
	it.SetBounds([]byte{tagChunk + 1}, nil)
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		err = m.loadRecord(it.Key(), it.Value())
	}
	if err = errors.Join(err, it.Close()); err != nil {
		return errs.E(errs.Corrupt, "read offline cache", m.cfg.Dir, "%w", err)
	}
	clear(m.store.nodes)
	clear(m.store.links)
	m.planned = m.head.Intent.nodes()
	return nil
}

func (m *Mirror) loadRecord(k, v []byte) (err error) {
	if len(k) < 9 {
		return fmt.Errorf("invalid key %x", k)
	}
	number, name := binary.BigEndian.Uint64(k[1:]), string(k[9:])
	switch s := m.store; k[0] {
	case tagHeader:
		if err = wire.Unmarshal(v, &m.head); err == nil && (m.head.Format < firstFormat || m.head.Format > format) {
			err = fmt.Errorf("it has format %d, and this version of Unum reads up to format %d", m.head.Format, format)
		}
	case tagNode:
		n := &node{}
		err = wire.Unmarshal(v, n)
		m.nodes[n.ID] = n
		if m.bind(n, n.Remote); n.Base != nil {
			m.dirty[n.ID] = n
		}
	case tagEntry:
		err = m.loadEntry(Link{ids.Inode(number), name}, v)
	case tagConflict:
		m.head.conflicts[number] = &conflict{}
		err = wire.Unmarshal(v, m.head.conflicts[number])
	case tagKept:
		var subtree bool
		err = wire.Unmarshal(v, &subtree)
		m.head.kept[name] = subtree
	case tagOldVersion:
		err = m.Undo.loadVersion(ids.Inode(number), v)
	case tagOldName:
		err = m.Undo.loadName(Link{ids.Inode(number), name}, v)
	case tagLength:
		var n int32
		err = wire.Unmarshal(v, &n)
		s.lengths[number], s.lastChunk, s.bytes = n, number, s.bytes+int64(n)
	}
	return err
}

func (m *Mirror) loadEntry(l Link, v []byte) error {
	var e entryRecord
	if err := wire.Unmarshal(v, &e); err != nil {
		return err
	}
	missing := func(id ids.Inode) bool { return id != 0 && m.nodes[id] == nil }
	if m.nodes[l.Dir] == nil || missing(e.ID) || e.Change != nil && missing(e.Change.Was) {
		return fmt.Errorf("entry %q of directory %d refers to a missing inode", l.Name, l.Dir)
	}
	if m.setEntry(l, m.nodes[e.ID]); e.Change != nil {
		m.changes[l] = e.Change
		m.nodes[l.Dir].setChanged(l.Name, true)
		if was := m.nodes[e.Change.Was]; was != nil {
			was.former = append(was.former, l)
		}
	}
	return nil
}

// save writes the present state as one batch, without waiting for the disk.
func (m *Mirror) save() error {
	s := m.store
	m.sealAll()
	if s.err != nil || !s.headChanged && len(s.nodes)+len(s.links)+len(s.records) == 0 {
		return s.err
	}
	s.put(tagHeader, 0, "", &m.head)
	for id := range s.nodes {
		var v any
		if n := m.nodes[id]; n != nil {
			v = n
		}
		s.put(tagNode, uint64(id), "", v)
	}
	for l := range s.links {
		var v any
		if e := (entryRecord{idOf(m.at(l)), m.changes[l]}); e != (entryRecord{}) {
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

// Sync makes the present state durable on this disk.
func (m *Mirror) Sync() error {
	s := m.store
	m.mu.Lock()
	err := m.save()
	saved, done := s.saved, s.saved == s.synced
	m.mu.Unlock()
	if err != nil || done {
		return err
	}
	err = s.use(func(db *pebble.DB) error { return db.LogData(nil, pebble.Sync) })
	m.mu.Lock()
	defer m.mu.Unlock()
	s.fail(err)
	s.synced = max(s.synced, saved)
	return s.err
}

const (
	// diskReserve is the free space, in bytes, that the database keeps for its log and its compactions.
	diskReserve = 128 << 20
	// spaceCheck is how many bytes are written between two looks at the free space.
	spaceCheck = 4 << 20
)

// checkSpace refuses n more bytes if the disk is nearly full.
func (m *Mirror) checkSpace(n int) error {
	s := m.store
	if s.headroom -= int64(n); s.headroom < 0 {
		if u, err := m.cfg.FS.GetDiskUsage(m.cfg.Dir); err == nil && u.AvailBytes < diskReserve {
			return errs.E(errs.NoSpace, "write offline cache", m.cfg.Dir, "the local disk is full")
		}
		s.headroom = spaceCheck
	}
	return s.err
}
