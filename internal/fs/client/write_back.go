package client

import (
	"context"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The kernel does not ask before a program dirties a mapped page, so space and quota are checked when the page comes
// back. A page that does not fit is refused then: once accepted, it would block every later change of the volume.

const (
	// mappedReserve is the part of Reserve that mapped pages may use. A refusal takes them out of the file, so those of a database's
	// lock file or index still fit when write has begun to fail.
	mappedReserve = 16 << 20
	// pagesFlushLimit bounds a write-back's wait for a flush or the leader. It is below refusalLimit, because the
	// session may be waiting for the pages before it resumes.
	pagesFlushLimit = 8 * time.Second
)

// admitPages returns an error of class NoSpace or Quota if n bytes of a mapping do not fit. Without an answer from the
// leader it accepts them, because they cannot be written again. The caller calls settle once the pages are in the backlog
// or dropped.
func (fw *fileWriter) admitPages(ctx context.Context, in *inode, off, n uint64) (settle func(), refusal error) {
	if in.purging() {
		return func() {}, nil
	}
	if err := fw.awaitSpaceForPages(ctx, in, n); err != nil {
		return func() {}, err
	}
	settle = sync.OnceFunc(func() { fw.returnRoom(n) })
	if fw.cfg.limits().None() {
		return settle, nil
	}
	ctx, cancel := context.WithTimeout(ctx, pagesFlushLimit)
	defer cancel()
	err := abandonable(ctx, func() error {
		return fw.withinQuota(ctx, vfs.Request{}, nil, func() error { return fw.chargePages(ctx, in, off, n) })
	})
	if errs.Has(err, errs.NoSpace) || errs.Has(err, errs.Quota) {
		return settle, err
	}
	return settle, nil
}

// pageRoom counts the pages that have been admitted and are not in the backlog yet. The kernel sends all of a mapping at
// once, and each request would otherwise be admitted the same free bytes.
type pageRoom struct {
	mu       sync.Mutex // a leaf
	admitted uint64
}

// takeRoom counts n bytes as admitted if they fit into free. Otherwise it returns how many bytes would be needed.
func (fw *fileWriter) takeRoom(free, n uint64) (need uint64, fits bool) {
	fw.pages.mu.Lock()
	defer fw.pages.mu.Unlock()
	need = uint64(fw.backlog.bytes.Load()) + fw.pages.admitted + n
	if fits = free > Reserve-mappedReserve+need; fits {
		fw.pages.admitted += n
	}
	return need, fits
}

func (fw *fileWriter) returnRoom(n uint64) {
	fw.pages.mu.Lock()
	defer fw.pages.mu.Unlock()
	fw.pages.admitted -= n
}

// awaitSpaceForPages is awaitSpace for mapped pages, which a recovery may be waiting for. After success the caller calls
// returnRoom.
func (fw *fileWriter) awaitSpaceForPages(ctx context.Context, in *inode, n uint64) error {
	need, _ := fw.takeRoom(0, n)
	var free uint64
	try := func(ask func() uint64) (fits bool) {
		before := fw.flusher.storedNow() // a flush may empty the backlog before the answer is used
		free = ask()
		need, fits = fw.takeRoom(free-min(free, fw.flusher.storedNow().bytes-before.bytes), n)
		return fits
	}
	if try(func() uint64 { return fw.flusher.freeSpace(ctx, need) }) {
		return nil
	}
	if fw.cfg.Reclaim == nil || clock.Now() < clock.Instant(fw.pagesRefused.Load()).Add(removedWithin) {
		return errNoSpace(free)
	}
	brief, stop := context.WithTimeout(ctx, pagesFlushLimit)
	defer stop()
	// Removals may be pending, and blocks count twice while they are being stored. If this fails, less fits.
	_ = abandonable(brief, func() error { return fw.makeRoom(brief, vfs.Request{}) })
	if in.purging() {
		return errNoSpace(free) // writeBack sets the pages aside
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	blocks := func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		if in.hold.Purging() {
			cancel()
		}
		return in.hold.Recalled() || in.hold.Revoking()
	}
	if try(func() uint64 { return fw.flusher.reclaim(ctx, need, false) }) ||
		try(func() uint64 {
			return fw.flusher.awaitCompaction(ctx, min(free, Reserve-mappedReserve), func() uint64 { return need }, blocks)
		}) {
		return nil
	}
	fw.pagesRefused.Store(int64(clock.Now())) // the mapping's other pages follow, and need not ask again
	return errNoSpace(free)
}

// chargePages is checkQuota for mapped pages, which pass a revocation.
func (fw *fileWriter) chargePages(ctx context.Context, in *inode, off, n uint64) error {
	if _, err := fw.leases.ensure(ctx, in, need{mode: server.Write, content: true, launder: true}, nil); err != nil {
		return err
	}
	defer in.done()
	in.mu.Lock()
	defer in.mu.Unlock()
	for {
		p := in.changes.Pending
		if p == nil {
			p = journal.NewPending()
		}
		err := fw.checkQuota(in, p, off, n)
		if _, unknown := err.(unknownHoles); !unknown {
			return err
		}
		if err := fw.content.loadLocked(ctx, in, off, off+n); err != nil {
			return err
		}
	}
}

// refusePages makes programs notice that mapped pages were dropped. The kernel fails the next fsync and msync of each
// descriptor, but only the first close, which may be any reader's.
func (c *Client) refusePages(in *inode, why error) {
	for _, h := range c.handles.all() {
		if h.in == in && h.writes() {
			h.setRefused(why)
		}
	}
	c.writer.droppedPages.Store(true)
	in.mu.Lock()
	known := in.damaged
	in.damaged = true // so that the file does not replace a good one
	in.save()
	in.mu.Unlock()
	if !known {
		c.cfg.Log.Warn("writes through a memory mapping were refused", "inode", uint64(in.ino), "err", why)
	}
}
