package client

import (
	"context"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Even with all leases cached, each name costs the kernel one request after its timeout. When programs look up
// many names in a directory, the client therefore makes the kernel list it. A small directory is finished before
// that helps, so when programs scan several siblings, the kernel lists their parent's whole subtree.
//
// These are ordinary listings: a wrong guess costs time, but cannot make anything stale.

const (
	// warmFrom is how many requests within warmAgain make the kernel list a directory.
	warmFrom = 16
	// warmAgain is for how long requests are counted together. A directory is listed once in that time.
	warmAgain = time.Second
	// scanFrom is how many lookups count as a scan of a directory.
	scanFrom = 4
	// treeFrom is how many scanned subdirectories count as a scan of their parent's subtree.
	treeFrom = 3
	// treeUpTo is how many names are listed for one subtree.
	treeUpTo = 8192
	// treeWait is how long lookups in a subtree wait for its listing instead of duplicating the work. It is short,
	// because the caller may hold a directory lock that the listing needs.
	treeWait = 20 * time.Millisecond
)

// looks counts the kernel's recent requests about names in a directory.
type looks struct {
	since   clock.Instant
	n       int32
	lookups int32 // those of n that were not for attributes alone
	scanned int32 // subdirectories
	warm    bool  // the kernel was made to list it
	queued  bool  // as part of a subtree
	counted bool  // in its parent's scanned
}

// recent restarts the count if it is old, and returns l.
func (l *looks) recent(now clock.Instant) *looks {
	if now.Sub(l.since) > warmAgain {
		*l = looks{since: now}
	}
	return l
}

// warm counts a request about a name in d, and makes the kernel list what programs will probably ask for next.
func (kc *kernelCache) warm(req vfs.Request, d *inode, lookup bool) {
	if kc.mount.Load() == nil || req.Reentrant() {
		return
	}
	d.mu.Lock()
	l := d.names.looks.recent(clock.Now())
	if l.n++; lookup {
		l.lookups++
	}
	if !l.warm && l.n >= warmFrom && uint64(l.n)*listPer >= d.attr.Size && kc.mayPromise(d) {
		l.warm = true
		go kc.list([]ids.Inode{d.ino}, d.attr.Size)
	}
	scan := lookup && l.lookups == scanFrom && d.changes.Names() == 0 && kc.mayPromise(d)
	d.mu.Unlock()
	if scan && !kc.waitsOut() { // there, the names would time out unused or delay recalls
		if top := kc.scannedTree(d); top != d {
			kc.warmTree(top)
		}
	}
}

// list makes the kernel list directories with up to so many entries each.
func (kc *kernelCache) list(dirs []ids.Inode, entries uint64) {
	if k := kc.mount.Load(); k != nil {
		if err := (*k).Warm(dirs, entries); err != nil {
			kc.cfg.Log.Debug("cannot prefetch a directory listing", "inode", uint64(dirs[0]), "err", err)
		}
	}
}

// scannedTree records a scan of d. It returns the highest ancestor that thereby counts as scanned, or d.
func (kc *kernelCache) scannedTree(d *inode) *inode {
	for now := clock.Now(); ; {
		d.mu.Lock()
		parent, counted := d.attr.Parent, d.names.looks.counted
		d.names.looks.counted = true
		d.mu.Unlock()
		p := kc.inodes.awake(parent)
		if counted || p == nil || p == d {
			return d
		}
		p.mu.Lock()
		p.names.looks.recent(now).scanned++
		enough := p.names.looks.scanned == treeFrom
		p.mu.Unlock()
		if !enough {
			return d
		}
		d = p
	}
}

// treeListing is the latest listing of a subtree.
type treeListing struct {
	mu    sync.Mutex
	done  chan struct{} // nil if none is in progress
	began clock.Instant
}

// warmTree makes the kernel list the directories below top that it knows and has not just asked about. The leader
// is not involved.
func (kc *kernelCache) warmTree(top *inode) {
	dirs, largest := kc.coldDirs(top)
	if len(dirs) == 0 {
		return
	}
	t, done := &kc.tree, make(chan struct{})
	t.mu.Lock()
	t.done, t.began = done, clock.Now()
	t.mu.Unlock()
	go func() {
		kc.list(dirs, largest)
		t.mu.Lock()
		if t.done == done {
			t.done = nil
		}
		t.mu.Unlock()
		close(done)
	}()
}

// coldDirs selects and marks the directories for warmTree, parents first. largest is the most entries in one.
func (kc *kernelCache) coldDirs(top *inode) (dirs []ids.Inode, largest uint64) {
	now, room := clock.Now(), uint64(treeUpTo)
	for next := []ids.Inode{top.ino}; len(next) > 0; next = next[1:] {
		d := kc.inodes.awake(next[0])
		if d == nil {
			continue
		}
		d.mu.Lock()
		if size := uint64(len(d.names.entries)); d.names.complete && size <= room && d.kernel.lookups > 0 && kc.mayPromise(d) {
			room -= size
			if l := d.names.looks.recent(now); !l.warm && size >= uint64(l.n)+scanFrom && d.changes.Names() == 0 && !d.namesFresh() {
				l.warm, l.queued = true, true
				dirs, largest = append(dirs, d.ino), max(largest, size)
			}
			first := len(next)
			for _, e := range d.names.entries {
				if e.mode&syscall.S_IFMT == syscall.S_IFDIR {
					next = append(next, e.ino)
				}
			}
			slices.Sort(next[first:])
		}
		d.mu.Unlock()
	}
	return dirs, largest
}

// awaitTree briefly delays a lookup in a directory that warmTree has selected.
func (kc *kernelCache) awaitTree(ctx context.Context, req vfs.Request, d *inode) {
	kc.tree.mu.Lock()
	done, began := kc.tree.done, kc.tree.began
	kc.tree.mu.Unlock()
	if done == nil || req.Reentrant() {
		return
	}
	d.mu.Lock()
	queued := d.names.looks.queued
	d.mu.Unlock()
	if left := treeWait - clock.Now().Sub(began); queued && left > 0 {
		select {
		case <-done:
		case <-time.After(left):
		case <-ctx.Done():
		}
	}
}
