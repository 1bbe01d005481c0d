package client

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// TestNamesGoWithChanges: what was done in a directory that one node works in, and what is
// pending of files, are one log record, and that goes when another node looks.
func TestNamesGoWithChanges(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	requests := w.hub.calls(server.MethodApply)
	w.file(a, "first")
	before, began := requests.Load(), time.Now()
	for i := range 50 {
		name := fmt.Sprint(i)
		e, o, err := a.Create(w.ctx, who, ids.RootInode, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		w.write(a, e.Attr.Ino, o.Handle, 0, []byte(name))
		if i%2 == 0 {
			w.ok(a.Rename(w.ctx, who, ids.RootInode, name, ids.RootInode, "moved "+name, 0))
		}
	}
	if n := requests.Load() - before; n > int64(time.Since(began)/flushNamesAfter) {
		t.Errorf("%d requests before anybody looks", n)
	}
	if got := w.names(b, ids.RootInode); len(got) != 51 || !a.backlog.clean() {
		t.Errorf("another node sees %d names; all is shipped: %v", len(got), a.backlog.clean())
	}
	if n := requests.Load() - before; n > int64(time.Since(began)/flushNamesAfter)+1 {
		t.Errorf("%d requests for all", n)
	}
	ino, _ := w.file(a, "last")
	e, err := b.Lookup(w.ctx, who, ids.RootInode, "last")
	w.ok(err)
	if e.Attr.Ino != ino {
		t.Error(e.Attr)
	}
}

// hasty does something while a change is on its way to the leader, where it does not
// arrive.
type hasty struct {
	port
	do    atomic.Pointer[func()]
	after atomic.Pointer[func()] // done when a change has been made, before it is answered
}

func (h *hasty) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if m == server.MethodApply {
		if do := h.do.Swap(nil); do != nil {
			(*do)()
			return nil, errs.Unavailable.Err()
		}
		if do := h.after.Swap(nil); do != nil {
			defer (*do)()
		}
	}
	return h.port.Call(ctx, to, m, req, data, resp)
}

func (w *world) hasty() (*Client, *hasty) {
	g := &hasty{port: port{w.hub, 5}}
	c := New(Config{Self: 5, Group: ids.RootGroup, Peers: g, Blocks: w.b, Members: func() []ids.Node { return w.lead }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler)})
	Serve(g, func(ids.Group) *Client { return c })
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	return c, g
}

// A name whose leases cannot be given up before the ship is over does not go with it,
// however often that has to be sent.
func TestShipDoesNotWaitForItself(t *testing.T) {
	w := newWorld(t)
	c, g := w.hasty()
	log, fh := w.file(c, "log")
	other, ofh := w.file(c, "other")
	w.ok(c.flusher.settle(w.ctx, who))
	s := c.sess.ID()
	w.write(c, other, ofh, 0, []byte("pending"))
	do := func() { w.write(c, log, fh, 0, []byte("written while it is renamed")) }
	g.do.Store(&do)
	w.ok(c.Rename(w.ctx, who, ids.RootInode, "log", ids.RootInode, "log.1", 0))
	w.ok(c.Fsync(w.ctx, who, log, fh, false))
	if c.sess.ID() != s || g.do.Load() != nil {
		t.Error("the session was lost, or nothing went along")
	}
}

// A file that is closed while its removal is on the way does not stay.
func TestClosedWhileRemoved(t *testing.T) {
	w := newWorld(t)
	c, g := w.hasty()
	ino, fh := w.file(c, "f")
	w.ok(c.flusher.settle(w.ctx, who))
	do := func() { c.Release(ino, fh, 0, false) }
	g.do.Store(&do)
	w.ok(c.Unlink(w.ctx, who, ids.RootInode, "f"))
	w.until(func() bool {
		_, err := w.st.GetAttr(ino)
		return errs.Has(err, errs.NotFound)
	})
}

// line is a store at the end of a slow line.
type line struct {
	*blocks
	rate int // bytes a second
	mu   sync.Mutex
}

func (l *line) Put(ctx context.Context, d []byte) (ids.BlockName, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	time.Sleep(time.Duration(len(d)) * time.Second / time.Duration(l.rate)) // what it takes there
	return l.blocks.Put(ctx, d)
}

// Who writes over a slow line has no more pending than it takes in time, so that others
// need not wait long for what he writes.
func TestPendingSuitsTheLine(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	c.cfg.Blocks = &line{blocks: w.b, rate: 4 << 20}
	ino, fh := w.file(c, "f")
	piece := make([]byte, 256<<10)
	var most int64
	for off := range 40 {
		w.write(c, ino, fh, uint64(off*len(piece)), piece)
		most = max(most, c.backlog.bytes.Load())
	}
	if fit := int64(flushWithin.Seconds()*(4<<20)) + int64(len(piece)); most > fit {
		t.Errorf("%d bytes were pending, of which the line takes %d in time", most, fit)
	}
	w.ok(c.flusher.flush(w.ctx, who))
	const tooHigh = 7 << 20
	c.backlog.limit.Store(tooHigh)
	w.write(c, ino, fh, 0, make([]byte, tooHigh))
	w.ok(c.flusher.flush(w.ctx, who))
	if got := c.backlog.limit.Load(); got >= tooHigh {
		t.Errorf("after a slow flush, %d bytes may be pending", got)
	}
	c.backlog.pace(tooHigh, 100*time.Millisecond) // a real flush would measure the machine's load
	if got := c.backlog.limit.Load(); got != maxDirty {
		t.Errorf("with a quick line %d bytes may be pending", got)
	}
}

// A batch that has shared the link with the next one's blocks must not make the link seem slower than it is.
func TestPaceCountsOverlappingBatches(t *testing.T) {
	bl := newWorld(t).manualClient(1).backlog
	b := batch{began: progressMark{at: time.Now().Add(-time.Hour)}}
	bl.stored.Store(3600 * 10 << 20)
	if bl.paceAfter(&b); bl.limit.Load() < 14<<20 || bl.limit.Load() > 15<<20 {
		t.Errorf("at 10 MiB/s, %d bytes may be pending", bl.limit.Load())
	}
}

// Where nothing is left but the reserve, no file is made: its name would take from that.
func TestFullDiskTakesNoNames(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	c.cfg.Space = func() uint64 { return Reserve }
	if _, _, err := c.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR); !errs.Has(err, errs.NoSpace) {
		t.Errorf("a file is made on a full disk: %v", err)
	}
}

// A write that is to be durable is when it returns, if the kernel asks for nothing more.
func TestSynchronousWritesAreShipped(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	for _, x := range []struct {
		flags uint32
		sync  bool
		want  uint64
	}{{syscall.O_WRONLY, true, 1}, {syscall.O_RDWR | syscall.O_APPEND, true, 1}, {syscall.O_WRONLY, false, 0}, {syscall.O_RDWR, true, 0}} {
		e, o, err := c.Create(w.ctx, who, ids.RootInode, fmt.Sprint(x), 0o644, x.flags)
		w.ok(err)
		w.ok(c.flusher.settle(w.ctx, who))
		_, err = c.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte("x"), vfs.WriteInfo{Sync: x.sync})
		w.ok(err)
		c.Replied(vfs.OpWrite, e.Attr.Ino)
		if a, err := w.st.GetAttr(e.Attr.Ino); err != nil || a.Size != x.want {
			t.Errorf("%+v: %d bytes are durable: %v", x, a.Size, err)
		}
	}
}

// A session that is lost does not wait for those who wait for their write to be durable.
func TestLossEndsSynchronousWrites(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	e, o, err := c.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
	w.ok(err)
	c.backlog.turn <- struct{}{} // as an earlier flush would
	over := make(chan error, 1)
	go func() {
		_, err := c.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte("x"), vfs.WriteInfo{Sync: true})
		c.Replied(vfs.OpWrite, e.Attr.Ino)
		over <- err
	}()
	w.until(func() bool { return c.backlog.bytes.Load() > 0 })
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	<-c.backlog.turn
	select {
	case err := <-over:
		if !errs.Has(err, errs.IO) {
			t.Error(err)
		}
	case <-time.After(opctx.Limit / 2):
		t.Error("it waits for the next session, which waits for it")
	}
	w.until(c.sess.Ready)
}

// few is a store of which too few nodes answer.
type few struct {
	*blocks
	refuse atomic.Int64 // so many times
}

func (f *few) Put(ctx context.Context, d []byte) (ids.BlockName, error) {
	if f.refuse.Add(-1) >= 0 {
		return ids.BlockName{}, errs.NoQuorum.Err()
	}
	return f.blocks.Put(ctx, d)
}

// A storing node that is away for a moment costs time, and no program an error. It is
// waited for no longer than the session lasts.
func TestShipWaitsForStoringNodes(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	store := &few{blocks: w.b}
	c.cfg.Blocks = store
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, make([]byte, journal.MaxSynced+1))
	store.refuse.Store(3)
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	if n := store.refuse.Load(); n != -1 {
		t.Errorf("%d times are left to refuse it", n)
	}

	const many = 1 << 40
	w.write(c, ino, fh, 0, make([]byte, journal.MaxSynced+2))
	store.refuse.Store(many)
	over := make(chan error, 1)
	go func() { over <- c.Fsync(w.ctx, who, ino, fh, false) }()
	w.until(func() bool { return store.refuse.Load() < many })
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	select {
	case err := <-over:
		if !errs.Has(err, errs.IO) {
			t.Error(err)
		}
	case <-time.After(opctx.Limit / 2):
		t.Error("it goes on without a session")
	}
}

// flushingNames returns the number of name changes that are being committed.
func (c *Client) flushingNames() int {
	c.backlog.mu.Lock()
	defer c.backlog.mu.Unlock()
	return len(c.backlog.journal.Flushing())
}

// The timer of a batch that was flushed early must not cut the next batch short.
func TestNamesWaitForTheirOwnTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := &Config{authors: authors.NewRegistry(nil, slotAuthors), totals: &cacheTotals{}}
		bl := newBacklog(cfg, nil, newInodeTable(cfg))
		op := &meta.Op{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: "f"}
		bl.addName(who, nil, op, nil, nil)
		bl.hurry()
		time.Sleep(flushNamesAfter / 4) // advances the fake clock
		bl.takeBatch()
		second := time.Now()
		bl.addName(who, nil, op, nil, nil)
		if <-bl.urgent; time.Since(second) != flushNamesAfter {
			t.Errorf("a flush was requested after %v", time.Since(second))
		}
	})
}
