package multiraft

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// Sizes of the databases: an idle node should stay under 50 MB in all, and both
// databases live in the Go heap.
const (
	memtableBytes = 8 << 20 // bytes of a memtable of each database, grown into; up to four may wait for their flush
	// maxStateMemtable is the same for the state database on machines with enough memory. A restart replays it.
	maxStateMemtable = 32 << 20
	// cacheBytes is for blocks read, of both databases together, and for their memtables: these take their
	// place from it, two each, since the one that was flushed is kept to be used again. With less no
	// block would be cached once they have grown.
	cacheBytes    = 4*memtableBytes + 16<<20
	maxOpenFiles  = 256       // files that each database keeps open
	maxCacheBytes = 512 << 20 // bytes of the cache on the largest machines, which withhold 1 GiB from jobs
	// baseLevelBytes is the size of the level below L0. Random overwrites of a disk image rewrite all of that level
	// every few memtables, so it must stay small however many extents there are.
	baseLevelBytes = memtableBytes
)

// cacheSize gives the cache a 128th of the machine's memory. Jobs need the rest, and the kernel caches the compressed
// blocks as well.
func cacheSize(memory uint64) int64 { return int64(min(max(memory/128, cacheBytes), maxCacheBytes)) }

// stateMemtableSize gives each of the state database's memtables a quarter of the cache beyond its least size. The
// inline data of random overwrites fills memtables quickly, and a fixed number of those causes a compaction that
// rewrites all extents of the file. Larger memtables make that compaction rarer.
func stateMemtableSize(cache int64) uint64 {
	return uint64(min(memtableBytes+(cache-cacheBytes)/4, maxStateMemtable))
}

// openDB opens or creates one database; cleaner may be nil. fatal is told of errors after which the
// database can no longer be trusted.
func openDB(fsys vfs.FS, dir string, cache *pebble.Cache, memtable uint64, cleaner pebble.Cleaner, log *slog.Logger, fatal func(error)) (*pebble.DB, *pebble.Options, error) {
	guarded := disk.NewFailStop(fsys, func(err error) { fatal(dbErr(err, "write", "database")) })
	o := &pebble.Options{
		FS:                          guarded,
		Cleaner:                     cleaner,
		Cache:                       cache,
		FormatMajorVersion:          pebble.FormatNewest,
		MemTableSize:                memtable,
		MemTableStopWritesThreshold: 4,
		L0CompactionThreshold:       16, // four times the defaults, because memtables are small
		L0StopWritesThreshold:       48,
		LBaseMaxBytes:               baseLevelBytes,
		MaxOpenFiles:                maxOpenFiles,
		Logger:                      dbLogger{log, guarded},
		EventListener: &pebble.EventListener{
			// The engine would try its flush or compaction again at once, without end and
			// on a whole processor, while its log grows.
			BackgroundError: func(err error) { fatal(dbErr(err, "maintain database", dir)) },
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				fatal(errs.E(errs.Corrupt, "read database", i.Path, "%v", i.Details))
			},
			WriteStallBegin: func(i pebble.WriteStallBeginInfo) { log.Warn("database writes stall", "reason", i.Reason) },
		},
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10) // bits a key: whether a new name is there is asked for each
	// Overwrites leave tombstones in every table. By default each such table would be merged into the last level at once.
	o.Experimental.TombstoneDenseCompactionThreshold = 0.7
	o.EnsureDefaults()
	db, err := pebble.Open(dir, o)
	if err != nil {
		c := errs.Corrupt // what the engine itself cannot make sense of
		switch {
		case pebble.IsCorruptionError(err):
		case errs.ClassOf(err) == errs.LockHeld:
			c = errs.Busy
		case errs.ClassOf(err) != errs.Unknown && !errors.Is(err, fs.ErrNotExist):
			c = errs.ClassOf(err)
		}
		return nil, nil, &errs.Error{Op: "open database", Subject: dir, Class: c, Err: err}
	}
	return db, o, nil
}

// createDB makes an empty database, unless there is one, and gives it its name
// only when it is whole: a crash while the engine makes its first files may
// leave what it cannot open.
func createDB(fsys vfs.FS, dir string, cache *pebble.Cache, log *slog.Logger, fatal func(error)) error {
	if _, err := fsys.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return errs.Wrap(err, "open", dir)
	}
	draft := dir + ".new"
	if err := fsys.RemoveAll(draft); err != nil {
		return errs.Wrap(err, "remove", draft)
	}
	db, _, err := openDB(fsys, draft, cache, memtableBytes, nil, log, fatal)
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return dbErr(err, "create", draft)
	}
	if err := syncDir(fsys, draft); err != nil {
		return err
	}
	if err := fsys.Rename(draft, dir); err != nil {
		return errs.Wrap(err, "create", dir)
	}
	return syncDir(fsys, fsys.PathDir(dir))
}

// dbErr gives err of a database operation its class.
func dbErr(err error, op, subject string) error {
	if err == nil {
		return nil
	}
	c := errs.ClassOf(err)
	switch {
	case pebble.IsCorruptionError(err):
		c = errs.Corrupt
	case c == errs.Unknown:
		c = errs.IO
	}
	return &errs.Error{Op: op, Subject: subject, Class: c, Err: err}
}

// dbLogger keeps the engine quiet.
type dbLogger struct {
	log *slog.Logger
	*disk.FailStop
}

func (l dbLogger) Infof(f string, a ...any) { logf(l.log, slog.LevelDebug, f, a...) }

func (l dbLogger) Errorf(f string, a ...any) { logf(l.log, slog.LevelWarn, f, a...) }

func logf(l *slog.Logger, level slog.Level, f string, a ...any) {
	if l.Enabled(context.Background(), level) {
		l.Log(context.Background(), level, fmt.Sprintf(f, a...))
	}
}

// raftLogger passes on raft's errors, and the rest for debugging; its panics are broken invariants, which
// the worker turns into the host's end.
type raftLogger struct{ log *slog.Logger }

func (l raftLogger) Debug(v ...any)            {}
func (l raftLogger) Debugf(f string, v ...any) {}
func (l raftLogger) Info(v ...any)             { l.Infof("%s", fmt.Sprint(v...)) }
func (l raftLogger) Infof(f string, v ...any)  { logf(l.log, slog.LevelDebug, f, v...) }
func (l raftLogger) Warning(v ...any)          { l.Warningf("%s", fmt.Sprint(v...)) }
func (l raftLogger) Warningf(f string, v ...any) {
	logf(l.log, slog.LevelDebug, f, v...) // elections and refused proposals: normal life
}
func (l raftLogger) Error(v ...any)            { l.Errorf("%s", fmt.Sprint(v...)) }
func (l raftLogger) Errorf(f string, v ...any) { logf(l.log, slog.LevelWarn, f, v...) }
func (l raftLogger) Fatal(v ...any)            { panic(fmt.Sprint(v...)) }
func (l raftLogger) Fatalf(f string, v ...any) { panic(fmt.Sprintf(f, v...)) }
func (l raftLogger) Panic(v ...any)            { panic(fmt.Sprint(v...)) }
func (l raftLogger) Panicf(f string, v ...any) { panic(fmt.Sprintf(f, v...)) }
