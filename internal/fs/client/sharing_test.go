package client

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// names lists a directory as the kernel does.
func (w *world) names(c *Client, dir ids.Inode) (out []string) {
	w.t.Helper()
	o, err := c.OpenDir(w.ctx, who, dir, 0)
	w.ok(err)
	defer c.ReleaseDir(dir, o.Handle)
	w.ok(c.ReadDir(w.ctx, who, dir, o.Handle, 0, false, func(e meta.Dirent, _ uint64, _ *vfs.Entry) bool {
		out = append(out, e.Name)
		return true
	}))
	return out
}

// Nodes that create in one directory at once take turns with it, and make many files in each; when
// they have stopped, it is cached again.
func TestDirectoryOfManyWriters(t *testing.T) {
	w := newWorld(t)
	cs := []*Client{w.client(2), w.client(3), w.client(4)}
	dir, err := cs[0].Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	w.ok(cs[0].flusher.settle(w.ctx, who))
	for _, c := range cs { // all of them have it cached
		w.names(c, dir.Attr.Ino)
	}
	const some, each = 50, 500
	create := func(from, to int) {
		var wg sync.WaitGroup
		for k, c := range cs {
			wg.Go(func() {
				for i := from; i < to; i++ {
					name := fmt.Sprintf("%d-%d", k, i)
					if _, err := c.Lookup(w.ctx, who, dir.Attr.Ino, name); err == nil {
						t.Errorf("%s is there before it is made", name)
					}
					e, o, err := c.Create(w.ctx, who, dir.Attr.Ino, name, 0o644, 0)
					if err != nil {
						t.Error(err)
						return
					}
					c.Release(e.Attr.Ino, o.Handle, 0, false)
				}
			})
		}
		wg.Wait()
	}
	made := 0
	w.until(func() bool { // turns have begun; the first recalls only end the cached listings
		before, sent := w.hub.calls(server.MethodRecall).Load(), w.hub.calls(server.MethodApply).Load()
		create(made, made+some)
		made += some
		return made > some && w.hub.calls(server.MethodRecall).Load() > before && w.hub.calls(server.MethodApply).Load()-sent < some
	})
	before, asked := w.hub.calls(server.MethodRecall).Load(), w.hub.calls(server.MethodApply).Load()
	create(made, made+each)
	recalls, applies := w.hub.calls(server.MethodRecall).Load()-before, w.hub.calls(server.MethodApply).Load()-asked
	if files := int64(each * len(cs)); recalls > files/4 || applies > files/2 {
		t.Errorf("%d recalls and %d changes sent for %d files", recalls, applies, files)
	}
	for _, c := range cs {
		if got := len(w.names(c, dir.Attr.Ino)); got != (made+each)*len(cs) {
			t.Errorf("%d names of %d", got, (made+each)*len(cs))
		}
		w.until(func() bool {
			n := w.hub.all()
			w.names(c, dir.Attr.Ino)
			return w.hub.all() == n
		})
	}
}

// What is cached needs no message: stat, lookup (also of what is not there),
// listing.
func TestWarmCacheIsSilent(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	dir, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	for i := range 20 {
		_, err := a.Mknod(w.ctx, who, dir.Attr.Ino, fmt.Sprint(i), 0o644, 0)
		w.ok(err)
	}
	for _, c := range []*Client{a, b} {
		look := func() {
			d, err := c.Lookup(w.ctx, who, ids.RootInode, "d")
			w.ok(err)
			for _, name := range w.names(c, d.Attr.Ino) {
				e, err := c.Lookup(w.ctx, who, d.Attr.Ino, name)
				w.ok(err)
				_, err = c.GetAttr(w.ctx, who, e.Attr.Ino)
				w.ok(err)
			}
			if _, err := c.Lookup(w.ctx, who, d.Attr.Ino, "missing"); err == nil {
				t.Error("a missing name is found")
			}
		}
		w.until(func() bool { // the directory is leased when its maker has been quiet
			look()
			n := w.hub.all()
			look()
			return w.hub.all() == n
		})
		for range 5 {
			n := w.hub.all()
			look()
			if sent := w.hub.all() - n; sent != 0 {
				t.Errorf("%d messages for what is cached", sent)
			}
		}
	}
}

// A small file's content comes with the lease on it.
func TestContentComesWithTheLease(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	for i, n := range []int{0, 1, 5000, 100_000} {
		name, want := fmt.Sprint(i), bytes.Repeat([]byte{byte('a' + i)}, n)
		ino, fh := w.file(a, name)
		if n > 0 {
			w.write(a, ino, fh, 0, want)
		}
		asked := w.hub.calls(server.MethodExtents).Load()
		e, err := b.Lookup(w.ctx, who, ids.RootInode, name)
		w.ok(err)
		got := make([]byte, n+10)
		k, err := b.Read(w.ctx, who, e.Attr.Ino, w.open(b, ino), 0, got)
		w.ok(err)
		b.Replied(vfs.OpRead, ino)
		if !bytes.Equal(got[:k], want) {
			t.Errorf("%d bytes are read of %d, or others", k, n)
		}
		if more := w.hub.calls(server.MethodExtents).Load() - asked; (more > 0) != (n > 8192) {
			t.Errorf("%d bytes: asked %d times for the content", n, more)
		}
	}
}

// A program that is interrupted while it asks for a name takes away nothing that others
// know of the directory by a lease.
func TestInterruptedLookupKeepsTheLease(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(b, "busy")
	w.until(func() bool { // a has a lease on the directory
		n := w.hub.all()
		if _, err := a.Lookup(w.ctx, who, ids.RootInode, "new"); !errs.Has(err, errs.NotFound) {
			t.Fatal(err)
		}
		return w.hub.all() == n
	})
	free := w.hold()
	w.write(b, ino, fh, 0, []byte("not shipped yet"))
	ctx, cancel := context.WithTimeout(w.ctx, 100*time.Millisecond)
	defer cancel()
	if _, err := a.Lookup(ctx, who, ids.RootInode, "busy"); err == nil {
		t.Error("it did not wait")
	}
	free()
	w.file(b, "new")
	if _, err := a.Lookup(w.ctx, who, ids.RootInode, "new"); err != nil {
		t.Errorf("what was made is not seen: %v", err)
	}
}

// Who has found a name opens what it led to, though another file has taken its place
// meanwhile: of a name that is replaced there is always one of both. After a while the
// old one is gone.
func TestReplacedFileIsThere(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "name")
	w.write(a, ino, fh, 0, []byte("old"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	a.Release(ino, fh, 0, false)
	for _, c := range []*Client{a, b} {
		e, err := c.Lookup(w.ctx, who, ids.RootInode, "name")
		w.ok(err)
		if e.Attr.Ino != ino {
			t.Fatal(e.Attr)
		}
	}
	next, nfh := w.file(a, "next")
	a.Release(next, nfh, 0, false)
	w.ok(a.Rename(w.ctx, who, ids.RootInode, "next", ids.RootInode, "name", 0))
	buf := make([]byte, 9)
	for i, c := range []*Client{a, b} {
		o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
		if err != nil {
			t.Errorf("client %d: %v", i+1, err)
			continue
		}
		if n, err := c.Read(w.ctx, who, ino, o.Handle, 0, buf); err != nil || string(buf[:n]) != "old" {
			t.Errorf("client %d reads %q, %v", i+1, buf[:n], err)
		}
		c.Replied(vfs.OpRead, ino)
		c.Release(ino, o.Handle, 0, false)
	}
	w.until(func() bool {
		_, err := w.st.GetAttr(ino)
		return errs.Has(err, errs.NotFound)
	})
}

// recalled makes a file that a has a lease on and has not used of late, and has b remove
// it. It returns when a has given the lease up, and the leader does not believe it yet.
func (w *world) recalled(a, b *Client, name string, use func(ids.Inode)) (ino ids.Inode, removed func()) {
	w.t.Helper()
	ino, fh := w.file(b, name)
	b.Release(ino, fh, 0, false)
	_, err := a.Lookup(w.ctx, who, ids.RootInode, name)
	w.ok(err)
	use(ino)
	in := a.inodes.get(ino)
	in.mu.Lock()
	in.used = 0
	in.mu.Unlock()
	believe, done := withhold(&w.rep.barrier), make(chan error, 1)
	go func() { done <- b.Unlink(w.ctx, who, ids.RootInode, name) }()
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.hold.Mode() == server.None })
	return ino, func() { w.t.Helper(); believe(); w.ok(<-done) }
}

// closed waits until the leader has been told of a close.
func (w *world) closed(c *Client, ino ids.Inode) {
	w.t.Helper()
	in := c.inodes.get(ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.open.closing == nil })
}

// A file that is opened while its removal waits for the lease on it is there as long as
// it is open; one that is closed at that moment is not kept.
func TestOpensAndClosesWhileRemoved(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	before := w.files()
	open := func(ino ids.Inode) uint64 {
		o, err := a.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
		w.ok(err)
		return o.Handle
	}
	ino, removed := w.recalled(a, b, "opened", func(ids.Inode) {})
	fh := open(ino)
	removed()
	_, err := a.Read(w.ctx, who, ino, fh, 0, make([]byte, 1))
	w.ok(err)
	a.Replied(vfs.OpRead, ino)
	a.Release(ino, fh, 0, false)
	w.until(func() bool { return w.files() == before })

	ino, removed = w.recalled(a, b, "closed", func(ino ids.Inode) { fh = open(ino) })
	a.Release(ino, fh, 0, false)
	w.closed(a, ino)
	removed()
	w.until(func() bool { return w.files() == before })
}

// A program that gave up opening a file, whose answer was lost, does not have it open.
func TestAbandonedOpenIsClosed(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	before := w.files()
	ino, fh := w.file(b, "f")
	b.Release(ino, fh, 0, false)
	lose := func() {
		s, _ := a.sess.Current()
		a.sess.Lose(s.Epoch, "a test")
		w.until(a.sess.Ready)
	}
	lose()
	_, err := a.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	lose() // with the lease that was used
	mute := func(_ ids.Node, m string) error {
		if m == server.MethodAcquire {
			return errs.Unavailable.Err()
		}
		return nil
	}
	w.hub.late.Store(&mute)
	ctx, cancel := context.WithTimeout(w.ctx, 50*time.Millisecond)
	defer cancel()
	if _, err := a.Open(ctx, who, ino, syscall.O_RDONLY, false); err == nil {
		t.Fatal("it was answered")
	}
	w.hub.late.Store(nil)
	w.closed(a, ino)
	w.ok(b.Unlink(w.ctx, who, ids.RootInode, "f"))
	w.until(func() bool { return w.files() == before })
}

// A file that its creator has closed is not kept for him when its name goes, whatever of
// his was still under way then, and though he does nothing more.
func TestRemovedFilesGo(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	before := w.files()
	busy := func() (done func()) { // an earlier operation of a's is not answered yet
		w.until(a.answered)
		return a.sess.Adopt(a.sess.Acked())
	}
	done := busy()
	ino, fh := w.file(a, "f")
	a.Release(ino, fh, 0, false)
	a.Forget(ino, 1) // else it counts as open for a while
	w.ok(b.Unlink(w.ctx, who, ids.RootInode, "f"))
	e, o, err := a.Tmpfile(w.ctx, who, ids.RootInode, 0o644, syscall.O_RDWR)
	w.ok(err)
	a.Release(e.Attr.Ino, o.Handle, 0, false)
	w.closed(a, e.Attr.Ino)
	e, o, err = a.Tmpfile(w.ctx, who, ids.RootInode, 0o644, syscall.O_RDWR)
	w.ok(err)
	if n := w.files() - before; n != 2 {
		t.Fatalf("%d files are kept, want 2: it is not known yet whether they are open", n)
	}
	done()
	w.until(func() bool { return w.files() == before+1 })
	w.write(a, e.Attr.Ino, o.Handle, 0, []byte("open"))
	w.ok(a.Fsync(w.ctx, who, e.Attr.Ino, o.Handle, false))
	a.Release(e.Attr.Ino, o.Handle, 0, false)
	w.until(func() bool { return w.files() == before })

	// It is closed while the log is slow to remove it.
	ino, fh = w.file(a, "f")
	free, removed, held := w.hold(), make(chan error, 1), w.rep.held.Load()
	go func() { removed <- b.Unlink(w.ctx, who, ids.RootInode, "f") }()
	w.until(func() bool { return w.rep.held.Load() > held })
	closes := w.hub.calls(server.MethodClosed).Load()
	a.Release(ino, fh, 0, false)
	w.until(func() bool { return w.hub.calls(server.MethodClosed).Load() > closes })
	free()
	w.ok(<-removed)
	w.until(func() bool { return w.files() == before })
}
