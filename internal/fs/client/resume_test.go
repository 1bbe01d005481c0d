package client

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/locks"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// mortal is the port of a process that can be killed: then it says nothing more.
type mortal struct {
	port
	dead   atomic.Bool
	refuse atomic.Bool // changes do not get there
	last   atomic.Bool // the next change is made, and the process killed before it hears so
}

func (p *mortal) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if p.dead.Load() || p.refuse.Load() && m == server.MethodApply {
		return nil, errs.Unavailable.Err()
	}
	if m == server.MethodApply && p.last.CompareAndSwap(true, false) {
		p.port.Call(ctx, to, m, req, data, resp)
		p.dead.Store(true)
		return nil, errs.Unavailable.Err()
	}
	return p.port.Call(ctx, to, m, req, data, resp)
}

// life is a process of a node, which leaves its memory to the next.
type life struct {
	*Tree
	port    *mortal
	memory  *fusefs.Memory
	emptied chan ids.Inode // by the kernel
	aside   chan []lostfound.File
}

// begin starts the first process of a node, or the next one on what was left.
func (w *woods) begin(n ids.Node, m *fusefs.Memory) *life {
	w.t.Helper()
	l := w.born(n, m)
	l.SetKernel(kern{func(ino ids.Inode) { l.emptied <- ino }})
	go l.Run(w.ctx)
	return l
}

// born makes a process that does not run yet.
func (w *woods) born(n ids.Node, m *fusefs.Memory) *life {
	w.t.Helper()
	l := &life{port: &mortal{port: port{w.hub, n}}, memory: m, emptied: make(chan ids.Inode, 100), aside: make(chan []lostfound.File, 1)}
	l.Tree = NewTree(Config{Self: n, Peers: l.port, Blocks: w.b, Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler),
		Memory: m, SetAside: func(_ lostfound.Rest, fs []lostfound.File) { l.aside <- fs }},
		func(context.Context, ids.Volume) error { return nil })
	return l
}

// kill ends a process at once, and returns what it leaves.
func (w *woods) kill(l *life) *fusefs.Memory {
	w.t.Helper()
	l.port.dead.Store(true)
	w.hub.mu.Lock()
	delete(w.hub.h, l.port.self) // nor does it hear anything
	w.hub.mu.Unlock()
	m, err := l.memory.Copy()
	w.ok(err)
	w.freeLater(m)
	return m
}

// freeLater closes m once the test has ended and nothing refers to it. Goroutines of a killed process may outlast the test.
func (w *woods) freeLater(m *fusefs.Memory) {
	w.t.Cleanup(func() { runtime.SetFinalizer(m, (*fusefs.Memory).Close) })
}

func (w *woods) first(n ids.Node) *life {
	w.t.Helper()
	m, err := fusefs.NewMemory()
	w.ok(err)
	w.freeLater(m)
	l := w.begin(n, m)
	w.until(l.Ready)
	return l
}

func (w *woods) reads(t *Tree, ino ids.Inode, fh uint64, want string) {
	w.t.Helper()
	buf := make([]byte, 100)
	n, err := t.Read(w.ctx, who, ino, fh, 0, buf)
	w.ok(err)
	t.Replied(vfs.OpRead, ino)
	if string(buf[:n]) != want {
		w.t.Errorf("reads %q, want %q", buf[:n], want)
	}
}

// What a killed process had promised holds with the next one, in all volumes: what was
// written and not shipped, open files without a name, locks, and that others are not
// told what is older.
func TestNextProcessGoesOn(t *testing.T) {
	const v = ids.Volume(3)
	w := newWoods(t, v)
	a, b := w.first(2), w.tree(3)
	_, err := a.Mount(w.ctx, who, ids.RootInode, "v", v)
	w.ok(err)
	session := a.root.sess.ID()
	type file struct {
		ino ids.Inode
		fh  uint64
	}
	make := func(dir ids.Inode, name, content string) file {
		e, o, err := a.Create(w.ctx, who, dir, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		_, err = a.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte(content), vfs.WriteInfo{})
		w.ok(err)
		a.Replied(vfs.OpWrite, e.Attr.Ino)
		return file{e.Attr.Ino, o.Handle}
	}
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}
	var fs, gone []file
	for _, dir := range []ids.Inode{ids.RootInode, v.Root()} {
		f, g := make(dir, "f", "pending"), make(dir, "g", "gone")
		w.ok(a.SetLock(w.ctx, who, f.ino, f.fh, lock, false))
		w.ok(a.Unlink(w.ctx, who, dir, "g"))
		_, err := a.Write(w.ctx, who, f.ino, f.fh, 7, []byte(" still"), vfs.WriteInfo{})
		w.ok(err)
		a.Replied(vfs.OpWrite, f.ino)
		fs, gone = append(fs, f), append(gone, g)
	}

	left := w.kill(a)
	left.Take(slotInode, uint64(fs[0].ino)) // as one that was being given back when an earlier one was killed
	next := w.begin(2, left)
	for i, f := range fs {
		w.reads(next.Tree, gone[i].ino, gone[i].fh, "gone")
		w.reads(b, f.ino, 0, "pending still")
		for got := ids.Inode(0); got != f.ino; {
			select {
			case got = <-next.emptied:
			case <-time.After(30 * time.Second):
				t.Fatal("the kernel keeps pages that another has a lease on")
			}
		}
		theirs := lock
		theirs.Owner = 8
		w.refused(b.SetLock(w.ctx, who, f.ino, 0, theirs, false), errs.LockHeld)
		w.ok(next.Flush(w.ctx, who, f.ino, f.fh, lock.Owner))
		w.ok(b.SetLock(w.ctx, who, f.ino, 0, theirs, false))
		next.Release(gone[i].ino, gone[i].fh, 0, false)
	}
	if next.root.sess.ID() != session {
		t.Error("it is another session")
	}
	w.until(func() bool { _, err := w.st.GetAttr(gone[0].ino); return errs.Has(err, errs.NotFound) })
}

// What could not be shipped and was changed again is whole with the next process, and
// with the one after that.
func TestNextProcessHasEarlierChanges(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	ino := e.Attr.Ino
	_, err = a.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
	w.ok(err)
	a.port.refuse.Store(true)
	ctx, cancel := context.WithTimeout(w.ctx, 50*time.Millisecond)
	defer cancel()
	c := a.root
	s, _ := c.sess.Current()
	taken := c.backlog.takeBatch()
	ops, err := c.flusher.pack(w.ctx, s, &taken, taken.Files)
	w.ok(err)
	if _, _, _, err := c.sess.Apply(ctx, who, s, ops, session.Options{}); err == nil {
		t.Fatal("it was shipped")
	}
	c.backlog.requeue(&taken)
	_, err = a.Write(w.ctx, who, ino, o.Handle, 0, []byte("later"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	next := w.begin(2, w.kill(w.begin(2, w.kill(a))))
	w.ok(next.Fsync(w.ctx, who, ino, o.Handle, false))
	if at, err := w.st.GetAttr(ino); err != nil || at.Mode&0o777 != 0o600 || at.Size != 5 {
		t.Errorf("mode %o, %d bytes: %v", at.Mode, at.Size, err)
	}
}

// Who comes when the session is over sets aside what was pending, and says so to who
// wrote it.
func TestNextProcessComesTooLate(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	ino := e.Attr.Ino
	_, err = a.Write(w.ctx, who, ino, o.Handle, 0, []byte("late"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	left := w.kill(a)
	w.reads(w.tree(3), ino, 0, "") // when the session is over
	next := w.begin(2, left)
	select {
	case fs := <-next.aside:
		if len(fs) != 1 || len(fs[0].Changed) != 1 || string(fs[0].Changed[0].Data) != "late" {
			t.Errorf("set aside: %+v", fs)
		}
	case <-time.After(30 * time.Second):
		t.Fatal("nothing is set aside")
	}
	w.refused(next.Fsync(w.ctx, who, ino, o.Handle, false), errs.IO)
	w.until(next.Ready)
	w.reads(next.Tree, ino, 0, "")
}

// What was lost, and no program has been told of, is told by the next process.
func TestNextProcessTellsOfALoss(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	a.root.flusher.manual.Store(true)
	ino, fh := w.written(a, "durable")
	_, err := a.Write(w.ctx, who, ino, fh, 0, []byte("lost"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	a.Release(ino, fh, 0, false)
	s, _ := a.root.sess.Current()
	a.root.sess.Lose(s.Epoch, "a test")
	w.until(a.Ready)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.refused(w.syncs(next.root, ino), errs.IO)
	w.ok(w.syncs(next.root, ino))
}

// written makes a file with durable content, open for writing.
func (w *woods) written(l *life, content string) (ino ids.Inode, fh uint64) {
	w.t.Helper()
	e, o, err := l.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	ino, fh = e.Attr.Ino, o.Handle
	_, err = l.Write(w.ctx, who, ino, fh, 0, []byte(content), vfs.WriteInfo{})
	w.ok(err)
	l.Replied(vfs.OpWrite, ino)
	w.ok(l.Fsync(w.ctx, who, ino, fh, false))
	return ino, fh
}

// Another node wants to read a file, and a program here has a page of it locked until
// the next process has read it: neither waits for the other.
func TestNextProcessReadsWhatIsRecalled(t *testing.T) {
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	ino, fh := w.written(a, "x")
	left := w.kill(a)
	recalls := w.hub.calls(server.MethodRecall)
	was, theirs := recalls.Load(), make(chan error, 1)
	go func() {
		_, err := b.Read(w.ctx, who, ino, 0, 0, make([]byte, 1))
		theirs <- err
	}()
	w.until(func() bool { return recalls.Load() > was })
	next, unlocked := w.born(2, left), make(chan struct{})
	next.SetKernel(kern{func(ids.Inode) { <-unlocked }})
	go next.Run(w.ctx)
	w.reads(next.Tree, ino, fh, "x")
	close(unlocked)
	w.ok(<-theirs)
}

// What a program had asked for, and was done when the process was killed, is not done
// again over what others have written since.
func TestNextProcessMakesNoHoleTwice(t *testing.T) {
	const keepSize, punchHole = 1, 2
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	ino, fh := w.written(a, "data")
	fallocate := func(l *life) {
		t.Helper()
		w.ok(l.Fallocate(w.ctx, resentRequest(l.memory, 7), ino, fh, 0, 4, punchHole|keepSize))
		w.ok(l.Fallocate(w.ctx, resentRequest(l.memory, 8), ino, fh, 0, 10, 0))
	}
	fallocate(a)
	next := w.begin(2, w.kill(a))
	w.reads(b, ino, 0, string(make([]byte, 10)))
	o, err := b.Open(w.ctx, who, ino, syscall.O_RDWR|syscall.O_TRUNC, false)
	w.ok(err)
	_, err = b.Write(w.ctx, who, ino, o.Handle, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	b.Replied(vfs.OpWrite, ino)
	w.reads(next.Tree, ino, fh, "new")
	fallocate(next)
	w.reads(next.Tree, ino, fh, "new")
	w.reads(b, ino, 0, "new")
}

// The answer to what an earlier process had sent is forgotten when its request is over,
// whoever has the request's place in memory by then.
func TestNextProcessForgetsAnswers(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	id := a.root.sess.ID()
	left := w.kill(a)
	resentRequest(left, 77).Record(session.Sent{Seq: 1, Ops: 1, Session: id}.Progress())
	next := w.born(2, left)
	if next.root.sess.InFlight() != 1 {
		t.Fatal("what was sent is not known")
	}
	left.Free(left.Requests()[0])
	left.Take(slotLock, 77)
	go next.Run(w.ctx)
	w.until(next.root.answered)
}

// Of a volume that is gone nothing stays in memory but that.
func TestNothingStaysOfAVolume(t *testing.T) {
	const v = ids.Volume(3)
	w := newWoods(t, v)
	a := w.first(2)
	e, o, err := a.Create(w.ctx, who, v.Root(), "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	w.ok(a.SetLock(w.ctx, who, e.Attr.Ino, o.Handle, meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}, false))
	of := func() (n int) {
		for s := range a.memory.Slots() {
			switch k := s[0].Load(); {
			case k == slotInode && ids.Inode(s[inodeNumber].Load()).Volume() == v,
				k == slotHandle && ids.Inode(s[handleInode].Load()).Volume() == v,
				k == slotLock && ids.Inode(s[locks.SlotInode].Load()).Volume() == v:
				n++
			}
		}
		return n
	}
	if n := of(); n != 3 {
		t.Fatalf("%d slots, want the inode's, the open file's and the lock owner's", n)
	}
	a.Drop(v)
	w.until(func() bool { return of() == 0 })
}

// Who loses a session may come to a file that was just closed.
func TestClosedHandleLeavesItsSlot(t *testing.T) {
	h := &handle{slot: new(fusefs.Slot)}
	h.close()
	h.slot[handleFlags].Store(1) // another's
	if h.lose(); h.slot[handleFlags].Load() != 1 {
		t.Error("a slot was written to that may be another's")
	}
}

// What it costs that a write of a page outlives the process.
func BenchmarkWrite(b *testing.B) {
	for _, lasting := range []bool{false, true} {
		b.Run(fmt.Sprint("lasting=", lasting), func(b *testing.B) {
			w := newWorld(b)
			cfg := Config{Self: 1, Group: ids.RootGroup, Peers: port{w.hub, 1}, Blocks: w.b, Members: func() []ids.Node { return w.lead }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler)}
			if lasting {
				var err error
				cfg.Memory, err = fusefs.NewMemory()
				w.ok(err)
			}
			c := New(cfg)
			Serve(port{w.hub, 1}, func(ids.Group) *Client { return c })
			go c.Run(w.ctx)
			w.until(c.sess.Ready)
			ino, fh := w.file(c, "f")
			page := make([]byte, 4096)
			for i := 0; b.Loop(); i++ {
				if i%1000 == 999 { // what is shipped makes room that costs nothing to have again
					w.ok(c.Fsync(w.ctx, who, ino, fh, false))
				}
				w.write(c, ino, fh, uint64(i%128)*4096, page)
			}
		})
	}
}

// TestNextProcessHasNames: names that were changed and not shipped are there with the next process,
// and for others; what a program had asked for, and has no answer to, is done once.
func TestNextProcessHasNames(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	root := ids.RootInode
	d, err := a.Mkdir(w.ctx, who, root, "d", 0o755)
	w.ok(err)
	const many = 500
	for i := range many {
		e, o, err := a.Create(w.ctx, who, d.Attr.Ino, fmt.Sprint(i), 0o644, syscall.O_RDWR)
		w.ok(err)
		_, err = a.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte(fmt.Sprint(i)), vfs.WriteInfo{})
		w.ok(err)
		a.Replied(vfs.OpWrite, e.Attr.Ino)
		a.Release(e.Attr.Ino, o.Handle, 0, false)
		a.Forget(e.Attr.Ino, 1)
	}
	a.port.refuse.Store(true)
	asked := func(l *life) {
		t.Helper()
		_, _, err := l.Create(w.ctx, resentRequest(l.memory, 7), root, "asked", 0o644, syscall.O_RDWR|syscall.O_EXCL)
		w.ok(err)
		_, err = l.Mkdir(w.ctx, resentRequest(l.memory, 8), root, "dir", 0o755)
		w.ok(err)
		w.ok(l.Rename(w.ctx, resentRequest(l.memory, 9), d.Attr.Ino, "0", root, "zero", 0))
		w.ok(l.Unlink(w.ctx, resentRequest(l.memory, 10), d.Attr.Ino, "1"))
	}
	asked(a)
	next := w.begin(2, w.kill(a))
	asked(next)
	for _, x := range []*Tree{next.Tree, b} {
		for _, name := range []string{"asked", "dir", "zero"} {
			if _, err := x.Lookup(w.ctx, who, root, name); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		n := 0
		o, err := x.OpenDir(w.ctx, who, d.Attr.Ino, 0)
		w.ok(err)
		w.ok(x.ReadDir(w.ctx, who, d.Attr.Ino, o.Handle, 0, false, func(meta.Dirent, uint64, *vfs.Entry) bool { n++; return true }))
		x.ReleaseDir(d.Attr.Ino, o.Handle)
		if n != many-2 {
			t.Errorf("%d of %d names", n, many-2)
		}
		e, err := x.Lookup(w.ctx, who, d.Attr.Ino, "77")
		w.ok(err)
		w.reads(x, e.Attr.Ino, 0, "77")
	}
}

// The newest kernels close a file without mentioning an flock whose request has failed, although the leader may have
// granted it. The next process must therefore know the owner.
func TestNextProcessReleasesUnmentionedFlock(t *testing.T) {
	w := newWoods(t)
	a, b := w.first(2), w.tree(3)
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	ino, lock := e.Attr.Ino, meta.Lock{Kind: meta.LockFlock, Owner: 7, Type: syscall.F_WRLCK}
	w.ok(a.SetLock(w.ctx, who, ino, o.Handle, lock, false))
	w.ok(a.FsyncAll(w.ctx, who, ino, o.Handle))

	a = w.begin(2, w.kill(a))
	w.until(a.Ready)
	other, err := b.Open(w.ctx, who, ino, syscall.O_RDWR, false)
	w.ok(err)
	if err := b.SetLock(w.ctx, who, ino, other.Handle, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Fatalf("before the file is closed: %v", err)
	}
	a.Release(ino, o.Handle, 0, false)
	w.until(func() bool { return b.SetLock(w.ctx, who, ino, other.Handle, lock, false) == nil })
}

// resentRequest returns a request that the kernel has delivered again, and that is never answered.
func resentRequest(m *fusefs.Memory, unique uint64) vfs.Request {
	req, _ := m.Request(unique, true)
	return req
}
