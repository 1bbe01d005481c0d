package client

import (
	"bytes"
	"fmt"
	"slices"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// done lets a volume's client come to rest and stop.
func (w *woods) done(t *Tree, v ids.Volume) {
	w.t.Helper()
	w.until(func() bool {
		if c := t.at(v.Root()); !c.sess.Resting() {
			w.ok(t.Done(w.ctx, v))
		}
		return !slices.Contains(t.clients(), t.at(v.Root()))
	})
}

// The root of an unused volume is read without a session, and shows every change, also a pending one.
func TestListingOpensNoSessions(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(1)
	w := newWoods(t, v)
	a, b := w.tree(1), w.tree(3) // a's node leads
	_, err := a.Mount(w.ctx, who, ids.RootInode, "v", v)
	w.ok(err)
	w.ok(a.SetXattr(w.ctx, who, v.Root(), "user.a", []byte("1"), 0))
	_, err = a.SetAttr(w.ctx, who, v.Root(), 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o751})
	w.ok(err)
	w.done(a, v)
	w.until(func() bool {
		open, err := meta.NewView(w.host.State(), w.host.Group(v.Group()).Space()).Sessions()
		return err == nil && len(open) == 0
	})

	opened := w.hub.calls(server.MethodOpen).Load()
	e, err := b.Lookup(w.ctx, who, ids.RootInode, "v")
	if w.ok(err); e.Attr.Ino != v.Root() || e.Attr.Mode != syscall.S_IFDIR|0o751 || e.Until != 0 {
		t.Errorf("lookup: %+v", e)
	}
	value, err := b.GetXattr(w.ctx, who, v.Root(), "user.a")
	w.ok(err)
	names, err := b.ListXattr(w.ctx, who, v.Root())
	if w.ok(err); string(value) != "1" || !slices.Equal(names, []string{"user.a"}) {
		t.Errorf("%q, %q", names, value)
	}
	_, err = b.GetXattr(w.ctx, who, v.Root(), meta.AccessList)
	w.refused(err, errs.NoData)
	if n := w.hub.calls(server.MethodOpen).Load() - opened; n != 0 || len(b.clients()) != 1 {
		t.Errorf("%d sessions were opened, and %d clients run", n, len(b.clients()))
	}

	a.at(v.Root()).flusher.manual.Store(true)
	for i := range 3 {
		_, err = a.Mkdir(w.ctx, who, v.Root(), fmt.Sprint(i), 0o755)
		w.ok(err)
	}
	if e, err = b.GetAttr(w.ctx, who, v.Root()); err != nil || e.Attr.Nlink != 5 {
		t.Errorf("after another node's changes: %+v, %v", e.Attr, err)
	}
}

// A leased answer is used again, and has expired before another node's change returns.
func TestPeekIsLeased(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(1)
	w := newWoods(t, v)
	a, b := w.tree(2), w.tree(3)
	w.until(func() bool { // a slow machine may need longer than the lease
		before := w.hub.calls(server.MethodPeek).Load()
		_, err := b.GetAttr(w.ctx, who, v.Root())
		w.ok(err)
		_, err = b.ListXattr(w.ctx, who, v.Root())
		w.ok(err)
		if calls := w.hub.calls(server.MethodPeek).Load() - before; !b.at(v.Root()).sess.Resting() {
			t.Fatalf("a session was opened after %d requests", calls)
		} else if calls > 1 {
			clock.Sleep(w.ctx, peekWindow/8) // stays below maxPeeks
			return false
		}
		return true
	})
	_, err := a.SetAttr(w.ctx, who, v.Root(), 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o700})
	w.ok(err)
	if e, err := b.GetAttr(w.ctx, who, v.Root()); err != nil || e.Attr.Mode != syscall.S_IFDIR|0o700 {
		t.Errorf("after another node's change: %+v, %v", e.Attr, err)
	}
}

// A stopped client starts again for each use, and does not forget a loss.
func TestIdleClientStops(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(1)
	w := newWoods(t, v)
	a, began := w.tree(2), clock.Now()
	create := func(name string) (ids.Inode, uint64) {
		e, o, err := a.Create(w.ctx, who, v.Root(), name, 0o644, syscall.O_RDWR)
		w.ok(err)
		w.write(a.at(v.Root()), e.Attr.Ino, o.Handle, 0, []byte(name))
		return e.Attr.Ino, o.Handle
	}
	for i := range 5 {
		ino, fh := create(fmt.Sprint(i))
		a.Release(ino, fh, 0, false)
		w.done(a, v)
	}
	w.ok(a.Secure(w.ctx, began))
	c := a.at(v.Root())
	c.flusher.manual.Store(true)
	ino, fh := create("lost")
	if !slices.Contains(a.unsettled(nil), c) {
		t.Error("fsync would miss the volume")
	}
	c.sess.Lose(c.sess.Epoch(), "test")
	c.sess.AwaitRecovery()
	a.Release(ino, fh, 0, false)
	w.done(a, v)
	if a.Secure(w.ctx, began) == nil {
		t.Error("the loss is forgotten")
	}
	w.ok(a.Secure(w.ctx, clock.Now()))
}

func TestCacheLimitsApplyToTheNode(t *testing.T) {
	t.Parallel()
	w := newWoods(t, 1)
	a := w.tree(2)
	e, o, err := a.Create(w.ctx, who, ids.Volume(1).Root(), "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	c := a.at(e.Attr.Ino)
	c.flusher.manual.Store(true)
	c.backlog.limit.Store(maxDirty)
	for off := uint64(0); off <= minDirty; off += 128 << 10 {
		w.write(c, e.Attr.Ino, o.Handle, off, bytes.Repeat([]byte{1}, 128<<10))
	}
	if c.backlog.full() {
		t.Fatal("a small backlog is full")
	}
	a.root.backlog.bytes.Add(maxNodeDirty)
	if !c.backlog.full() {
		t.Error("the other volume's backlog does not count")
	}
	a.root.backlog.bytes.Add(-maxNodeDirty)

	w.ok(a.Settle(w.ctx))
	_, err = a.Entries(w.ctx, ids.Volume(1).Root())
	w.ok(err)
	d := c.inodes.get(ids.Volume(1).Root())
	d.mu.Lock()
	d.used = clock.Now().Add(-namesIdle)
	d.mu.Unlock()
	sw := newSweeper(c)
	if sw.sweepAll(w.ctx, 100); d.cachedNames() != 1 {
		t.Fatalf("%d names are left below the limit", d.cachedNames())
	}
	newSweeper(a.root).names.set(100)
	if sw.sweepAll(w.ctx, 100); d.cachedNames() != 0 {
		t.Error("the other volume's names do not count")
	}
}

func TestMountPaths(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.tree(2)
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	var entries []MountEntry
	var want []string
	for v := range ids.Volume(listFrom + 2) {
		e := MountEntry{Dir: d.Attr.Ino, Name: fmt.Sprint(v)}
		e.Ino, err = a.Mount(w.ctx, who, e.Dir, e.Name, v+1)
		w.ok(err)
		entries, want = append(entries, e), append(want, "/d/"+e.Name)
	}
	w.ok(a.Rename(w.ctx, who, d.Attr.Ino, "0", ids.RootInode, "moved", 0))
	w.ok(a.Rename(w.ctx, who, d.Attr.Ino, "1", d.Attr.Ino, "0", 0))
	want[0], want[1], entries[2].Ino = "/moved", "/d/0", 0
	for _, n := range []int{4, len(entries)} {
		if got := a.MountPaths(w.ctx, entries[:n], nil); !slices.Equal(got, want[:n]) {
			t.Errorf("%q, want %q", got, want[:n])
		}
	}
}
