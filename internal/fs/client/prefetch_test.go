package client

import (
	"fmt"
	"sync"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// many makes a directory with files of 3 bytes on c.
func (w *world) many(c *Client, name string, files int) (d ids.Inode, inos []ids.Inode) {
	w.t.Helper()
	e, err := c.Mkdir(w.ctx, who, ids.RootInode, name, 0o755)
	w.ok(err)
	for i := range files {
		f, o, err := c.Create(w.ctx, who, e.Attr.Ino, fmt.Sprintf("f%03d", i), 0o644, syscall.O_WRONLY)
		w.ok(err)
		w.write(c, f.Attr.Ino, o.Handle, 0, []byte("old"))
		c.Release(f.Attr.Ino, o.Handle, 0, false)
		inos = append(inos, f.Attr.Ino)
	}
	return e.Attr.Ino, inos
}

// quiet waits until c may cache a directory in which another node was at work.
func (w *world) quiet(c *Client, d ids.Inode) {
	w.t.Helper()
	w.until(func() bool { w.names(c, d); return c.names.complete(c.inodes.get(d)) })
}

// Who looks at, and reads, one file after the other in a directory that another node has written asks
// the leader a few times, not for each.
func TestLooksAhead(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	const files = 300
	d, _ := w.many(a, "d", files)
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.quiet(b, d)
	before := w.hub.all()
	for i := range files {
		e, err := b.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i))
		w.ok(err)
		o, err := b.Open(w.ctx, who, e.Attr.Ino, syscall.O_RDONLY, false)
		w.ok(err)
		buf := make([]byte, 10)
		if n, err := b.Read(w.ctx, who, e.Attr.Ino, o.Handle, 0, buf); err != nil || string(buf[:n]) != "old" {
			t.Fatalf("file %d: %q, %v", i, buf[:n], err)
		}
		b.Replied(vfs.OpRead, e.Attr.Ino)
		b.Release(e.Attr.Ino, o.Handle, 0, false)
	}
	if n := w.hub.all() - before; n > 40 {
		t.Errorf("%d calls for %d files", n, files)
	}
}

// A file that its holder cannot give up soon, since a program there has a page locked, keeps no other
// from being had; and it is had as soon as it is free.
func TestOneOfManyIsLate(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	d, inos := w.many(a, "d", 60)
	free := make(chan struct{})
	a.SetKernel(kern{func(ino ids.Inode) {
		if ino == inos[40] {
			<-free
		}
	}})
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.quiet(b, d)
	for i := range 60 {
		if i != 40 {
			e, err := b.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i))
			if err != nil || e.Attr.Size != 3 {
				t.Fatalf("file %d: %+v, %v", i, e.Attr, err)
			}
		}
	}
	close(free)
	w.until(func() bool {
		_, err := b.Lookup(w.ctx, who, d, "f040")
		w.ok(err)
		return b.names.leased(inos[40])
	})
}

// listing is a kernel that lists directories, and goes by names.
type listing struct {
	naming
	lmu    sync.Mutex
	warmed []ids.Inode
}

func (k *listing) Warm(dirs []ids.Inode, _ uint64) error {
	k.lmu.Lock()
	defer k.lmu.Unlock()
	k.warmed = append(k.warmed, dirs...)
	return nil
}

// The names that come with a listing are promised, and so are absences: the kernel is told before
// another node changes the directory.
func TestListingIsTakenBack(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	k := &listing{naming: naming{kern: kern{func(ids.Inode) {}}}}
	a.SetKernel(k)
	d, inos := w.many(a, "d", 5)
	in := a.inodes.get(d)
	in.mu.Lock()
	in.names.promised = promises{} // as if that were long ago
	in.mu.Unlock()
	for _, ino := range inos {
		f := a.inodes.get(ino)
		f.mu.Lock()
		f.kernel.shown = 0
		f.mu.Unlock()
	}
	o, err := a.OpenDir(w.ctx, who, d, 0)
	w.ok(err)
	names := 0
	w.ok(a.ReadDir(w.ctx, who, d, o.Handle, 0, true, func(ent meta.Dirent, _ uint64, e *vfs.Entry) bool {
		if e == nil || e.Named == 0 || e.Until == 0 || e.Attr.Size != 3 {
			t.Errorf("%s: not promised: %+v", ent.Name, e)
		}
		names++
		return true
	}))
	a.ReleaseDir(d, o.Handle)
	none, err := a.Lookup(w.ctx, who, d, "none")
	if !errs.Has(err, errs.NotFound) || none.Named == 0 || names != 5 {
		t.Errorf("%+v, %v, %d names", none, err, names)
	}
	_, err = b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.ok(b.Unlink(w.ctx, who, d, "f003"))
	_, err = b.Mkdir(w.ctx, who, d, "none", 0o755)
	w.ok(err)
	if !k.has("f003") || !k.has("none") {
		t.Errorf("the kernel goes by what it was told: %v", k.expired)
	}
}

// Where programs look at many names the kernel is made to list the directory: once.
func TestManyLooksWarm(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	d, _ := w.many(a, "d", 2*warmFrom)
	k := &listing{naming: naming{kern: kern{func(ids.Inode) {}}}}
	a.SetKernel(k)
	count := func() int {
		k.lmu.Lock()
		defer k.lmu.Unlock()
		return len(k.warmed)
	}
	in := a.inodes.get(d)
	in.mu.Lock()
	in.names.looks = looks{since: clock.Now()}
	in.mu.Unlock()
	for i := range 2 * warmFrom {
		if i == warmFrom-1 && count() != 0 {
			t.Error("for a few names")
		}
		_, err := a.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i))
		w.ok(err)
	}
	w.until(func() bool { return count() > 0 })
	if n := count(); n != 1 || k.warmed[0] != d {
		t.Errorf("%d times", n)
	}
}

// Leases for reading that are asked for together exclude writers as others do.
func TestManyLeasesAreRecalled(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	d, inos := w.many(a, "d", 50)
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.quiet(b, d)
	for i := range 3 {
		_, err := b.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i))
		w.ok(err)
	}
	if n := w.hub.calls(server.MethodAttrs).Load(); n == 0 || !b.names.leased(inos[20]) {
		t.Fatalf("%d questions for many, and there is no lease on the 20th", n)
	}
	o, err := a.Open(w.ctx, who, inos[20], syscall.O_WRONLY, false)
	w.ok(err)
	w.write(a, inos[20], o.Handle, 0, []byte("newer"))
	if e, err := b.GetAttr(w.ctx, who, inos[20]); err != nil || e.Attr.Size != 5 {
		t.Errorf("%+v, %v", e.Attr, err)
	}
}

// An answer that brings many leases comes after the recall of one of them.
func TestRecallBeforeManyLeases(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	d, inos := w.many(a, "d", 50)
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.quiet(b, d)
	in := b.inodes.get(inos[20]) // known for long, without a lease
	in.mu.Lock()
	in.used = clock.Now().Add(-2 * idleFor)
	in.mu.Unlock()
	answered, answer := make(chan struct{}), make(chan struct{})
	late := func(_ ids.Node, m string) error {
		if m == server.MethodAttrs {
			close(answered)
			<-answer
		}
		return nil
	}
	w.hub.late.Store(&late)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := range 3 {
			if _, err := b.Lookup(w.ctx, who, d, fmt.Sprintf("f%03d", i)); err != nil {
				t.Error(err)
			}
		}
	}()
	<-answered
	o, err := a.Open(w.ctx, who, inos[20], syscall.O_WRONLY, false) // recalls it from b
	w.ok(err)
	b.tidy(w, in)
	w.hub.late.Store(nil)
	close(answer)
	<-done
	w.write(a, inos[20], o.Handle, 0, []byte("newer"))
	if e, err := b.GetAttr(w.ctx, who, inos[20]); err != nil || e.Attr.Size != 5 {
		t.Errorf("%d bytes of 5 are seen, %v; a lease is believed in: %v", e.Attr.Size, err, b.names.leased(inos[20]))
	}
}

// Who looks at one file again and again leaves the others to those who write them.
func TestOneFileIsWatched(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	d, inos := w.many(a, "d", 60)
	_, err := b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	w.quiet(b, d)
	for i := range 3 {
		_, err := b.Lookup(w.ctx, who, d, "f010")
		w.ok(err)
		if i > 0 && b.names.leased(inos[11]) {
			t.Error("the leases on others are taken with each look at one")
		}
		for _, ino := range inos { // others have changed them
			_, err := b.leases.revoke(w.ctx, who, b.inodes.get(ino))
			w.ok(err)
		}
	}
}
