package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (w *world) newBatch(c *Client, inodes int) (*Batch, ids.Inode) {
	w.t.Helper()
	b, err := c.newBatch(w.ctx)
	w.ok(err)
	first, err := b.Reserve(w.ctx, inodes)
	w.ok(err)
	return b, first
}

// commit expects a known outcome of a class; 0 is success.
func (w *world) commit(b *Batch, want errs.Class, guards []meta.Guard, ops ...meta.Op) {
	w.t.Helper()
	_, err := b.Commit(w.ctx, 0, guards, ops)
	if (err == nil) != (want == 0) || errs.ClassOf(err) != want || errors.Is(err, ErrOutcomeUnknown) {
		w.t.Fatalf("commit: %v, want class %v", err, want)
	}
}

func createOp(ino ids.Inode, name string) meta.Op {
	return meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: name, Ino: ino, Mode: syscall.S_IFREG | 0o644}
}

func writeOp(ino ids.Inode, data string) meta.Op {
	return meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Len: uint32(len(data)), Data: []byte(data)}}}
}

func renameOp(ino ids.Inode, name string, toIno ids.Inode, toName string) meta.Op {
	return meta.Op{Kind: meta.OpRename, Parent: ids.RootInode, Name: name, Ino: ino, ToParent: ids.RootInode, ToName: toName, ToIno: toIno}
}

func (w *world) wantName(c *Client, name string, want ids.Inode) {
	w.t.Helper()
	e, err := c.Lookup(w.ctx, who, ids.RootInode, name)
	if err != nil && !errs.Has(err, errs.NotFound) || e.Attr.Ino != want {
		w.t.Fatalf("%q on %v is inode %d (%v), want %d", name, c.cfg.Self, e.Attr.Ino, err, want)
	}
}

func (w *world) wantContent(c *Client, ino ids.Inode, fh uint64, want string) {
	w.t.Helper()
	buf := make([]byte, 100)
	n, err := c.Read(w.ctx, who, ino, fh, 0, buf)
	w.ok(err)
	if c.Replied(vfs.OpRead, ino); string(buf[:n]) != want {
		w.t.Fatalf("read %q, want %q", buf[:n], want)
	}
}

func TestCommitReplacesAnOpenFile(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, other := w.client(1), w.client(2)
	old, fh := w.file(a, "f")
	w.write(a, old, fh, 0, []byte("old"))
	handles := map[*Client]uint64{a: fh, other: w.open(other, old)}
	b, ino := w.newBatch(a, 1)
	block, err := b.Store(w.ctx, []byte("new"))
	w.ok(err)
	for c := range handles {
		w.wantName(c, "f", old)
	}
	w.commit(b, 0, nil, createOp(ino, "tmp"), meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Len: 3, Block: &block}}},
		renameOp(ino, "tmp", old, "f"))
	for c, fh := range handles {
		w.wantName(c, "f", ino)
		w.wantContent(c, ino, w.open(c, ino), "new")
		w.wantContent(c, old, fh, "old")
	}
	if later, _ := w.file(a, "later"); later > ino {
		t.Errorf("inode %d is not from the cache's own reservation", later)
	}
}

func TestCommitGuardsSeeUnflushedChanges(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, other := w.client(1), w.client(2)
	f, fh := w.file(other, "f")
	before, err := w.st.GetAttr(f)
	w.ok(err)
	b, _ := w.newBatch(a, 0)
	_, err = other.Mknod(w.ctx, who, ids.RootInode, "new", syscall.S_IFREG, 0)
	w.ok(err)
	w.commit(b, errs.NameTooOld, []meta.Guard{{Parent: ids.RootInode, Name: "new"}})
	w.write(other, f, fh, 0, []byte("x"))
	w.commit(b, errs.NameTooOld, []meta.Guard{{Ino: f, Ctime: before.Ctime}})
	w.write(other, f, fh, 0, []byte("y"))
	for _, typ := range []uint32{syscall.F_WRLCK, syscall.F_UNLCK, syscall.F_WRLCK} {
		w.ok(other.SetLock(w.ctx, who, f, fh, meta.Lock{Kind: meta.LockFlock, Owner: 1, Type: typ}, false))
	}
	unlocked := []meta.Guard{{Ino: f, Unlocked: true}}
	w.commit(b, errs.LockHeld, unlocked)

	w.hub.away.Store(1 << 2) // a dead node's lock does not block for ever
	w.until(func() bool { return !other.sess.Alive() })
	w.until(func() bool { _, err := b.Commit(w.ctx, 0, unlocked, nil); return err == nil })
}

func TestCommitRecallsInBulk(t *testing.T) {
	t.Parallel()
	const files = 2*server.MaxAttrs + 100
	w := newWorld(t)
	a, other := w.client(1), w.client(2)
	var ops []meta.Op
	for i := range files {
		e, err := other.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint(i), syscall.S_IFREG, 0)
		w.ok(err)
		ops = append(ops, writeOp(e.Attr.Ino, "x"))
	}
	w.ok(other.flusher.settle(w.ctx, who))
	b, _ := w.newBatch(a, 0)
	w.commit(b, 0, nil, ops...)
	if one, many := w.hub.calls(server.MethodRecall).Load(), w.hub.calls(server.MethodRecallMany).Load(); one != 0 || many != 3 {
		t.Errorf("%d single recalls and %d in bulk, want 0 and 3", one, many)
	}
	for _, op := range []meta.Op{ops[0], ops[files-1]} {
		w.wantContent(other, op.Ino, w.open(other, op.Ino), "x")
	}
}

// A rename between two names of one file changes no version, and must not displace a name in the history.
func TestCommitKeepsNameHistoryAndAnnouncesMoves(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(2)
	b, f := w.newBatch(a, 4)
	dir := createOp(f+1, "dir")
	dir.Mode = syscall.S_IFDIR
	w.commit(b, 0, nil, createOp(f, "f"), dir, meta.Op{Kind: meta.OpLink, Ino: f, Parent: ids.RootInode, Name: "g"})
	before, err := w.st.GetAttr(ids.RootInode)
	w.ok(err)
	w.commit(b, 0, nil, createOp(f+2, "x"), renameOp(f, "f", f, "g"), createOp(f+3, "y"))
	var r server.SinceReply
	_, err = a.cfg.Peers.Call(w.ctx, 1, server.MethodSince, server.SinceRequest{Caller: a.sess.Caller(b.under), Dir: ids.RootInode, Version: before.Version}, nil, &r)
	if err != nil || len(r.Entries) != 2 || r.Entries[0].Name != "x" || r.Entries[1].Name != "y" {
		t.Fatalf("changed names: %+v, %v", r, err)
	}
	w.commit(b, 0, nil, renameOp(dir.Ino, "dir", 0, "moved"))
	w.until(func() bool { return w.hub.calls(server.MethodMoved).Load() == 1 })
}

func TestCommitIsRepeatedAtANewLeader(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	b, ino := w.newBatch(w.client(2), 1)
	var lost atomic.Bool
	lose := func(_ ids.Node, method string) error {
		if method != server.MethodApply || lost.Swap(true) {
			return nil
		}
		w.halt()
		var wg sync.WaitGroup
		w.serve(&wg)
		t.Cleanup(func() { w.halt(); wg.Wait() })
		return errs.Unavailable.Err()
	}
	w.hub.late.Store(&lose)
	w.commit(b, 0, []meta.Guard{{Parent: ids.RootInode, Name: "f"}}, createOp(ino, "f"))
	if w.wantName(b.c, "f", ino); !lost.Load() {
		t.Error("no reply was lost")
	}
}

func TestLastCommitDecidesTheOutcome(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(2)
	wantLast := func(c *Client, want uint64) {
		t.Helper()
		if n, err := c.lastCommit(w.ctx); err != nil || n != want {
			t.Fatalf("last commit %d, %v; want %d", n, err, want)
		}
	}
	b, ino := w.newBatch(a, 2)
	ctx, cancel := context.WithCancel(w.ctx)
	lose := func(_ ids.Node, method string) error {
		if method != server.MethodApply || ctx.Err() != nil {
			return nil
		}
		cancel()
		return errs.Unavailable.Err()
	}
	w.hub.late.Store(&lose)
	if _, err := b.Commit(ctx, 7, nil, []meta.Op{createOp(ino, "f")}); !errors.Is(err, ErrOutcomeUnknown) {
		t.Fatalf("with a lost reply: %v", err)
	}
	wantLast(a, 7)

	free, late := w.hold(), make(chan error)
	go func() { _, err := b.Commit(w.ctx, 8, nil, []meta.Op{createOp(ino+1, "late")}); late <- err }()
	w.until(func() bool { return w.rep.held.Load() == 1 })
	wantLast(a, 7)
	free()
	if err := <-late; !errs.Has(err, errs.Interrupted) || errors.Is(err, ErrOutcomeUnknown) {
		t.Fatalf("behind the fence: %v", err)
	}
	w.wantName(a, "late", 0)

	a.sess.Lose(a.sess.Epoch(), "test")
	wantLast(a, 7)
	w.commit(b, errs.IO, nil, createOp(0, "stale"))
	wantLast(w.client(3), 0)
}

func TestCommitRefusals(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(2)
	a.cfg.Quota = volumeQuota(4)
	b, f := w.newBatch(a, 2)
	w.commit(b, errs.NoSpace, nil, createOp(f, "f"), writeOp(f, "12345"))
	w.commit(b, errs.Exists, nil, createOp(f, "f"), createOp(f+1, "f"))
	w.commit(b, 0, nil, createOp(f, "f"), writeOp(f, "1234"))
	w.commit(b, 0, nil, writeOp(f, "abcd"))
	w.commit(b, errs.NoSpace, nil, createOp(f+1, "g"), writeOp(f+1, "1"))
	w.commit(b, 0, nil, createOp(f+1, "g"), writeOp(f+1, "1234"), renameOp(f+1, "g", f, "f"))
	f++
	w.commit(b, errs.Invalid, nil, meta.Op{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: "f"})

	a.cfg.Quota = nil // it would refuse the attributes before their own limit does
	var xattrs []meta.Op
	for i := range 20 {
		xattrs = append(xattrs, meta.Op{Kind: meta.OpSetXattr, Ino: f, Name: fmt.Sprint("user.", i), Value: make([]byte, meta.MaxXattr)})
	}
	w.commit(b, errs.TooLarge, nil, xattrs...)
	w.commit(b, 0, nil, xattrs[:10]...)
	w.commit(b, errs.NoSpace, nil, xattrs[10:]...)

	block, err := b.Store(w.ctx, []byte("1234"))
	w.ok(err)
	for n := range uint64(meta.StoredFor) {
		_, _, err := w.rep.Propose(w.ctx, wire.MustMarshal(meta.Command{Collect: n + 1}))
		w.ok(err)
	}
	write := meta.Op{Kind: meta.OpWrite, Ino: f, Extents: []meta.Extent{{Len: 4, Block: &block}}}
	w.commit(b, errs.BlockTooOld, nil, write)
	b, _ = w.newBatch(a, 0)
	w.commit(b, 0, nil, write)

	a.cfg.Space = func() uint64 { return Reserve }
	if _, err := b.Store(w.ctx, []byte("x")); !errs.Has(err, errs.NoSpace) {
		t.Errorf("store on a full disk: %v", err)
	}
	w.commit(b, errs.NoSpace, nil, writeOp(f, "x"))
	w.commit(b, 0, nil, meta.Op{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: "f", Ino: f})
	if a.sess.Epoch() != 0 {
		t.Error("the session was lost")
	}
}
