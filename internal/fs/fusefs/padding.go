package fusefs

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// maxThreads is how many of its most recent users a handle or a size remembers.
	maxThreads = 128
	// progress is far more processor time than a thread needs from taking a page to reading the file's size.
	progress = 500 * time.Microsecond
	// preemptedFor limits the wait, because a user can starve their own thread for ever.
	preemptedFor = 2 * time.Second
)

// paddingGuard keeps programs from reading the zeros with which the kernel pads a file's last page. A cached read takes
// the page first and the size second, and no invalidation waits for a thread that is preempted in between. A reply
// with a larger size therefore waits until the file's readers have run. See docs/internals/fuse.md.
type paddingGuard struct {
	mu    sync.Mutex
	files map[ids.Inode]*paddedFile // those with handles that read through the page cache
}

type paddedFile struct {
	readers map[uint64][]uint32 // threads by handle
	size    uint64              // in the latest reply
	sized   bool                // there has been such a reply
	cached  bool                // the page cache may hold the last page

	// Since the last wait:
	told    []*request // their threads got a size, and may be about to zero the page beyond it
	resized bool       // the sizes differed
	shrunk  bool       // one was smaller, and the kernel may have discarded it
	dropped bool       // an invalidation has removed a last page

	waiting chan struct{} // set while a reply waits; closed afterwards
	writes  atomic.Int32  // waiting replies to writes, for which a locked page may be waiting in turn
}

// recent appends v in place of its equals, and drops the oldest element beyond maxThreads.
func recent[T any](list []T, v T, equal func(T) bool) []T {
	list = append(slices.DeleteFunc(list, equal), v)
	return list[max(0, len(list)-maxThreads):]
}

func (f *paddedFile) addReader(fh uint64, thread uint32) {
	f.readers[fh] = recent(f.readers[fh], thread, func(t uint32) bool { return t == thread })
}

// reads records a thread that opens a handle for cached reads, or fills the cache through it.
func (g *paddingGuard) reads(ino ids.Inode, fh uint64, thread uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f := g.files[ino]
	if f == nil {
		f = &paddedFile{readers: map[uint64][]uint32{}}
		g.files[ino] = f
	}
	f.addReader(fh, thread)
	f.cached = true
}

// revalidates records a thread that asks for attributes through a handle, as it does before a read.
func (g *paddingGuard) revalidates(ino ids.Inode, fh uint64, thread uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.files[ino]; f != nil {
		if _, ok := f.readers[fh]; ok {
			f.addReader(fh, thread)
		}
	}
}

func (g *paddingGuard) release(ino ids.Inode, fh uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if f := g.files[ino]; f != nil {
		if delete(f.readers, fh); len(f.readers) == 0 {
			delete(g.files, ino)
		}
	}
}

// invalidating records that all pages from off leave the cache, until done is called.
func (g *paddingGuard) invalidating(ino ids.Inode, off uint64) (done func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	cached := false
	if f := g.files[ino]; f != nil && f.cached {
		cached, f.dropped, f.cached = true, true, off > f.size
	}
	return func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		if f := g.files[ino]; f != nil && (cached || f.cached) {
			f.dropped = true
		}
	}
}

// announce returns when the reply to r may give the kernel a size, which for a write is the end of the written range.
// It returns the threads that it has given up on.
func (g *paddingGuard) announce(r *request, ino ids.Inode, size uint64) (starved []uint32) {
	g.mu.Lock()
	defer g.mu.Unlock()
	f, write := g.files[ino], r.op == opWrite
	if f == nil || write && size <= f.size {
		return nil
	}
	if write {
		f.writes.Add(1)
		defer f.writes.Add(-1)
	}
	for f.waiting != nil {
		over := f.waiting
		g.mu.Unlock()
		r.Waits()
		<-over
		g.mu.Lock()
	}
	padded := !f.sized || f.shrunk || f.size%uint64(os.Getpagesize()) != 0
	if size > f.size && padded && (f.dropped || f.resized || !write && len(f.told) > 0) {
		starved = g.awaitReaders(r, f)
	}
	if write {
		f.size = max(f.size, size)
		return starved
	}
	if size < f.size {
		f.shrunk = true
	}
	f.resized = f.resized || f.sized && size != f.size
	f.size, f.sized = size, true
	f.told = recent(f.told, r, func(q *request) bool { return q.pid == r.pid })
	return starved
}

// awaitReaders waits until no thread can use a page that is padded for an earlier size. It releases g.mu meanwhile.
func (g *paddingGuard) awaitReaders(r *request, f *paddedFile) (starved []uint32) {
	told, wait := f.told, threadWait{ctx: r.Connection(), blocks: r.Waits, deadline: clock.Now().Add(preemptedFor)}
	f.told, f.resized, f.shrunk, f.waiting = nil, false, false, make(chan struct{})
	g.mu.Unlock()
	wait.until(func() bool {
		told = slices.DeleteFunc(told, func(q *request) bool {
			return q.pid == r.pid || q.answered.Load() && wait.hasRun(q.pid, f.writes.Load() == 0)
		})
		return len(told) == 0
	})
	g.mu.Lock()
	if f.dropped || f.cached {
		starved = slices.Concat(slices.Collect(maps.Values(f.readers))...)
	}
	f.dropped = false
	g.mu.Unlock()
	wait.until(func() bool {
		starved = slices.DeleteFunc(starved, func(t uint32) bool { return t == r.pid || wait.hasRun(t, false) })
		return len(starved) == 0
	})
	for _, q := range told {
		starved = append(starved, q.pid)
	}
	g.mu.Lock()
	for fh, ts := range f.readers { // until their next request, so that they delay only one reply
		f.readers[fh] = slices.DeleteFunc(ts, func(t uint32) bool { return slices.Contains(starved, t) })
	}
	close(f.waiting)
	f.waiting = nil
	return starved
}

// threadWait polls other threads.
type threadWait struct {
	ctx      context.Context
	blocks   func() // is called before each pause
	deadline clock.Instant
	began    map[uint32]time.Duration // each thread's runtime when until first saw it runnable
}

func (w *threadWait) until(done func() bool) {
	w.began = map[uint32]time.Duration{}
	for b := backoff.New(50*time.Microsecond, 2*time.Millisecond); !done(); {
		if w.blocks(); !clock.Now().Before(w.deadline) || !b.Wait(w.ctx) {
			return
		}
	}
}

// hasRun reports whether a thread sleeps, has ended or has made progress. With pageLocks, sleeping on a page in order to zero it
// does not count.
func (w *threadWait) hasRun(t uint32, pageLocks bool) bool {
	state := procinfo.StatusOf(int(t)).State()
	if pageLocks && state == 'D' {
		if procinfo.WaitsToTruncate(int(t)) {
			return false
		}
		state = procinfo.StatusOf(int(t)).State() // it may just have got the page
	}
	if state != 'R' {
		return true
	}
	ran, known := procinfo.Runtime(int(t))
	if _, ok := w.began[t]; !ok {
		w.began[t] = ran
	}
	return !known || ran-w.began[t] >= progress
}

// announceSize delays the current reply until the kernel may learn a size. Cache timeouts must be computed afterwards.
func (w *worker) announceSize(ino ids.Inode, size uint64) {
	if starved := w.m.padding.announce(w.req, ino, size); len(starved) > 0 {
		w.m.log.Warn("users of a growing file have not run in time, and readers may get zeros at its old end", "inode", uint64(ino), "threads", starved)
	}
}

// announceListed is announceSize for a finished listing. It revokes cache timeouts that would now end too late.
func (w *worker) announceListed() {
	began := clock.Now()
	for i := range w.reply.notes {
		if n := &w.reply.notes[i]; n.entry != nil {
			w.announceSize(n.ino, n.entry.Size)
		}
	}
	if clock.Now().Sub(began) <= pauseLimit {
		return
	}
	for _, n := range w.reply.notes {
		if n.entry != nil {
			n.entry.SetEntryTimeout(0)
			n.entry.SetAttrTimeout(0)
		}
	}
}
