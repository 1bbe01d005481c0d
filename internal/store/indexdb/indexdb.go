// Package indexdb is a Pebble database for data that its owner can rebuild.
//
// It has no write-ahead log and no memtable in use. It changes only through Commit, which writes sorted tables and
// links them in atomically, so the owner decides when data is written and sees every failure.
//
// # Invariants
//
//   - After a crash, the database holds the last commit that succeeded, or a later one that failed.
//   - A failed write never ends the process, and reads continue after it.
//
// # Lock order
//
// DB.writing, then DB.mu.
//
// # Failure
//
// On a full disk the database opens read-only, and commits fail with class NoSpace. After a failure that Pebble
// considers fatal, the next commit reopens it. Errors of class Corrupt mean that it must be rebuilt.
package indexdb

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// minFree is the free space in bytes below which no table is begun. Cleaning segments leaves twice as much.
	minFree = 4 << 20
	// BulkReserve is the further bytes that loading in bulk leaves free, because the node's logs need them.
	BulkReserve = 60 << 20
	// tableBytes is the size of a table. Small tables keep compactions short and their filters cheap to read.
	tableBytes = 4 << 20
	// cachePerFile is the bytes of Config.Cache for which one table may stay open.
	cachePerFile = 128 << 10
	// retryAfter is the pause after a failed compaction, which Pebble would repeat at once.
	retryAfter = time.Second
)

// Config describes a database.
type Config struct {
	FS    disk.FS
	Dir   string
	Cache int64 // bytes
	// Bulk leaves all merging to Compact, so that many commits cost only one pass.
	Bulk bool
	// Damaged is called, possibly often and with locks held, when a read finds damage. It must not block.
	Damaged func(*DB, error)
	Log     *slog.Logger
}

// DB is an open database. Its methods may be called concurrently.
type DB struct {
	cfg     Config
	life    context.Context // ends when Close begins
	end     context.CancelFunc
	writing sync.Mutex
	failure atomic.Pointer[error] // why the engine must be reopened before it is written to
	running atomic.Bool           // the engine has opened, and may compact in the background

	mu     sync.RWMutex
	engine *pebble.DB // nil once closed
	opts   *pebble.Options
}

// Create makes an empty database in place of whatever is in cfg.Dir.
func Create(cfg Config) (*DB, error) {
	parent := filepath.Dir(cfg.Dir)
	if err := CheckSpace(cfg.FS, parent, 0); err != nil {
		return nil, err
	}
	if err := cfg.FS.RemoveAll(cfg.Dir); err != nil {
		return nil, errs.Wrap(err, "create index", cfg.Dir)
	}
	d := newDB(cfg)
	if err := d.open(true, false); err != nil {
		return nil, err
	}
	if err := disk.SyncDir(cfg.FS, parent); err != nil {
		return nil, errors.Join(errs.Wrap(err, "create index", cfg.Dir), d.Close())
	}
	return d, nil
}

// Open opens an existing database.
func Open(cfg Config) (*DB, error) {
	d := newDB(cfg)
	if err := d.reopen(); d.engine == nil {
		return nil, err
	}
	return d, nil
}

func newDB(cfg Config) *DB {
	d := &DB{cfg: cfg}
	d.life, d.end = context.WithCancel(context.Background())
	return d
}

// reopen opens the engine for writing, or else returns why not and tries to open it for reading.
func (d *DB) reopen() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	_ = d.closeEngine() // it repeats the earlier failure
	d.failure.Store(nil)
	err := d.open(false, false)
	if err != nil {
		d.failure.Store(&err)
		if !errs.Has(err, errs.Corrupt) {
			_ = d.open(false, true)
		}
	}
	return err
}

func (d *DB) open(create, readOnly bool) (err error) {
	defer d.finish(&err, "open index")
	if !create && !readOnly {
		if err := d.removeLogs(); err != nil {
			return err
		}
	}
	o := &pebble.Options{
		FS:                          engineFS{d.cfg.FS, d},
		CacheSize:                   d.cfg.Cache,
		MaxOpenFiles:                int(d.cfg.Cache / cachePerFile),
		FormatMajorVersion:          pebble.FormatNewest,
		ErrorIfNotExists:            !create,
		ReadOnly:                    readOnly,
		DisableWAL:                  true,
		DisableAutomaticCompactions: d.cfg.Bulk,
		MemTableSize:                256 << 10,
		MaxManifestFileSize:         4 << 20,
		LBaseMaxBytes:               2 * tableBytes,
		L0CompactionThreshold:       8,
		L0StopWritesThreshold:       1 << 20,
		Logger:                      logger{d},
		EventListener: &pebble.EventListener{
			BackgroundError: d.backgroundError,
			DataCorruption:  func(i pebble.DataCorruptionInfo) { d.cfg.Damaged(d, i.Details) },
		},
	}
	o.Experimental.FileCacheShards = 1
	o.Experimental.ReadSamplingMultiplier = -1 // reads must not cause writes
	for i := range o.Levels {
		o.TargetFileSizes[i] = tableBytes
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return sstable.NoCompression } // keys are hashes
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(10)
		if i == len(o.Levels)-1 || d.cfg.Bulk { // the last level's filters would outgrow the cache
			o.Levels[i].FilterPolicy = pebble.NoFilterPolicy
		}
	}
	if d.cfg.Bulk {
		o.LBaseMaxBytes = 1 << 40 // so that level 0 is merged straight into the last
	}
	o.EnsureDefaults()
	d.opts = o
	d.running.Store(false)
	d.engine, err = pebble.Open(d.cfg.Dir, o)
	d.running.Store(true)
	return err
}

// removeLogs removes the empty write-ahead log that each opening creates. Pebble would replay it and wait for a flush,
// which never ends on a disk that refuses writes.
func (d *DB) removeLogs() error {
	names, err := d.cfg.FS.List(d.cfg.Dir)
	for _, name := range names {
		if filepath.Ext(name) == ".log" {
			err = errors.Join(err, d.cfg.FS.Remove(filepath.Join(d.cfg.Dir, name)))
		}
	}
	return err
}

// finish classifies an operation's error. Pebble may panic on files that make no sense to it.
func (d *DB) finish(err *error, op string) {
	if p := recover(); p != nil {
		cause := fmt.Errorf("%v", p)
		*err = cause
		d.failure.Store(&cause)
	}
	*err = d.classify(*err, op)
}

// classify gives class Corrupt to all errors except shortages and failed system calls.
func (d *DB) classify(err error, op string) error {
	if err == nil {
		return nil
	}
	class := errs.ClassOf(err)
	if pebble.IsCorruptionError(err) || class == errs.Unknown || errors.Is(err, fs.ErrNotExist) {
		class = errs.Corrupt
	}
	return &errs.Error{Op: op, Subject: d.cfg.Dir, Class: class, Err: err}
}

func (d *DB) backgroundError(err error) {
	d.cfg.Log.Debug("index not compacted", "dir", d.cfg.Dir, "err", err)
	if !d.cfg.Bulk { // Compact returns the error
		clock.Sleep(d.life, retryAfter)
	}
}

// read runs f on the engine, and reports damage.
func (d *DB) read(f func(*pebble.DB) error) error {
	d.mu.RLock()
	defer d.mu.RUnlock()
	var err error
	switch {
	case d.life.Err() != nil:
		return errs.E(errs.Unavailable, "read index", d.cfg.Dir, "it is closed")
	case d.engine == nil:
		err = errs.E(errs.Corrupt, "read index", d.cfg.Dir, "it could not be reopened")
	default:
		err = d.classify(f(d.engine), "read index")
	}
	if errs.Has(err, errs.Corrupt) || errors.Is(err, syscall.EIO) {
		d.cfg.Damaged(d, err)
	}
	return err
}

// Get copies a key's value, which must have the length of value.
func (d *DB) Get(key, value []byte) (found bool, err error) {
	err = d.read(func(engine *pebble.DB) error {
		v, closer, err := engine.Get(key)
		if errors.Is(err, pebble.ErrNotFound) {
			return nil
		} else if err != nil {
			return err
		}
		if found = len(v) == len(value); !found {
			err = fmt.Errorf("a value of %d bytes, want %d", len(v), len(value))
		}
		copy(value, v)
		return errors.Join(err, closer.Close())
	})
	return found, err
}

// Scan calls yield for the keys from from up to but excluding to, in order, until it returns false. The slices are
// valid only during the call, which must not use the database.
func (d *DB) Scan(from, to []byte, yield func(key, value []byte) bool) error {
	return d.read(func(engine *pebble.DB) error {
		it, err := engine.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
		if err != nil {
			return err
		}
		for ok := it.First(); ok; ok = it.Next() {
			v, err := it.ValueAndErr()
			if err != nil {
				return errors.Join(err, it.Close())
			}
			if !yield(it.Key(), v) {
				break
			}
		}
		return it.Close()
	})
}

// Part yields keys in ascending order, each with its value, or with nil to delete it. It may reuse the slices.
type Part func(yield func(key, value []byte) bool)

// Commit applies all parts atomically and durably. Their ranges of keys must not overlap.
func (d *DB) Commit(parts ...Part) error {
	return d.write(func(engine *pebble.DB) error {
		var paths []string
		for i, part := range parts {
			path := filepath.Join(d.cfg.Dir, fmt.Sprintf("part-%d.sst", i))
			defer d.cfg.FS.Remove(path) // Ingest has removed it, unless it failed or the part was empty
			if n, err := d.writeTable(path, engine.TableFormat(), part); err != nil {
				return err
			} else if n > 0 {
				paths = append(paths, path)
			}
		}
		return engine.Ingest(context.Background(), paths)
	})
}

func (d *DB) writeTable(path string, format sstable.TableFormat, part Part) (keys int, err error) {
	f, err := disk.Create(engineFS{d.cfg.FS, d}, path)
	if err != nil {
		return 0, err
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), d.opts.MakeWriterOptions(0, format))
	for key, value := range part {
		if keys++; value == nil {
			err = w.Delete(key)
		} else {
			err = w.Set(key, value)
		}
		if err != nil {
			break
		}
	}
	return keys, errors.Join(err, w.Close())
}

// Compact merges the tables that hold keys from from to to.
func (d *DB) Compact(from, to []byte) error {
	return d.write(func(engine *pebble.DB) error { return engine.Compact(context.Background(), from, to, false) })
}

// write runs f on an engine that has not failed.
func (d *DB) write(f func(*pebble.DB) error) (err error) {
	d.writing.Lock()
	defer d.writing.Unlock()
	if d.life.Err() != nil {
		return errs.E(errs.Unavailable, "write index", d.cfg.Dir, "it is closed")
	}
	if d.failure.Load() != nil {
		if err := d.reopen(); err != nil {
			return err
		}
	}
	defer d.finish(&err, "write index")
	err = f(d.engine)
	if failure := d.failure.Load(); failure != nil {
		return *failure
	}
	return err
}

// Close closes the database. Later calls fail with class Unavailable.
func (d *DB) Close() error {
	d.end()
	d.writing.Lock()
	defer d.writing.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.closeEngine()
}

func (d *DB) closeEngine() (err error) {
	engine := d.engine
	if engine == nil {
		return nil
	}
	d.engine = nil
	defer d.finish(&err, "close index")
	return engine.Close()
}

// CheckSpace fails with class NoSpace unless the file system of dir has space for a commit of n bytes.
func CheckSpace(d disk.FS, dir string, n int64) error {
	u, err := d.GetDiskUsage(dir)
	if err == nil && u.AvailBytes < uint64(minFree+n) {
		err = syscall.ENOSPC
	}
	return errs.Wrap(err, "write index in", dir)
}

// engineFS is the disk as Pebble sees it.
type engineFS struct {
	disk.FS
	db *DB
}

// Create refuses new tables on a disk that is nearly full, and all files after a failure.
func (d engineFS) Create(path string, c vfs.DiskWriteCategory) (disk.File, error) {
	if failure := d.db.failure.Load(); failure != nil && d.db.running.Load() {
		return nil, *failure
	}
	if filepath.Ext(path) == ".sst" {
		var n int64
		if d.db.cfg.Bulk {
			n = BulkReserve
		}
		if err := CheckSpace(d.FS, filepath.Dir(path), n); err != nil {
			return nil, err
		}
	}
	f, err := d.FS.Create(path, c)
	if err == nil && strings.HasPrefix(filepath.Base(path), "MANIFEST-") {
		f = manifest{f, d.db}
	}
	return f, err
}

// Remove keeps all files after a failure, because the manifest on disk may still name them.
func (d engineFS) Remove(path string) error {
	if d.db.failure.Load() != nil && d.db.running.Load() {
		return nil
	}
	return d.FS.Remove(path)
}

// manifest hides a failed write from a running engine, and fails the commit instead. Pebble cannot undo the
// change that it was recording, and may panic in the background.
type manifest struct {
	disk.File
	db *DB
}

func (f manifest) do(op func() error) error {
	if !f.db.running.Load() {
		return op()
	}
	if f.db.failure.Load() == nil {
		if err := op(); err != nil {
			f.db.failure.CompareAndSwap(nil, &err)
		}
	}
	return nil
}

func (f manifest) Write(p []byte) (int, error) {
	if err := f.do(func() error { _, err := f.File.Write(p); return err }); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (f manifest) Sync() error     { return f.do(f.File.Sync) }
func (f manifest) SyncData() error { return f.do(f.File.SyncData) }

func (d engineFS) OpenDir(path string) (disk.File, error) {
	f, err := d.FS.OpenDir(path)
	if err != nil {
		return nil, err
	}
	return engineDir{f, d.db}, nil
}

// engineDir hides a failed sync from Pebble, which would panic, and fails the commit instead.
type engineDir struct {
	disk.File
	db *DB
}

func (f engineDir) Sync() error {
	if err := f.File.Sync(); err != nil {
		f.db.failure.CompareAndSwap(nil, &err)
	}
	return nil
}

// logger receives Pebble's messages.
type logger struct{ d *DB }

func (l logger) Infof(string, ...any) {}

func (l logger) Errorf(f string, a ...any) {
	l.d.cfg.Log.Warn("index database", "dir", l.d.cfg.Dir, "message", fmt.Sprintf(f, a...))
}

// Fatalf follows a failure to begin a manifest. Pebble then returns the error and keeps its last version, which is
// still right for reads.
func (l logger) Fatalf(f string, a ...any) {
	err := fmt.Errorf(f, a...)
	for _, arg := range a {
		if cause, ok := arg.(error); ok {
			err = cause // it has the errno
		}
	}
	l.d.failure.CompareAndSwap(nil, &err)
}
