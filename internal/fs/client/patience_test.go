package client

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (w *world) patientClient(n ids.Node, b Blocks) *Client {
	p := port{w.hub, n}
	c := New(Config{Self: n, Group: ids.RootGroup, Peers: p, Blocks: b, Members: func() []ids.Node { return w.lead },
		Space: func() uint64 { return 1 << 40 }, Patience: func() time.Duration { return time.Hour }, Log: slog.New(slog.DiscardHandler)})
	Serve(p, func(ids.Group) *Client { return c })
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	return c
}

// unreachableBlocks fails the first reads.
type unreachableBlocks struct {
	Blocks
	reads atomic.Int32
}

func (b *unreachableBlocks) Get(ctx context.Context, name ids.BlockName) ([]byte, error) {
	if b.reads.Add(1) <= 3 {
		return nil, errs.Unavailable.Err()
	}
	return b.Blocks.Get(ctx, name)
}

func TestReadWaitsForItsBlock(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	writer, content := w.client(1), []byte(strings.Repeat("x", 600<<10))
	ino, fh := w.file(writer, "f")
	w.write(writer, ino, fh, 0, content)
	w.ok(writer.Fsync(w.ctx, who, ino, fh, false))
	w.same(w.patientClient(2, &unreachableBlocks{Blocks: w.b}), ino, content)
}

// partitionedBlocks cuts node 2 off at its first read, and never returns a block.
type partitionedBlocks struct {
	Blocks
	hub    *hub
	failed atomic.Bool
}

func (b *partitionedBlocks) Get(context.Context, ids.BlockName) ([]byte, error) {
	if !b.failed.Swap(true) {
		b.hub.away.Store(1 << 2)
	}
	return nil, errs.Unavailable.Err()
}

// A read that outlasts its lease must not combine the file's old size with its new content.
func TestWaitingReadSeesOneVersion(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.tune = func(c *server.Config) { c.Patience = func() time.Duration { return time.Hour } }
	w.newLeader()
	writer, reader := w.client(1), w.patientClient(2, &partitionedBlocks{Blocks: w.b, hub: w.hub})
	ino, fh := w.file(writer, "f")
	w.write(writer, ino, fh, 0, []byte(strings.Repeat("x", 600<<10)))
	w.ok(writer.Fsync(w.ctx, who, ino, fh, false))
	buf, done := make([]byte, 8), make(chan error, 1)
	go func() {
		n, err := reader.Read(w.ctx, who, ino, 0, 0, buf)
		reader.Replied(vfs.OpRead, ino)
		buf = buf[:n]
		done <- err
	}()
	w.isAway(2, true)
	_, err := writer.Open(w.ctx, who, ino, syscall.O_WRONLY|syscall.O_TRUNC, false)
	w.ok(err)
	w.write(writer, ino, fh, 0, []byte("new"))
	w.ok(writer.Fsync(w.ctx, who, ino, fh, false))
	w.hub.away.Store(0)
	if err := <-done; err != nil || string(buf) != "new" {
		t.Fatalf("read %q, %v", buf, err)
	}
	w.write(writer, ino, fh, 0, []byte("end")) // a leaked admission would block the recall
	w.same(reader, ino, []byte("end"))
}

// The recovery from a lost session waits for locked pages and for killed jobs, so neither may wait for the next session.
func TestWriteAndCloseEndWithTheirSession(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.patientClient(2, w.b)
	ino, fh := w.file(c, "f")
	w.ok(c.SetLock(w.ctx, who, ino, fh, meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 1, Type: syscall.F_WRLCK}, false))
	w.hub.cut.Store(1)
	w.until(func() bool { return !c.sess.Ready() })
	c.backlog.limit.Store(-1)
	var ended atomic.Int32
	write := &awaitedContext{Context: vfs.Abortable(w.ctx)}
	go func() {
		_, _ = c.Write(write, inProcess, ino, fh, 0, []byte("x"), vfs.WriteInfo{})
		ended.Add(1)
	}()
	go func() { _ = c.Flush(w.ctx, who, ino, fh, 7); ended.Add(1) }()
	w.until(write.awaited.Load)
	c.sess.Lose(c.sess.Epoch(), "test")
	w.until(func() bool { return ended.Load() == 2 })
}

// awaitedContext notes that its operation has begun to wait.
type awaitedContext struct {
	context.Context
	awaited atomic.Bool
}

func (c *awaitedContext) Done() <-chan struct{} { c.awaited.Store(true); return c.Context.Done() }

func TestWaitingSeekSeesOneVersion(t *testing.T) {
	t.Parallel()
	const seekHole, size = 4, 200 << 10
	w := newWorld(t)
	writer, reader := w.client(1), w.patientClient(2, w.b)
	ino, fh := w.file(writer, "f")
	w.write(writer, ino, fh, 0, []byte("old"))
	w.same(reader, ino, []byte("old"))
	in := reader.inodes.get(ino)
	in.mu.Lock()
	in.dropContent()
	in.mu.Unlock()
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if method != server.MethodExtents {
			return nil
		}
		w.hub.late.Store(nil)
		w.hub.away.Store(1 << 2)
		w.write(writer, ino, fh, 0, []byte(strings.Repeat("x", size)))
		w.ok(writer.Fsync(w.ctx, who, ino, fh, false))
		w.hub.away.Store(0)
		return errs.Unavailable.Err()
	}))
	if at, err := reader.Seek(w.ctx, who, ino, 0, 0, seekHole); at != size || err != nil {
		t.Fatalf("a hole at %d: %v", at, err)
	}
}

// rangeKernel records the invalidated ranges.
type rangeKernel struct {
	kern
	dropped sync.Map
}

func (k *rangeKernel) InvalidateInode(_ ids.Inode, off, n int64) (bool, error) {
	k.dropped.Store(byteRange{off, n}, nil)
	return true, nil
}

func TestWaitingReadLeavesNoStalePages(t *testing.T) {
	t.Parallel()
	const at = 64 << 10
	w, k := newWorld(t), &rangeKernel{}
	writer, reader := w.client(1), w.patientClient(2, &partitionedBlocks{Blocks: w.b, hub: w.hub})
	reader.SetKernel(k)
	ino, fh := w.file(writer, "f")
	w.write(writer, ino, fh, 0, []byte(strings.Repeat("x", 600<<10)))
	w.ok(writer.Fsync(w.ctx, who, ino, fh, false))
	_, err := reader.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	read := inBackground(func() error {
		defer reader.Replied(vfs.OpRead, ino)
		_, err := reader.Read(w.ctx, who, ino, 0, at, make([]byte, at))
		return err
	})
	for _, r := range []byteRange{{0, at}, {2 * at, 0}} {
		w.until(func() bool { _, ok := k.dropped.Load(r); return ok })
	}
	if len(read) > 0 {
		t.Errorf("the read has stopped waiting: %v", <-read)
	}
}
