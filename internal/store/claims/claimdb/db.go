// Package claimdb stores a storage node's claims in Pebble.
//
// # Invariants
//
//   - Changes become durable in their order. Only Harden, Sync and Close wait for the disk.
//   - Stamps rise, also across restarts.
//   - Harden returns only when the disks with the pieces record a generation that includes the critical changes.
//   - A directory holds a database only if it has the owner file, which is written last and removed first.
//
// # Lock order
//
// DB.hardening, then DB.open, then DB.mu. The function that Update calls runs under the last two.
//
// # Failure
//
// Open replaces a database that is missing, damaged, outdated or another node's with an empty one, which is always
// safe (see package claims). A flush or compaction that lacks space is repeated until writes would stall. After any other failed read or
// write every call fails, and the node must stop. If the cause was damage,
// the next Open starts empty.
package claimdb

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/store/claims"
)

const (
	// memtableBytes is small because Pebble allocates log files of this size, also on a nearly full disk.
	memtableBytes = 1 << 20
	// cacheBytes bounds the memory for memtables, filters and index blocks.
	cacheBytes = 16 << 20
	// maxOpenFiles bounds the table files that stay open.
	maxOpenFiles = 128
	// baseBytes bounds what one compaction rewrites, and so the free space that it needs. The keys are hashes, so each
	// flush overlaps the whole level below it.
	baseBytes = 4 << 20
	// shortagePause is the pause before Pebble repeats a flush or compaction that lacked space or file descriptors.
	shortagePause = time.Second
	// stampBits is how many low bits of a stamp count the changes since the database was opened.
	stampBits = 40
	// closeFailed is how long Close waits for a database that has failed, whose goroutines may be gone.
	closeFailed = time.Second

	fileOwner = "owner"
	format    = "unum claims 1"
)

// Config says where the database is.
type Config struct {
	FS    disk.FS
	Dir   string
	Owner string // identifies the cluster and the node
	Log   *slog.Logger

	Generation Mirror // of GenerationFile

	// Scheduler replaces Pebble's own, whose timer fires ten times for each second that a test simulates. It may be nil.
	Scheduler func() pebble.CompactionScheduler
}

// DB is an open database. Its methods may be called concurrently.
type DB struct {
	cfg Config
	db  *pebble.DB

	open   sync.RWMutex // held for reading by every operation
	closed bool

	failOnce sync.Once
	failed   chan struct{}
	failure  error // set before failed is closed

	mu    sync.Mutex // orders the changes
	stamp claims.Stamp

	written, durable atomic.Uint64 // batches, and those known to be durable

	run                uint64        // see claims.Generation
	critical, hardened atomic.Uint64 // critical batches, and those that Harden has covered
	hardening          sync.Mutex

	reads           atomic.Uint64
	opened, stalled atomic.Bool // Pebble has opened; its writes wait for a flush
	short           atomic.Bool // a shortage has been logged
}

// Open opens or creates the database.
func Open(cfg Config) (*DB, error) {
	if cfg.Log == nil {
		cfg.Log = slog.New(slog.DiscardHandler)
	}
	generations, unreadable := cfg.generations()
	owned, err := cfg.owned()
	if err == nil && owned && unreadable != nil {
		cfg.Log.Warn("rebuilding the database of block claims, which may be outdated", "err", unreadable)
	} else if err == nil && owned {
		var d *DB
		if d, err = start(cfg, false); err == nil {
			if err = d.checkGenerations(generations); err == nil {
				return d, nil
			}
			_ = d.Close() // it is discarded, or has failed with err
		}
		if errs.Has(err, errs.Corrupt) || errs.Has(err, errs.Stale) {
			cfg.Log.Warn("rebuilding the database of block claims", "err", err)
			err = nil
		}
	}
	if err != nil {
		return nil, errs.Wrap(err, "open block claims", cfg.Dir)
	}
	d, err := create(cfg, generations)
	return d, errs.Wrap(err, "create block claims", cfg.Dir)
}

func (cfg Config) ownerText() string { return format + "\n" + cfg.Owner + "\n" }

func (cfg Config) owned() (bool, error) {
	f, err := cfg.FS.Open(filepath.Join(cfg.Dir, fileOwner))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	text, err := io.ReadAll(io.LimitReader(f, int64(len(cfg.ownerText()))+1))
	return string(text) == cfg.ownerText(), errors.Join(err, f.Close())
}

func (cfg Config) disown() error {
	if err := cfg.FS.Remove(filepath.Join(cfg.Dir, fileOwner)); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	return disk.SyncDir(cfg.FS, cfg.Dir)
}

func create(cfg Config, earlier []claims.Generation) (*DB, error) {
	err := cfg.disown()
	if err == nil {
		err = cfg.FS.RemoveAll(cfg.Dir)
	}
	if err == nil {
		err = cfg.FS.MkdirAll(cfg.Dir, 0o700)
	}
	if err == nil {
		err = disk.SyncDir(cfg.FS, filepath.Dir(cfg.Dir))
	}
	if err != nil {
		return nil, err
	}
	d, err := start(cfg, true)
	if err != nil {
		return nil, err
	}
	if err := d.succeed(earlier); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	f, err := disk.Create(cfg.FS, filepath.Join(cfg.Dir, fileOwner))
	if err == nil {
		_, err = f.Write([]byte(cfg.ownerText()))
		err = errors.Join(err, f.Sync(), f.Close(), disk.SyncDir(cfg.FS, cfg.Dir))
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// start opens Pebble and counts the start. Class Corrupt means that the files make no sense.
func start(cfg Config, fresh bool) (*DB, error) {
	d := &DB{cfg: cfg, run: rand.Uint64(), failed: make(chan struct{})}
	guarded := disk.NewFailStop(cfg.FS, d.fail)
	o := &pebble.Options{
		FS: guarded, ErrorIfNotExists: !fresh, FormatMajorVersion: pebble.FormatNewest, Logger: logger{d, guarded},
		CacheSize: cacheBytes, MaxOpenFiles: maxOpenFiles, MemTableSize: memtableBytes,
		MemTableStopWritesThreshold: 4, L0CompactionThreshold: 4, L0StopWritesThreshold: 1000, LBaseMaxBytes: baseBytes,
		EventListener: &pebble.EventListener{
			BackgroundError: d.backgroundError,
			WriteStallBegin: func(pebble.WriteStallBeginInfo) { d.stalled.Store(true) },
			WriteStallEnd:   func() { d.stalled.Store(false) },
			DataCorruption:  func(i pebble.DataCorruptionInfo) { d.fail(errs.E(errs.Corrupt, "read", i.Path, "%v", i.Details)) },
		},
	}
	if cfg.Scheduler != nil {
		o.Experimental.CompactionScheduler = cfg.Scheduler()
	}
	o.Experimental.ReadSamplingMultiplier = -1 // reads must not cause writes
	for level := range o.TargetFileSizes {
		o.TargetFileSizes[level] = baseBytes / 2
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10) // every put asks for a name that is usually new
	err := d.guard(func() (err error) {
		if d.db, err = pebble.Open(cfg.Dir, o); err != nil {
			if errs.ClassOf(err) == errs.Unknown || errors.Is(err, fs.ErrNotExist) {
				err = errs.E(errs.Corrupt, "", "", "%v", err)
			}
			return err
		}
		d.opened.Store(true)
		var starts uint64
		if err := d.load([]byte{tagStarts}, &starts); err != nil {
			return err
		}
		d.stamp = claims.Stamp(starts+1) << stampBits
		// The start is critical, because the last run may have left changes that are durable but not hardened.
		if err := d.commit(d.db.NewBatch(), true); err != nil {
			return err
		}
		return d.save([]byte{tagStarts}, starts+1, pebble.Sync)
	})
	if err != nil {
		_ = d.Close() // it returns the same failure
		return nil, err
	}
	return d, nil
}

// logger receives Pebble's messages.
type logger struct {
	d *DB
	*disk.FailStop
}

func (l logger) Infof(string, ...any) {}

func (l logger) Errorf(f string, a ...any) {
	l.d.cfg.Log.Warn("the database of block claims reports an error", "err", fmt.Sprintf(f, a...))
}

// backgroundError tolerates a shortage, because only releases that this database records can end it. It does not
// while callers wait for the flush, as Open and stalled writes do.
func (d *DB) backgroundError(err error) {
	shortage := errs.Has(err, errs.NoSpace) || errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
	if !shortage || !d.opened.Load() || d.stalled.Load() {
		d.fail(err)
	} else if !d.short.Swap(true) {
		d.cfg.Log.Warn("cannot compact the database of block claims yet", "err", err)
	}
	if d.Err() == nil || !d.opened.Load() { // otherwise Close ends the attempts
		time.Sleep(shortagePause)
	}
}

func (d *DB) fail(err error) {
	d.failOnce.Do(func() {
		class := errs.ClassOf(err)
		if pebble.IsCorruptionError(err) || errors.Is(err, fs.ErrNotExist) {
			class = errs.Corrupt
		} else if class == errs.Unknown {
			class = errs.IO
		}
		failure := &errs.Error{Op: "use block claims", Subject: d.cfg.Dir, Class: class, Err: err}
		if d.failure = failure; class == errs.Corrupt {
			failure.Err = errors.Join(err, d.cfg.disown())
			d.failure = failure.WithRemedy("start the node again (sudo unum up -d), which rebuilds them")
		}
		close(d.failed)
	})
}

// Failed is closed when the database has failed.
func (d *DB) Failed() <-chan struct{} { return d.failed }

// Err returns why the database has failed, or nil.
func (d *DB) Err() error {
	select {
	case <-d.failed:
		return d.failure
	default:
		return nil
	}
}

// guard runs f, whose error or panic fails the database. After a fatal error Pebble ends goroutines or waits for
// ever, so f has a goroutine of its own.
func (d *DB) guard(f func() error) error {
	if err := d.Err(); err != nil {
		return err
	}
	done := make(chan error, 1)
	go func() {
		d.open.RLock()
		defer d.open.RUnlock()
		if d.closed {
			done <- errs.E(errs.Unavailable, "use block claims", d.cfg.Dir, "this node is stopping")
			return
		}
		defer d.catch()
		if err := f(); err != nil {
			d.fail(err)
		}
		done <- d.Err()
	}()
	select {
	case err := <-done:
		return err
	case <-d.failed:
		return d.failure
	}
}

func (d *DB) catch() {
	switch r := recover().(type) {
	case nil:
	case error:
		d.fail(r)
	default:
		d.fail(fmt.Errorf("%v", r))
	}
}

// Close makes all changes durable and closes the database.
func (d *DB) Close() error {
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer d.catch()
		d.open.Lock()
		defer d.open.Unlock()
		if was := d.closed; !was && d.db != nil {
			d.closed = true
			if err := d.db.Close(); err != nil {
				d.fail(err)
			}
		}
	}()
	select {
	case <-done:
	case <-d.failed:
		select {
		case <-done:
		case <-time.After(closeFailed):
		}
	}
	return d.Err()
}

// Sync waits until all changes so far are durable. It writes nothing if they are.
func (d *DB) Sync() error {
	if d.durable.Load() >= d.written.Load() {
		return d.Err()
	}
	return d.guard(func() error {
		covered := d.written.Load()
		if err := d.db.LogData(nil, pebble.Sync); err != nil {
			return err
		}
		for was := d.durable.Load(); was < covered && !d.durable.CompareAndSwap(was, covered); {
			was = d.durable.Load()
		}
		return nil
	})
}

// Reads returns the number of keys read since Open.
func (d *DB) Reads() uint64 { return d.reads.Load() }
