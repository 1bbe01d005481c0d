package client

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Killed after changes.Drop and before the slot is free: nothing is left of the shipment but its slot.
func TestKilledWhenAllIsShipped(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "one", 0o755)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	session := a.root.sess.ID()
	free := w.hold()
	_, err = a.Mkdir(w.ctx, who, ids.RootInode, "two", 0o755)
	w.ok(err)
	held := w.rep.held.Load()
	go a.root.flusher.flush(w.ctx, who)
	w.until(func() bool { return w.rep.held.Load() > held })
	root := a.root.inodes.get(ids.RootInode)
	root.mu.Lock() // namesCommitted stands here
	free()
	w.until(func() bool { return a.root.flushingNames() == 0 })
	left := w.kill(a)
	root.mu.Unlock()
	next := w.begin(2, left)
	w.until(next.Ready)
	e, o, err := next.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	_, err = next.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	next.Replied(vfs.OpWrite, e.Attr.Ino)
	if err := next.Fsync(w.ctx, who, e.Attr.Ino, o.Handle, false); err != nil || next.root.sess.ID() != session {
		t.Errorf("fsync: %v; session %d was %d", err, next.root.sess.ID(), session)
	}
}

// Killed after the answer and before changes.Drop, when another request has acknowledged the answer.
func TestKilledWithTheAnswer(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "one", 0o755)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	session := a.root.sess.ID()
	free := w.hold()
	_, err = a.Mkdir(w.ctx, who, ids.RootInode, "two", 0o755)
	w.ok(err)
	held := w.rep.held.Load()
	go a.root.flusher.flush(w.ctx, who)
	w.until(func() bool { return w.rep.held.Load() > held })
	a.root.backlog.cut.Lock() // committed stands here
	free()
	w.until(func() bool { _, err := w.st.Lookup(ids.RootInode, "two"); return err == nil })
	time.Sleep(50 * time.Millisecond)     // and it has the answer
	a.root.backlog.getNumbers(w.ctx, who) // a program creates files meanwhile
	left := w.kill(a)
	a.root.backlog.cut.Unlock()
	next := w.begin(2, left)
	w.until(next.Ready)
	w.until(func() bool { return !next.root.sess.Replaying() })
	if err := next.FsyncDir(w.ctx, who, ids.RootInode, 0, false); err != nil || next.root.sess.ID() != session {
		t.Errorf("fsync: %v; session %d was %d", err, next.root.sess.ID(), session)
	}
}

// Who comes with a session of before drops what is on its way in this one.
func TestLateCallerLeavesShipment(t *testing.T) {
	w := newWorld(t)
	g := &gate{port: port{w.hub, 2}}
	a := w.clientAt(g, 2)
	w.file(a, "f")
	old, _ := a.sess.Current() // as tryAtLeader, or Write with O_SYNC, before it waits for something
	a.sess.Lose(a.sess.Epoch(), "a test")
	w.until(a.sess.Ready)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "zero", 0o755)
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))
	_, err = a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	a.backlog.turn <- struct{}{}
	taken := a.backlog.takeBatch()
	s, _ := a.sess.Current()
	g.shut.Store(true)
	ctx, cancel := context.WithCancel(w.ctx)
	a.flusher.unanswered = newNameFlush(s, taken, new(fusefs.Slot))
	w.ok(a.flusher.packNames(ctx, a.flusher.unanswered)) // and apply gave up: no leader for opLimit
	cancel()
	<-a.backlog.turn
	g.shut.Store(false)
	a.flusher.flushIn(w.ctx, who, old)
	w.ok(a.flusher.settle(w.ctx, who))
	if _, err := w.st.Lookup(ids.RootInode, "d"); err != nil {
		t.Errorf("synced, and the directory is not there: %v", err)
	}
	in := a.inodes.get(ids.RootInode)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.changes.Names() != 0 {
		t.Errorf("%d unshipped for ever", in.changes.Names())
	}
}

// The answer of one leader is taken when another has taken over: a lease has a number of the old one.
func TestLeaseOfNewFileAfterTakeover(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	for i := range 50 { // leases are counted
		w.file(b, fmt.Sprint(i))
	}
	time.Sleep(sharedFor)
	w.file(a, "one")
	free := w.hold()
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	ino := e.Attr.Ino
	held := w.rep.held.Load()
	go a.flusher.flush(w.ctx, who)
	w.until(func() bool { return w.rep.held.Load() > held })
	a.backlog.cut.Lock() // committed stands here
	free()
	w.until(func() bool { _, err := w.st.Lookup(ids.RootInode, "f"); return err == nil })
	time.Sleep(50 * time.Millisecond) // and it has the answer
	root := a.inodes.get(ids.RootInode)
	w.halt()
	var wg sync.WaitGroup
	w.serve(&wg)
	in := a.inodes.get(ino)
	w.until(func() bool { root.mu.Lock(); defer root.mu.Unlock(); return root.hold.Seq() == 0 }) // it has named its leases
	time.Sleep(100 * time.Millisecond)
	a.backlog.cut.Unlock()
	w.until(a.backlog.clean)
	in.mu.Lock()
	seq := in.hold.Seq()
	t.Logf("seq %d through %d mode %v", in.hold.Seq(), in.hold.Through(), in.hold.Mode())
	in.mu.Unlock()
	fh := w.open(b, ino)
	w.write(b, ino, fh, 0, []byte("theirs"))
	w.ok(b.Fsync(w.ctx, who, ino, fh, false))
	buf := make([]byte, 10)
	n, err := a.Read(w.ctx, who, ino, o.Handle, 0, buf)
	a.Replied(vfs.OpRead, ino)
	if err != nil || string(buf[:n]) != "theirs" {
		t.Errorf("seq %d: reads %q when another has written and synced: %v", seq, buf[:n], err)
	}
	w.halt()
	wg.Wait()
}

// The leader has done it, and nobody heard. The next process can do it by itself, and does it again.
func TestNextProcessAsksTheSame(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "x", 0o755)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	root := a.root.inodes.get(ids.RootInode)
	root.mu.Lock()
	root.contended = clock.Now().Add(time.Hour) // several nodes were changing it
	root.mu.Unlock()
	a.port.last.Store(true)
	go a.Rmdir(w.ctx, resentRequest(a.memory, 7), ids.RootInode, "x")
	w.until(a.port.dead.Load)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	if err := next.Rmdir(w.ctx, resentRequest(next.memory, 7), ids.RootInode, "x"); err != nil {
		t.Errorf("it was removed, and the program hears %v", err)
	}
}

// A removal is lost with its session; then the process is killed once more before the kernel has an answer.
func TestLostThenKilledAgain(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	ino, fh := w.written(a, "x")
	a.Release(ino, fh, 0, false)
	a.port.refuse.Store(true)
	w.ok(a.Unlink(w.ctx, resentRequest(a.memory, 7), ids.RootInode, "f"))
	next := w.born(2, w.kill(a))
	next.port.refuse.Store(true)
	next.SetKernel(kern{func(ids.Inode) {}})
	go next.Run(w.ctx)
	next.root.sess.Lose(next.root.sess.Epoch(), "a test")
	next.port.refuse.Store(false)
	w.until(next.Ready)
	third := w.begin(2, w.kill(next))
	w.until(third.Ready)
	err := third.Unlink(w.ctx, resentRequest(third.memory, 7), ids.RootInode, "f")
	w.ok(third.Settle(w.ctx))
	if _, err2 := w.st.Lookup(ids.RootInode, "f"); err == nil && err2 == nil {
		t.Error("the program hears that f is removed, and it is there")
	}
}

// Two programs take a lock file with O_EXCL; the first has no answer when the process is killed.
func TestExclusiveForOne(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	e1, _, err := a.Create(w.ctx, resentRequest(a.memory, 7), ids.RootInode, "lock", 0o644, syscall.O_RDWR|syscall.O_EXCL)
	w.ok(err)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "lock")) // a stale one, thinks the second
	e2, _, err := a.Create(w.ctx, who, ids.RootInode, "lock", 0o644, syscall.O_RDWR|syscall.O_EXCL)
	w.ok(err)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	e, _, err := next.Create(w.ctx, resentRequest(next.memory, 7), ids.RootInode, "lock", 0o644, syscall.O_RDWR|syscall.O_EXCL)
	if err == nil && e.Attr.Ino == e2.Attr.Ino {
		t.Errorf("both have made inode %d (the first was %d)", e.Attr.Ino, e1.Attr.Ino)
	} else {
		t.Log(err)
	}
}

// Access times make a second record of a shipment: a kill then costs the session.
func TestAccessTimesGoApart(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "one", 0o755)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	session := a.root.sess.ID()
	a.root.flusher.atimes.mu.Lock()
	a.root.flusher.atimes.times, a.root.flusher.atimes.since = map[ids.Inode]int64{}, clock.Now()
	for i := range 3000 { // a program has read so many files: grep -r
		a.root.flusher.atimes.times[ids.Inode(1<<20+i)] = now()
	}
	a.root.flusher.atimes.mu.Unlock()
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	_, err = a.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, e.Attr.Ino)
	a.port.last.Store(true)
	go a.Settle(w.ctx)
	w.until(a.port.dead.Load)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	if err := next.Fsync(w.ctx, who, e.Attr.Ino, o.Handle, false); err != nil || next.root.sess.ID() != session {
		t.Errorf("fsync: %v; session %d was %d", err, next.root.sess.ID(), session)
	}
}

// A directory has as many subdirectories as it can have.
func TestTooManyDirs(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "one", 0o755)
	w.ok(err)
	d := a.inodes.get(ids.RootInode)
	d.mu.Lock()
	d.attr.Nlink = meta.MaxLink
	d.mu.Unlock()
	if _, err := a.Mkdir(w.ctx, who, ids.RootInode, "two", 0o755); !errs.Has(err, errs.TooManyLinks) {
		t.Errorf("%v, want EMLINK", err)
	}
}

// The version of a file after its content was shipped again and a later link was done by an earlier process.
func TestVersionAfterKill(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	ino, fh := w.written(a, "old")
	_, err := a.Link(w.ctx, who, ino, ids.RootInode, "f1")
	w.ok(err)
	_, err = a.Write(w.ctx, who, ino, fh, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	free := w.hold()
	held := w.rep.held.Load()
	go a.root.flusher.flush(w.ctx, who)
	w.until(func() bool { return w.rep.held.Load() > held })
	_, err = a.Link(w.ctx, who, ino, ids.RootInode, "f2")
	w.ok(err)
	left := w.kill(a)
	free()
	next := w.begin(2, left)
	w.until(next.Ready)
	w.ok(next.Settle(w.ctx))
	e, err := next.GetAttr(w.ctx, who, ino)
	w.ok(err)
	if at, err := w.st.GetAttr(ino); err != nil || at.Version != e.Attr.Version || at.Ctime != e.Attr.Ctime {
		t.Errorf("version %d ctime %d here, %d %d in the volume: %v", e.Attr.Version, e.Attr.Ctime, at.Version, at.Ctime, err)
	}
}

// Killed while a session is given up that the leader still knows: nobody can use the volume any more.
func TestKilledWhileLosing(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a := w.first(2)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "zero", 0o755)
	w.ok(err)
	a.port.refuse.Store(true)
	_, err = a.Mkdir(w.ctx, who, ids.RootInode, "one", 0o755)
	w.ok(err)
	a.root.cfg.slot[session.SlotLosing].Store(1) // the first that lose does
	next := w.begin(2, w.kill(a))
	ctx, cancel := context.WithTimeout(w.ctx, 8*time.Second)
	defer cancel()
	if _, err := next.Mkdir(ctx, who, ids.RootInode, "two", 0o755); err != nil {
		t.Errorf("after 8 s: %v", err)
	}
}

// Killed when the answer was on its way to a shipment with a fold in it. The next process sends it again
// without the fold, and is told the results of both.
func TestNextProcessDoesNotFoldAgain(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	a.root.flusher.foldBeyond(1000)
	ino, fh := w.written(a, strings.Repeat("x", 3000))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	_, err := a.Write(w.ctx, who, ino, fh, 3000, []byte("more"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	_, err = a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	a.port.last.Store(true)
	go a.Fsync(w.ctx, who, ino, fh, false)
	w.until(a.port.dead.Load)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.ok(next.Fsync(w.ctx, who, ino, fh, false))
}
