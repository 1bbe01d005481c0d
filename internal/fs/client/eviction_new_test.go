package client

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (c *Client) keepFewNew(n int) {
	c.inodes.created.mu.Lock()
	defer c.inodes.created.mu.Unlock()
	c.inodes.created.keep = n
}

// evictNow evicts an inode as soon as it is idle.
func (w *world) evictNow(c *Client, ino ids.Inode) {
	w.until(func() bool { c.tidy(w, c.inodes.get(ino)); return c.inodes.awake(ino) == nil })
}

// Creating more files removes earlier ones from the table, the kernel and the leader's leases.
func TestNewFilesAreEvictedEarly(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	a.keepFewNew(8)
	prunes := !errs.Has(a.mount.Prune(nil), errs.NotSupported)
	names := map[ids.Inode]string{}
	var gone ids.Inode
	w.until(func() bool {
		name := fmt.Sprint("f", len(names))
		w.ok(os.WriteFile(filepath.Join(a.dir, name), []byte("old"), 0o644))
		attr, err := a.names.stat(w.ctx, who, ids.RootInode, name)
		w.ok(err)
		names[attr.Ino] = name
		w.ok(a.flusher.settle(w.ctx, who))
		for gone = range names {
			if a.inodes.awake(gone) == nil && a.sleeps(gone) != prunes {
				return true
			}
		}
		return false
	})
	recalls := func() int64 {
		return int64(w.hub.calls(server.MethodRecall).Load() + w.hub.calls(server.MethodRecallMany).Load())
	}
	before := recalls()
	w.write(b, gone, w.open(b, gone), 0, []byte("newer"))
	if recalls() != before {
		t.Error("the leader still had a lease on the evicted file")
	}
	if got, err := os.ReadFile(filepath.Join(a.dir, names[gone])); string(got) != "newer" {
		t.Errorf("read %q, %v", got, err)
	}
}

// A request that obtained an inode before its eviction takes a lease that recalls must find.
func TestEvictedInodeReturnsWhenUsed(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	_, inos := w.many(a, "d", 1)
	w.ok(a.flusher.settle(w.ctx, who))
	in := a.inodes.get(inos[0])
	w.evictNow(a, in.ino)
	runtime.GC()
	_, err := a.leases.ensure(w.ctx, in, need{mode: server.Read}, nil)
	w.ok(err)
	if a.inodes.awake(in.ino) != in || !a.kernel.knows(in.ino) {
		t.Fatal("the leased inode is not in the table, or has lost its lookup")
	}
	w.open(b, in.ino)
	if a.names.leased(in.ino) {
		t.Error("the lease has survived its recall")
	}
}

// The reply to a lookup arrives after its grant was recalled and the inode evicted.
func TestLateGrantForEvictedInode(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.ok(a.flusher.settle(w.ctx, who))
	var held atomic.Bool
	answer := make(chan struct{})
	late := func(_ ids.Node, m string) error {
		if m == server.MethodLookup && !held.Swap(true) {
			<-answer
		}
		return nil
	}
	w.hub.late.Store(&late)
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := b.Lookup(w.ctx, who, ids.RootInode, "f"); err != nil {
			t.Error(err)
		}
	})
	w.until(held.Load)
	w.write(a, ino, fh, 0, []byte("newer"))
	w.evictNow(b, ino)
	close(answer)
	wg.Wait()
	if e, err := b.GetAttr(w.ctx, who, ino); err != nil || e.Attr.Size != 5 {
		t.Errorf("%d bytes of 5 are seen, %v", e.Attr.Size, err)
	}
}

// The reply to a lookup renews this node's write lease. It arrives after the file was written, flushed and evicted.
func TestLateRenewalForEvictedInode(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, _ := w.file(a, "f")
	fh := w.open(b, ino)
	var held atomic.Bool
	answer := make(chan struct{})
	late := func(_ ids.Node, m string) error {
		if m == server.MethodLookup && !held.Swap(true) {
			<-answer
		}
		return nil
	}
	w.hub.late.Store(&late)
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := b.Lookup(w.ctx, who, ids.RootInode, "f"); err != nil {
			t.Error(err)
		}
	})
	w.until(held.Load)
	w.write(b, ino, fh, 0, []byte("synced"))
	w.ok(b.Fsync(w.ctx, who, ino, fh, false))
	b.Release(ino, fh, 0, false)
	w.evictNow(b, ino)
	close(answer)
	wg.Wait()
	_, err := b.Write(w.ctx, who, ino, w.open(b, ino), 0, []byte("+"), vfs.WriteInfo{Append: true})
	w.ok(err)
	b.Replied(vfs.OpWrite, ino)
	buf := make([]byte, 16)
	n, err := a.Read(w.ctx, who, ino, 0, 0, buf)
	if a.Replied(vfs.OpRead, ino); string(buf[:n]) != "synced+" {
		t.Errorf("read %q after an append, %v", buf[:n], err)
	}
}

// A floor that is too high must not keep a node from getting leases.
func TestOwnRequestPassesTheFloor(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, _ := w.file(a, "f")
	w.ok(a.flusher.settle(w.ctx, who))
	epoch := b.sess.Epoch()
	b.inodes.mu.Lock()
	b.inodes.floor.raise(epoch, 1<<60)
	b.inodes.mu.Unlock()
	w.write(b, ino, w.open(b, ino), 0, []byte("x"))
}

func TestIdleDirectoriesYieldTheirNames(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	dir, _ := w.many(c, "d", 5)
	w.ok(c.flusher.settle(w.ctx, who))
	d := c.inodes.get(dir)
	d.mu.Lock()
	d.used = d.used.Add(-namesIdle)
	d.mu.Unlock()
	sw := newSweeper(c)
	if sw.sweepAll(w.ctx, 10); d.cachedNames() != 5 {
		t.Errorf("%d of 5 names are cached below the limit", d.cachedNames())
	}
	if sw.sweepAll(w.ctx, 4); d.cachedNames() != 0 {
		t.Errorf("%d names are cached above the limit", d.cachedNames())
	}
	if names := w.names(c, dir); len(names) != 5 {
		t.Errorf("listed %q", names)
	}
}

// Programs keep using files while they are evicted as fast as possible.
func TestEvictionDuringUse(t *testing.T) {
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.mount(w.client(2))
	var wg sync.WaitGroup
	var done atomic.Bool
	defer wg.Wait()
	defer done.Store(true)
	wg.Go(func() {
		for ; !done.Load(); runtime.Gosched() {
			out := evictions{sweeper: a.sweeper, early: true, prune: true}
			for _, in := range a.inodes.all() {
				if in.ino != ids.RootInode {
					out.try(w.ctx, in, 0)
				}
			}
			out.finish()
		}
	})
	for i := range 40 {
		name, want := fmt.Sprint("f", i%3), fmt.Sprint(i*i*i)
		w.ok(os.WriteFile(filepath.Join([]string{a.dir, b.dir}[i%2], name), []byte(want), 0o644))
		for _, dir := range []string{b.dir, a.dir} {
			if got, err := os.ReadFile(filepath.Join(dir, name)); string(got) != want {
				t.Fatalf("round %d: read %q, %v; want %q", i, got, err, want)
			}
		}
	}
}

// Attributes that programs have seen do not change when the file is evicted and fetched again.
func TestEvictedFileKeepsItsTimes(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	dir, inos := w.many(c, "d", 3)
	w.ok(c.Rename(w.ctx, who, dir, "f001", dir, "renamed", 0))
	_, err := c.SetAttr(w.ctx, who, inos[2], 0, vfs.SetAttr{Mask: meta.SetMtime, Mtime: 7})
	w.ok(err)
	w.ok(c.flusher.settle(w.ctx, who))
	for _, ino := range inos {
		before, err := c.GetAttr(w.ctx, who, ino)
		w.ok(err)
		w.evictNow(c, ino)
		after, err := c.GetAttr(w.ctx, who, ino)
		if w.ok(err); after.Attr.Mtime != before.Attr.Mtime || after.Attr.Ctime != before.Attr.Ctime {
			t.Errorf("%+v became %+v", before.Attr, after.Attr)
		}
	}
}
