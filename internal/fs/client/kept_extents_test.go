package client

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// caughtUp waits until a client has all extents of a file, and knows of no move that it has not followed.
func (w *world) caughtUp(c *Client, ino ids.Inode) {
	w.t.Helper()
	in := c.inodes.get(ino)
	for done, known := false, -1; !done; { // on a busy machine only each step has a deadline
		w.until(func() bool {
			in.mu.Lock()
			defer in.mu.Unlock()
			x, before := &in.content, known
			known, done = x.extents.Len(), x.extents.Complete() && !x.loading() && (x.paging == nil || !x.paging.behind())
			return done || known > before
		})
	}
}

// namesStoredBlocks reports whether all blocks of a file's cached extents exist.
func (w *world) namesStoredBlocks(c *Client, ino ids.Inode) bool {
	return cached(c, ino, func(m *journal.ExtentMap) bool {
		for b := range m.Blocks() {
			if _, there := w.b.m.Load(b); !there {
				return false
			}
		}
		return true
	})
}

// content returns all bytes of an image.
func (im image) content() (all []byte) {
	for i := range im.extents {
		all = append(all, im.extent(i)...)
	}
	return all
}

// loseAndOvertake writes to an image, loses that with the session, and lets another node change the file. It returns
// what was set aside.
func (w *world) loseAndOvertake(c *Client, im image, fh uint64, model []byte) (f lostfound.File) {
	c.cfg.SetAside = func(_ lostfound.Rest, files []lostfound.File) { f = files[0] }
	c.flusher.manual.Store(true)
	w.write(c, im.ino, fh, 0, []byte("lost"))
	copy(model, "lost")
	w.caughtUp(c, im.ino)
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	other := w.client(2)
	fh = w.open(other, im.ino)
	w.write(other, im.ino, fh, uint64(len(model)/2), []byte("later"))
	w.ok(other.Fsync(w.ctx, who, im.ino, fh, false))
	return f
}

// Lost changes to a file with many extents give the whole file as its writer saw it, although another node has changed it.
func TestLostChangesOfLargeFile(t *testing.T) {
	t.Parallel()
	for name, read := range map[string]bool{"read in part": true, "only written": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			im := w.newImage("f", maxWhole+3000, 256, 7)
			c := w.client(1)
			c.content.trimAt = 64 << 10
			fh := w.open(c, im.ino)
			if read { // a mapping could be written without a request
				w.wantExtents(c, im, 5000, 1)
				w.caughtUp(c, im.ino)
				c.sweeper.shedExtents(c.inodes.all(), 0)
			}
			model := im.content()
			if f := w.loseAndOvertake(c, im, fh, model); w.rebuild(c, &f) != string(model) {
				t.Errorf("the content differs; known: %v", f.Known)
			}
		})
	}
}

// After a relocation the writer fetches only the extents that have moved, or all if the leader cannot tell which.
func TestKeptExtentsFollowRelocation(t *testing.T) {
	t.Parallel()
	for _, leader := range []string{"same", "new"} {
		t.Run(leader, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			im := w.newImage("f", maxWhole+3000, 256, 0)
			var leaders sync.WaitGroup
			t.Cleanup(func() { w.halt(); leaders.Wait() })
			b := &compactable{blocks: w.b, during: func() {}}
			lead := func() { w.halt(); w.serve(&leaders) }
			w.tune = func(c *server.Config) { c.FoldAfter, c.Blocks = 60*time.Millisecond, b }
			lead()

			m := &meter{port: port{w.hub, 1}}
			c := w.clientAt(m, 1)
			fh := w.open(c, im.ino)
			w.wantExtents(c, im, 0, 1)
			w.caughtUp(c, im.ino)
			if leader == "new" {
				lead()
			}
			m.extents.Store(0)
			const blocks, live = 200, 4 // a block has 32 extents
			model := im.content()
			for i := range blocks {
				off, n := (32*i+live)*im.each, (32-live)*im.each
				w.ok(c.Fallocate(w.ctx, who, im.ino, fh, uint64(off), uint64(n), punchHole))
				clear(model[off : off+n])
			}
			w.until(func() bool { u, err := w.totals(); return err == nil && u.Relocations > 0 })
			b.off.Store(true)
			w.sweep()
			w.until(func() bool { return m.extents.Load() > 0 && w.namesStoredBlocks(c, im.ino) })
			w.caughtUp(c, im.ino)
			if n := m.extents.Load(); (n <= 2*blocks*live) != (leader == "same") {
				t.Errorf("%d extents were fetched", n)
			}
			if f := w.loseAndOvertake(c, im, fh, model); w.rebuild(c, &f) != string(model) {
				t.Errorf("the content differs; known: %v", f.Known)
			}
		})
	}
}

// While the leader folds a database's synced writes, the writer drops their data for a fetch that grows with the writes
// only. Commits race with the replies.
func TestKeptExtentsFollowFolds(t *testing.T) {
	t.Parallel()
	w := newTunedWorld(t, func(c *server.Config) { c.FoldBlock = 8 << 10 })
	r := rand.New(rand.NewPCG(ownSeed(t), 0))
	im := w.newImage("f", maxWhole+3000, 256, 0)
	c, m := w.meteredClient(1)
	c.flusher.foldAt = foldAt / 16
	fh := w.open(c, im.ino)
	w.wantExtents(c, im, 0, 1)
	w.caughtUp(c, im.ino)
	m.extents.Store(0)

	const piece = 4 << 10
	var mu sync.Mutex // guards r, model and written
	model, written := im.content(), []int{0}
	overwrite := func(again bool) {
		mu.Lock()
		defer mu.Unlock()
		for range 8 {
			off := r.IntN(len(model) - 2*piece)
			if again { // within a range that the reply may have
				off = min(written[r.IntN(len(written))]+r.IntN(100), len(model)-piece)
			}
			copy(model[off:], randomBytes(r, piece))
			w.write(c, im.ino, fh, uint64(off), model[off:off+piece])
			written = append(written, off)
		}
		w.ok(c.Fsync(w.ctx, who, im.ino, fh, false))
	}
	var races atomic.Int32
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if method == server.MethodExtents && races.Add(1) <= 4 {
			overwrite(true)
		}
		return nil
	}))
	for range 80 {
		overwrite(false)
		w.until(func() bool { return w.inside(im.ino) < 256<<10 }) // however slow the machine is, the leader keeps up
		w.caughtUp(c, im.ino)
	}
	races.Store(4)
	w.caughtUp(c, im.ino)
	mu.Lock()
	defer mu.Unlock()
	inline := cached(c, im.ino, (*journal.ExtentMap).InlineBytes)
	if n := m.extents.Load(); n == 0 || n > 3*int64(len(written)) || inline > 1<<20 {
		t.Errorf("after %d writes, %d extents were fetched and %d bytes are inline", len(written), n, inline)
	}
	w.same(c, im.ino, model)
	if f := w.loseAndOvertake(c, im, fh, model); w.rebuild(c, &f) != string(model) {
		t.Errorf("the content differs; known: %v", f.Known)
	}
}

// A file that is open only for reading is not loaded, even under a write lease.
func TestReaderKeepsNoExtents(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", 5000, 128, 0)
	c := w.client(1)
	c.Release(im.ino, w.open(c, im.ino), 0, false)
	in := c.inodes.get(im.ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.idle() && !in.hold.Pages.Mapped() })
	_, err := c.Open(w.ctx, who, im.ino, syscall.O_RDONLY, false)
	w.ok(err)
	w.wantExtents(c, im, 0, 1)
	if n, again, err := c.content.catchUp(w.ctx, in); n > 0 || again || err != nil || cached(c, im.ino, (*journal.ExtentMap).Complete) {
		t.Errorf("%d more extents were loaded: %v, %v", n, again, err)
	}
}

// Beyond the limit for a file or for the node, the writer gives up until its next lease. The changes are still saved, and nothing
// is claimed about the content under them.
func TestKeptExtentsAreBounded(t *testing.T) {
	t.Parallel()
	for _, ofNode := range []bool{false, true} {
		t.Run(fmt.Sprint("node's limit ", ofNode), func(t *testing.T) {
			w := newWorld(t)
			im := w.newImage("f", 10_000, 128, 0)
			c, m := w.meteredClient(1)
			var f lostfound.File
			c.cfg.SetAside = func(_ lostfound.Rest, files []lostfound.File) { f = files[0] }
			c.flusher.manual.Store(true)
			if c.content.trimAt = 64 << 10; !ofNode {
				c.content.keepUpTo = 256 << 10
			}
			fh, in := w.open(c, im.ino), c.inodes.get(im.ino)
			if w.wantExtents(c, im, 0, 1); ofNode {
				w.caughtUp(c, im.ino)
				c.sweeper.shedKept(c.inodes.all(), 256<<10)
			}
			w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return !in.keptInUse() })
			c.sweeper.shedExtents(c.inodes.all(), 0)
			w.wantExtents(c, im, 0, 1)
			m.take()
			w.write(c, im.ino, fh, 0, []byte("lost"))
			_, again, err := c.content.catchUp(w.ctx, in)
			if pages, _ := m.take(); pages > 0 || again || err != nil || cached(c, im.ino, (*journal.ExtentMap).Memory) > c.content.trimAt {
				t.Errorf("%d more pages were loaded: %v, %v", pages, again, err)
			}
			s, _ := c.sess.Current()
			c.sess.Lose(s.Epoch, "a test")
			w.until(c.sess.Ready)
			want := append([]byte("lost"), im.content()[4:]...)
			if f.Known || w.rebuild(c, &f) != string(want) {
				t.Errorf("the content of the unchanged file differs; known: %v", f.Known)
			}
			other := w.client(2)
			w.ok(other.Fallocate(w.ctx, who, im.ino, w.open(other, im.ino), 1000, meta.MaxInline, punchHole))
			if got := w.rebuild(c, &f); !strings.HasPrefix(got, "bare lost") {
				t.Errorf("after another node's change, the file begins with %q", got[:10])
			}
		})
	}
}

// A write is not left pending while its file's extents are partly loaded, because it would be saved without them.
func TestWriteIsCommittedWhileExtentsLoad(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	im := w.newImage("f", maxWhole+3000, 256, 0)
	c := w.client(1)
	c.flusher.manual.Store(true)
	var pages atomic.Int32
	slow := make(chan struct{})
	resume := sync.OnceFunc(func() { close(slow) })
	defer resume()
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if method == server.MethodExtents && pages.Add(1) > 1 {
			<-slow
		}
		return nil
	}))
	fh, in := w.open(c, im.ino), c.inodes.get(im.ino)
	w.wantExtents(c, im, 0, 1)
	pendingAfterWrite := func(how vfs.WriteInfo) bool {
		_, err := c.Write(w.ctx, who, im.ino, fh, 0, []byte("new"), how)
		w.ok(err)
		c.Replied(vfs.OpWrite, im.ino)
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.changes.Uncommitted()
	}
	if !pendingAfterWrite(vfs.WriteInfo{Unrecorded: true}) {
		t.Error("the write was committed before a laptop could record it")
	}
	if pendingAfterWrite(vfs.WriteInfo{}) {
		t.Error("the write is pending although extents are missing")
	}
	_, err := c.SetAttr(w.ctx, who, im.ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(len(im.content()) - 1)})
	if w.ok(err); !c.backlog.clean() {
		t.Error("the truncation is pending although extents are missing")
	}
	resume()
	if w.caughtUp(c, im.ino); !pendingAfterWrite(vfs.WriteInfo{}) {
		t.Error("the write was committed although all extents are loaded")
	}
}

// The writer of a new file gets a cursor while the file is small, and keeps the extents through a relocation while the
// file is closed. So it never loads them all.
func TestWriterOfLargeFileLoadsNoExtents(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c, m := w.meteredClient(1)
	ino, fh := w.file(c, "f")
	const piece, batch = 64, 1024
	r := rand.New(rand.NewPCG(ownSeed(t), 0))
	for i := range maxWhole + 4*batch {
		if w.write(c, ino, fh, uint64(2*piece*i), randomBytes(r, piece)); (i+1)%batch == 0 {
			w.ok(c.Fsync(w.ctx, who, ino, fh, false))
			w.caughtUp(c, ino)
		}
	}
	c.Release(ino, fh, 0, false)
	in := c.inodes.get(ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.idle() })
	c.content.outdateExtents(in)
	c.content.shedInline(in, 0)
	w.caughtUp(c, ino)
	if n, all := m.extents.Load(), cached(c, ino, (*journal.ExtentMap).Len); n > maxWhole || all <= maxWhole {
		t.Errorf("%d extents were fetched, and %d are cached", n, all)
	}
}
