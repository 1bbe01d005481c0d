package datadir

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
)

// Ballast is a file that reserves disk space for the Raft logs, because a failed log write stops the daemon. It
// is released in pieces when the disk is full, and refilled when space is free again. File writes are refused
// much earlier, so only metadata changes use it.
type Ballast struct {
	fs   disk.FS
	path string
	size int64 // wanted, bytes
	log  *slog.Logger

	mu   sync.Mutex
	have int64 // bytes it keeps now
}

const (
	fileBallast = "ballast"
	// ballastSize is room for some hundred thousand changes; a small disk gives a
	// sixteenth of itself.
	ballastSize = 64 << 20
	// ballastPieces is how many times it gives way: little enough each time that
	// a program which goes on filling the disk does not get it all.
	ballastPieces = 16
	// ballastTick is how often there is looked for room to fill it again.
	ballastTick = 5 * time.Second
)

// OpenBallast creates the ballast, if there is room. A node works without it, so a failure is only logged, and
// retried by Run.
func OpenBallast(dir Dir, log *slog.Logger) *Ballast {
	fs, path := dir.FS, dir.Join(fileBallast)
	b := &Ballast{fs: fs, path: path, log: log, size: ballastSize}
	if u, err := fs.GetDiskUsage(filepath.Dir(path)); err == nil { // else fill has its say
		b.size = min(b.size, int64(min(u.TotalBytes, 1<<62))/ballastPieces)
	}
	if st, err := fs.Stat(path); err == nil {
		b.have = min(st.Size(), b.size)
	}
	b.refill()
	return b
}

// Release frees one piece.
func (b *Ballast) Release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.have == 0 {
		return
	}
	b.have = max(b.have-b.size/ballastPieces, 0)
	f, err := disk.OpenReadWrite(b.fs, b.path)
	if err == nil {
		err = errors.Join(disk.Truncate(f, b.have), f.Close())
	}
	if err != nil {
		b.log.Error("cannot release the space reserved for logs", "path", b.path, "err", err)
		return
	}
	b.log.Warn("the disk is full: using the space reserved for logs", "left_bytes", b.have)
}

// fill makes it whole if much more than that is free.
func (b *Ballast) fill() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.have == b.size {
		return nil
	}
	u, err := b.fs.GetDiskUsage(filepath.Dir(b.path))
	if err != nil || int64(min(u.AvailBytes, 1<<62)) < 4*b.size {
		return errs.Wrap(err, "check free space for", b.path)
	}
	f, err := b.fs.OpenReadWrite(b.path, vfs.WriteCategoryUnspecified)
	if err != nil {
		if errs.Has(err, errs.NoSpace) {
			return nil
		}
		return errs.Wrap(err, "reserve space for logs in", b.path)
	}
	defer f.Close() // nothing is written to it
	err = disk.Allocate(f, 0, b.size)
	switch {
	case err == nil:
		b.have = b.size
	case errs.Has(err, errs.NotSupported), errs.Has(err, errs.NoSpace): // no file system for it, or others were quicker
		b.have = 0
		return errs.Wrap(disk.Truncate(f, 0), "reserve space for logs in", b.path)
	default:
		return errs.Wrap(err, "reserve space for logs in", b.path)
	}
	return nil
}

// Run refills the ballast when possible, until ctx ends.
func (b *Ballast) Run(ctx context.Context) error {
	for clock.Sleep(ctx, ballastTick) {
		b.refill()
	}
	return nil
}

// refill fills it again if it can, and says so if that fails.
func (b *Ballast) refill() {
	if err := b.fill(); err != nil {
		b.log.Warn("cannot reserve space for logs", "err", err)
	}
}

// Size returns the bytes that are reserved now, and the target.
func (b *Ballast) Size() (have, whole int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.have, b.size
}
