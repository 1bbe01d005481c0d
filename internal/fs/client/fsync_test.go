package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func noise(seed byte, n int) []byte {
	b := make([]byte, n)
	rand.NewChaCha8([32]byte{seed}).Read(b)
	return b
}

// testFile is an open file.
type testFile struct {
	w   *world
	in  vfs.Tree
	ino ids.Inode
	fh  uint64
}

// durableFile creates a file and flushes it.
func (w *world) durableFile(in vfs.Tree, dir ids.Inode, name string) testFile {
	w.t.Helper()
	e, o, err := in.Create(w.ctx, who, dir, name, 0o644, syscall.O_RDWR)
	w.ok(err)
	w.ok(in.FsyncDir(w.ctx, who, dir, 0, false))
	return testFile{w, in, e.Attr.Ino, o.Handle}
}

func (f testFile) write(off int, data []byte) error {
	_, err := f.in.Write(f.w.ctx, who, f.ino, f.fh, uint64(off), data, vfs.WriteInfo{})
	if err == nil {
		f.in.Replied(vfs.OpWrite, f.ino)
	}
	return err
}

func (f testFile) sync() error { return f.in.Fsync(f.w.ctx, who, f.ino, f.fh, false) }

func (f testFile) committedSize(st server.State) int {
	f.w.t.Helper()
	a, err := st.GetAttr(f.ino)
	f.w.ok(err)
	return int(a.Size)
}

// waitingSyncs returns the size of the group that the next cut serves.
func (c *Client) waitingSyncs() int {
	q := &c.flusher.syncs
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.next == nil {
		return 0
	}
	return q.next.size
}

// queueSyncs makes n files wait in one group, behind a flush that lasts until release is called.
func (w *world) queueSyncs(c *Client, n int) (files []testFile, results chan error, release func()) {
	for i := range n {
		files = append(files, w.durableFile(c, ids.RootInode, fmt.Sprint(i)))
	}
	c.backlog.turn <- struct{}{}
	results = make(chan error, n)
	for _, f := range files {
		w.ok(f.write(0, []byte("x")))
		go func() { results <- f.sync() }()
	}
	w.until(func() bool { return c.waitingSyncs() == n })
	return files, results, func() { <-c.backlog.turn }
}

// The members of a group return with its commit, although later changes are pending and their flush is next in line.
func TestSyncsShareACommit(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(2)
	late := w.durableFile(c, ids.RootInode, "late")
	files, results, release := w.queueSyncs(c, 8)
	w.hold()
	release()
	w.until(func() bool { return w.rep.held.Load() == 1 })
	w.ok(late.write(0, []byte("x")))
	lateResult := make(chan error, 1)
	go func() { lateResult <- late.sync() }()
	w.until(func() bool { return c.waitingSyncs() == 1 })
	if len(results) > 0 {
		t.Fatal("an fsync has returned before its commit")
	}
	committing, second := *w.rep.hold.Load(), w.hold()
	close(committing)
	for range files {
		w.ok(<-results)
	}
	for _, f := range files {
		if f.committedSize(w.st) != 1 {
			t.Error("a synced write is not committed")
		}
	}
	w.until(func() bool { return w.rep.held.Load() == 2 })
	if len(lateResult) > 0 {
		t.Fatal("an fsync has returned with a batch that was cut before its call")
	}
	second()
	w.ok(<-lateResult)
}

func TestCommitsForEachSync(t *testing.T) {
	const writers, rounds = 32, 30
	w := newWorld(t)
	c := w.manualClient(2)
	files, results, release := w.queueSyncs(c, writers)
	before := w.hub.calls(server.MethodApply).Load()
	var wg sync.WaitGroup
	for _, f := range files {
		wg.Go(func() {
			err := <-results
			for i := 0; i < rounds && err == nil; i++ {
				if err = f.write(i*4096, make([]byte, 4096)); err == nil {
					err = f.sync()
				}
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	release()
	wg.Wait()
	commits := w.hub.calls(server.MethodApply).Load() - before
	if t.Logf("%d commits for %d fsyncs", commits, writers*rounds); 10*commits > writers*rounds {
		t.Error("too many")
	}
	for range 2 {
		w.ok(files[0].sync())
	}
	if c.flusher.syncs.expected != 0 {
		t.Error("a single writer waits for others")
	}
}

// failingBlocks refuses a number of puts for good.
type failingBlocks struct {
	Blocks
	left atomic.Int64
}

func (b *failingBlocks) Put(ctx context.Context, data []byte) (ids.BlockName, error) {
	if b.left.Add(-1) >= 0 {
		return ids.BlockName{}, errs.NoSpace.Err()
	}
	return b.Blocks.Put(ctx, data)
}

func TestFailuresReachEverySync(t *testing.T) {
	const n = 5
	for name, x := range map[string]struct {
		fault  func(*world, *Client, testFile)
		class  errs.Class
		failed int
	}{
		"lost session": {func(_ *world, c *Client, _ testFile) { c.sess.Lose(c.sess.Epoch(), "a test") }, errs.IO, n},
		"full store":   {func(w *world, c *Client, f testFile) { w.refusePuts(c, f, 1000) }, errs.NoSpace, n},
		"full once":    {func(w *world, c *Client, f testFile) { w.refusePuts(c, f, 1) }, errs.NoSpace, 1},
		"refused operation": {func(_ *world, c *Client, f testFile) {
			in := c.inodes.get(f.ino)
			in.mu.Lock()
			defer in.mu.Unlock()
			in.attr.Size = meta.MaxFile + 1
		}, errs.IO, n},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			c := w.manualClient(2)
			files, results, release := w.queueSyncs(c, n)
			x.fault(w, c, files[0])
			release()
			failed := 0
			for range files {
				if err := <-results; errs.Has(err, x.class) {
					failed++
				} else {
					w.ok(err)
				}
			}
			if failed != x.failed {
				t.Errorf("%d fsyncs have failed, want %d", failed, x.failed)
			}
			if failed < n && files[1].committedSize(w.st) != 1 {
				t.Error("an fsync has succeeded without a commit")
			}
		})
	}
}

// refusePuts makes the next flush need a block, and the store refuse so many.
func (w *world) refusePuts(c *Client, f testFile, n int64) {
	b := &failingBlocks{Blocks: w.b}
	b.left.Store(n)
	c.cfg.Blocks = b
	w.ok(f.write(ids.MaxBlock, make([]byte, journal.MaxSynced+1)))
}

// manualTree returns a Tree without background flushes in the root volume and the given ones.
func (w *woods) manualTree(vs ...ids.Volume) *Tree {
	tr := w.tree(2)
	for _, v := range append(vs, 0) {
		c, err := tr.clientOf(w.ctx, v)
		w.ok(err)
		c.flusher.manual.Store(true)
	}
	return tr
}

func TestFsyncOfADurableFile(t *testing.T) {
	const v = ids.Volume(3)
	w := newWoods(t, v)
	tr := w.manualTree(v)
	dir, err := tr.Mkdir(w.ctx, who, ids.RootInode, "dir", 0o755)
	w.ok(err)
	f, log, far := w.durableFile(tr, dir.Attr.Ino, "f"), w.durableFile(tr, ids.RootInode, "log"), w.durableFile(tr, v.Root(), "far")
	after := func(change func() error) func() error {
		return func() error { w.ok(change()); return f.sync() }
	}
	for i, x := range []struct {
		name    string
		sync    func() error
		flushes bool
	}{
		{"unchanged", f.sync, false},
		{"another file was created", after(func() error {
			_, err := tr.Mknod(w.ctx, who, ids.RootInode, "new", syscall.S_IFREG|0o644, 0)
			return err
		}), false},
		{"written", after(func() error { return f.write(0, []byte("x")) }), true},
		{"mode changed", after(func() error {
			_, err := tr.SetAttr(w.ctx, who, f.ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
			return err
		}), true},
		{"renamed", after(func() error { return tr.Rename(w.ctx, who, dir.Attr.Ino, "f", dir.Attr.Ino, "g", 0) }), true},
		{"its directory was renamed", after(func() error { return tr.Rename(w.ctx, who, ids.RootInode, "dir", ids.RootInode, "d", 0) }), true},
		{"two volumes have changes", after(func() error { return far.write(0, []byte("x")) }), true},
		{"a directory", func() error { return tr.FsyncDir(w.ctx, who, dir.Attr.Ino, 0, false) }, true},
		{"a directory, as a file", func() error { return tr.Fsync(w.ctx, who, dir.Attr.Ino, 0, false) }, true},
		{"for an offline volume", func() error { return tr.FsyncAll(w.ctx, who, f.ino, f.fh) }, true},
		{"by a gateway", func() error { return tr.Fsync(w.ctx, inProcess, f.ino, 0, false) }, true},
	} {
		w.ok(tr.Settle(w.ctx))
		w.ok(log.write(i, []byte("x")))
		w.ok(x.sync())
		if flushed := log.committedSize(w.st) > i; flushed != x.flushes || flushed && len(tr.unsettled(nil)) > 0 {
			t.Errorf("%s: flushed %v, want %v; %d volumes have changes", x.name, flushed, x.flushes, len(tr.unsettled(nil)))
		}
	}

	w.ok(f.write(0, []byte("lost")))
	tr.root.sess.Lose(tr.root.sess.Epoch(), "a test")
	w.until(tr.Ready)
	w.refused(tr.Fsync(w.ctx, who, f.ino, 0, false), errs.IO)
	w.refused(f.sync(), errs.IO)
}

func TestFsyncWaitsForItsFileInFlight(t *testing.T) {
	w := newWoods(t)
	tr := w.manualTree()
	f := w.durableFile(tr, ids.RootInode, "f")
	w.ok(f.write(0, []byte("x")))
	free := w.hold()
	go tr.Settle(w.ctx)
	w.until(func() bool { return w.rep.held.Load() == 1 })
	result := make(chan error, 1)
	go func() { result <- f.sync() }()
	w.until(func() bool { return tr.root.waitingSyncs() == 1 || len(result) > 0 })
	if len(result) > 0 {
		t.Error("the fsync has returned before the commit")
	}
	free()
	w.ok(<-result)
}

// An fsync that does not flush still keeps a later change in one volume from surviving without an earlier one in another.
func TestFsyncOfADurableFileOrdersVolumes(t *testing.T) {
	const v = ids.Volume(3)
	w := newWoods(t, v)
	tr := w.manualTree(v)
	f, earlier, later := w.durableFile(tr, v.Root(), "f"), w.durableFile(tr, ids.RootInode, "earlier"), w.durableFile(tr, v.Root(), "later")
	for i, commit := range []func() error{
		func() error { w.ok(later.write(0, []byte("x"))); return tr.SettleVolume(w.ctx, v) },
		func() error { return tr.Rename(w.ctx, who, v.Root(), "f", v.Root(), "later", meta.RenameExchange) }, // by the leader
	} {
		w.ok(earlier.write(i, []byte("x")))
		if w.ok(f.sync()); earlier.committedSize(w.st) != i {
			t.Fatal("the fsync has flushed")
		}
		if w.ok(commit()); earlier.committedSize(w.st) != i+1 {
			t.Errorf("change %d has overtaken an earlier one in another volume", i)
		}
	}
}

// That order outlives the daemon, and also a successor that is killed before it has flushed.
func TestOrderOfVolumesSurvivesAKill(t *testing.T) {
	const v = ids.Volume(3)
	for _, x := range []struct {
		first, second ids.Volume
		renames       bool // the successor replays that unasked
		kills         int
	}{{0, v, false, 1}, {v, 0, false, 2}, {0, v, true, 2}, {v, 0, true, 1}} {
		t.Run(fmt.Sprint(x), func(t *testing.T) {
			w := newWoods(t, v)
			l := w.first(2)
			stopFlushers := func() {
				for _, v := range []ids.Volume{0, v} {
					c, err := l.clientOf(w.ctx, v)
					w.ok(err)
					c.flusher.manual.Store(true)
				}
			}
			stopFlushers()
			dir := x.second.Root()
			earlier, later := w.durableFile(l.Tree, x.first.Root(), "earlier"), w.durableFile(l.Tree, dir, "later")
			w.ok(later.write(0, []byte("x"))) // an older barrier stands the other way round
			w.ok(earlier.sync())
			w.ok(l.Settle(w.ctx))

			w.ok(earlier.write(0, []byte("x")))
			w.ok(later.sync())
			if w.ok(later.write(1, []byte("x"))); x.renames {
				w.ok(l.Rename(w.ctx, who, dir, "later", dir, "renamed", 0))
			}
			if earlier.committedSize(w.stateOf(x.first)) != 0 {
				t.Fatal("the earlier change is not pending")
			}
			for range x.kills {
				l = w.born(2, w.kill(l))
			}
			stopFlushers()
			l.SetKernel(kern{func(ids.Inode) {}})
			go l.Run(w.ctx)
			if !x.renames {
				w.ok(l.SettleVolume(w.ctx, x.second))
			}
			w.until(func() bool { return later.committedSize(w.stateOf(x.second)) == 2 })
			if earlier.committedSize(w.stateOf(x.first)) != 1 {
				t.Error("a change has overtaken an earlier one in another volume")
			}
		})
	}
}

func (b *blocks) count() (n int) {
	b.m.Range(func(any, any) bool { n++; return true })
	return n
}

func TestSyncedWriteTakesOneRound(t *testing.T) {
	for _, x := range []struct {
		size           int
		synced, inline bool
	}{{40 << 10, true, true}, {journal.MaxSynced, true, true}, {journal.MaxSynced + 1, true, false}, {40 << 10, false, false}} {
		w := newWorld(t)
		c := w.manualClient(1)
		f, data := w.durableFile(c, ids.RootInode, "f"), noise(1, x.size)
		calls := w.hub.all()
		if w.ok(f.write(100, data)); x.synced {
			w.ok(f.sync())
		} else {
			w.ok(c.flusher.flush(w.ctx, who))
		}
		if calls = w.hub.all() - calls; calls != 1 || (w.b.count() == 0) != x.inline {
			t.Errorf("%+v: %d calls and %d blocks", x, calls, w.b.count())
		}
		w.same(w.client(2), f.ino, append(make([]byte, 100), data...))
	}
}

// The daemon is killed at each step of a synced write in one round. The volume has all of it or nothing, and the next
// daemon completes it.
func TestKillDuringASyncedWrite(t *testing.T) {
	for _, step := range []string{"pending", "sent", "proposed", "committed", "answered"} {
		for _, named := range []bool{false, true} { // such a batch is sent again under its sequence number
			t.Run(fmt.Sprint(step, named), func(t *testing.T) {
				w := newWoods(t)
				a := w.first(2)
				a.root.flusher.manual.Store(true)
				f, data := w.durableFile(a.Tree, ids.RootInode, "f"), noise(2, 200<<10)
				if w.ok(f.write(0, data)); named {
					w.ok(a.Rename(w.ctx, who, ids.RootInode, "f", ids.RootInode, "g", 0))
				}
				free, want := func() {}, 0
				switch step {
				case "sent":
					a.port.refuse.Store(true)
					go f.sync()
					w.until(func() bool { return a.root.flusher.flushed.Load() > 0 })
				case "proposed":
					free = w.hold()
					go f.sync()
					w.until(func() bool { return w.rep.held.Load() > 0 })
				case "committed":
					a.port.last.Store(true)
					go f.sync()
					w.until(a.port.dead.Load)
					want = len(data)
				case "answered":
					w.ok(f.sync())
					want = len(data)
				}
				left := w.kill(a)
				if size, inline := f.committedSize(w.st), w.inside(f.ino); size != want || inline != want {
					t.Errorf("%d bytes are committed, %d of them inline; want %d", size, inline, want)
				}
				free()
				f.in = w.begin(2, left).Tree
				w.ok(f.sync())
				if f.committedSize(w.st) != len(data) {
					t.Error("the write is not committed")
				}
				w.same(f.in, f.ino, data)
				w.same(w.tree(3), f.ino, data)
			})
		}
	}
}

// gatedBlocks lets puts through one by one, and reuses their memory.
type gatedBlocks struct {
	Blocks
	gate          chan struct{}
	waiting, puts atomic.Int64
}

func (b *gatedBlocks) PutBuffer(ctx context.Context, buf *buffer.Buffer) (ids.BlockName, error) {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	select {
	case <-b.gate:
	case <-ctx.Done():
		return ids.BlockName{}, ctx.Err()
	}
	b.puts.Add(1)
	return b.Put(ctx, buf.Data)
}

// stream writes data in pieces, and counts their bytes.
func (f testFile) stream(data []byte, written *atomic.Int64) error {
	const piece = 256 << 10
	for off := 0; off < len(data); off += piece {
		if err := f.write(off, data[off:][:piece]); err != nil {
			return err
		}
		written.Add(piece)
	}
	return nil
}

// Without syncs, a writer keeps the store busy while it writes and while an earlier batch commits, but does not outrun it.
func TestBlocksAreStoredAhead(t *testing.T) {
	w := newWorld(t)
	c := w.client(2)
	ino, fh := w.file(c, "f")
	f, data := testFile{w, c, ino, fh}, noise(3, 24<<20)
	b := &gatedBlocks{Blocks: w.b, gate: make(chan struct{})}
	c.backlog.turn <- struct{}{} // as the commit of an earlier batch would
	c.cfg.Blocks = b
	c.backlog.limit.Store(maxDirty)
	var written atomic.Int64
	result := make(chan error, 1)
	go func() { result <- f.stream(data, &written) }()
	w.until(func() bool { return b.waiting.Load() == nodeBlocksAtOnce && c.flusher.queuedAhead.Load() > 0 })
	brief, cancel := context.WithCancel(w.ctx)
	cancel()
	if n := written.Load(); n > 16<<20 || c.writer.awaitStoring(brief, 0, ids.MaxBlock) == nil {
		t.Errorf("the writer goes on after %d bytes, although none is stored", n)
	}
	close(b.gate)
	w.ok(<-result)
	w.until(func() bool { return b.puts.Load() == 22 && w.b.count() == 22 })

	copy(data[5<<20+7:], "changed after it was stored")
	w.ok(f.write(5<<20+7, data[5<<20+7:][:30]))
	<-c.backlog.turn
	w.ok(f.sync())
	if n := b.puts.Load(); n != 25 {
		t.Errorf("%d puts for 24 blocks, of which one has changed", n)
	}
	w.same(w.client(3), ino, data)
}

// The volume is collected between the storing of a block and its flush, or the storing has failed.
func TestBlocksStoredAheadAreStoredAgain(t *testing.T) {
	for _, collected := range []bool{false, true} {
		w := newWorld(t)
		c := w.client(2)
		ino, fh := w.file(c, "f")
		data, b := noise(4, 4<<20), &failingBlocks{Blocks: w.b}
		c.backlog.turn <- struct{}{}
		c.cfg.Blocks = b
		c.backlog.limit.Store(maxDirty)
		if !collected {
			b.left.Store(2)
		}
		w.write(c, ino, fh, 0, data)
		if w.until(func() bool { return collected && w.b.count() == 2 || !collected && b.left.Load() == 0 }); collected {
			w.collect()
			w.collect()
			w.b.m.Clear()
			s, _ := c.sess.Current()
			w.ok(c.sess.Renew(w.ctx, s)) // the flush knows of the collections, but the blocks are older
		}
		<-c.backlog.turn
		w.ok(c.Fsync(w.ctx, who, ino, fh, false))
		w.whole()
		w.same(w.client(3), ino, data)
	}
}

// above returns how many of a histogram's values exceed one of its bounds, and how many there are.
func (w *world) above(h prometheus.Histogram, bound float64) (n, all uint64) {
	r := prometheus.NewRegistry()
	r.MustRegister(h)
	families, err := r.Gather()
	w.ok(err)
	values := families[0].GetMetric()[0].GetHistogram()
	n = values.GetSampleCount()
	for _, b := range values.GetBucket() {
		if b.GetUpperBound() == bound {
			n -= b.GetCumulativeCount()
		}
	}
	return n, values.GetSampleCount()
}

func TestFsyncBesideALargeWriter(t *testing.T) {
	for _, v := range []ids.Volume{0, 3} {
		w := newWoods(t, 3)
		tr := w.tree(2)
		small, large := w.durableFile(tr, ids.RootInode, "small"), w.durableFile(tr, v.Root(), "large")
		c, data := tr.at(large.ino), noise(5, 24<<20)
		c.backlog.turn <- struct{}{}
		c.backlog.limit.Store(maxDirty)
		syncers := &tr.cfg.totals.syncers
		syncers.note(small.ino)
		var written atomic.Int64
		result := make(chan error, 1)
		go func() { result <- large.stream(data, &written) }()
		w.until(func() bool {
			syncers.note(small.ino)
			return len(c.backlog.urgent) > 0 && written.Load() >= syncedBatch
		})
		<-c.backlog.turn
		for i := 0; len(result) == 0; i++ {
			w.ok(small.write(i, []byte("x")))
			before := int(written.Load())
			if unsynced := before - large.committedSize(w.stateOf(v)); unsynced > 2*syncedBatch {
				t.Fatalf("volume %d: an fsync meets %d bytes of the large writer", v, unsynced)
			}
			if w.ok(small.sync()); v == 0 && large.committedSize(w.st) < before {
				t.Fatal("a write has overtaken earlier ones")
			}
		}
		w.ok(<-result)
		over, all := w.above(tr.count.othersBytes, 2*syncedBatch)
		if some, _ := w.above(tr.count.othersBytes, 0); over > 0 || some == 0 {
			t.Errorf("volume %d: of %d fsyncs, %d have waited for others' data, and %d for too much", v, all, some, over)
		}
		w.same(tr, large.ino, data)
	}
}

// A program that stores one large file after another, and syncs each with its directory, must not slow itself.
func TestWhichSyncsLimitWriters(t *testing.T) {
	for name, x := range map[string]struct {
		size          int
		file, dir     bool // what is synced
		limitsWriters bool
	}{
		"a small file":                     {1, true, false, true},
		"a large file":                     {2*syncedBatch + 1, true, false, false},
		"a large file, then its directory": {2*syncedBatch + 1, true, true, false},
		"a directory beside a writer":      {ids.MaxBlock, false, true, true},
	} {
		w := newWorld(t)
		c := w.manualClient(2)
		f := w.durableFile(c, ids.RootInode, "f")
		if w.ok(f.write(0, noise(6, x.size))); x.file {
			w.ok(f.sync())
		}
		if x.dir {
			w.ok(c.FsyncDir(w.ctx, who, ids.RootInode, 0, false))
		}
		if limits := c.cfg.totals.syncers.last[0].ino != 0; limits != x.limitsWriters {
			t.Errorf("the sync of %s: limits writers %v, want %v", name, limits, x.limitsWriters)
		}
	}
}

// The memory of a lost session's changes is reused, so what a late flush has copied from it must not leave the node.
func TestLostSessionStoresNothing(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(2)
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	_, err := c.flusher.store(w.ctx, s, w.b.Put, []byte("x"))
	if !errs.Has(err, errs.IO) || w.b.count() > 0 {
		t.Errorf("%d blocks were stored: %v", w.b.count(), err)
	}
}

func (w *woods) stateOf(v ids.Volume) server.State {
	if v == 0 {
		return w.st
	}
	return w.states[v]
}
