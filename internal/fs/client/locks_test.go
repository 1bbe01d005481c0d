package client

import (
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A program that has closed a file may take its flock again at once, though the kernel
// says later that the file is closed. Where another process has the same open file it may not.
func TestFlockIsFreeAfterClose(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, first := w.file(c, "f")
	take := func(fh, owner uint64) error {
		return c.SetLock(w.ctx, who, ino, fh, meta.Lock{Kind: meta.LockFlock, Owner: owner, Type: syscall.F_WRLCK}, false)
	}
	c.locks.ReleaseWait = time.Minute
	for i := range uint64(5) {
		next := w.open(c, ino)
		w.ok(take(first, i+1))
		w.ok(c.Flush(w.ctx, who, ino, first, 99))
		asked := w.hub.calls(server.MethodLock).Load()
		go func(fh uint64) {
			w.until(func() bool { return w.hub.calls(server.MethodLock).Load() > asked })
			c.Release(ino, fh, i+1, true)
		}(first)
		if err := take(next, i+2); err != nil {
			t.Errorf("after the close: %v", err)
		}
		first = next
	}
	next := w.open(c, ino)
	c.locks.ReleaseWait = 0
	w.ok(c.Flush(w.ctx, who, ino, first, 99)) // of a child
	if err := take(next, 9); !errs.Has(err, errs.LockHeld) {
		t.Errorf("beside one that is open: %v", err)
	}
}

// The leader grants an flock, but the request fails because the reply is lost. The kernel may then close the file without
// mentioning the lock.
func TestFailedFlockEndsWithItsFile(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	other := w.open(b, ino)
	lock := meta.Lock{Kind: meta.LockFlock, Owner: 1, Type: syscall.F_WRLCK}
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if method != server.MethodLock {
			return nil
		}
		w.hub.late.Store(nil)
		return errs.IO.Err()
	}))
	if err := a.SetLock(w.ctx, who, ino, fh, lock, false); !errs.Has(err, errs.IO) {
		t.Fatalf("without a reply: %v", err)
	}
	if err := b.SetLock(w.ctx, who, ino, other, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Fatalf("the leader has not granted the lock: %v", err)
	}
	a.Release(ino, fh, 0, false)
	in := a.inodes.get(ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return !in.locks.Releasing() })
	w.ok(b.SetLock(w.ctx, who, ino, other, lock, false))
}

// Release stalls after it has removed the handle, for longer than the kernel may take to call it.
func TestFlockWaitsForASlowRelease(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	c := w.client(1)
	ino, first := w.file(c, "f")
	next, h := w.open(c, ino), c.handles.get(first)
	lock := meta.Lock{Kind: meta.LockFlock, Owner: 1, Type: syscall.F_WRLCK}
	w.ok(c.SetLock(w.ctx, who, ino, first, lock, false))
	w.hub.late.Store(new(func(_ ids.Node, method string) error {
		if method == server.MethodLock {
			w.hub.late.Store(nil)
			h.mu.Lock()
			go c.Release(ino, first, 1, true)
			w.until(func() bool { return c.handles.get(first) == nil })
			time.AfterFunc(300*time.Millisecond, h.mu.Unlock)
		}
		return nil
	}))
	lock.Owner++
	w.ok(c.SetLock(w.ctx, who, ino, next, lock, false))
}

// The kernel gives a new open file the owner of one that was closed, and tells of the close
// when the new one has asked for its lock: that has it all the same.
func TestFlockOfAReusedOwner(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, first := w.file(a, "f")
	second := w.open(a, ino)
	lock := meta.Lock{Kind: meta.LockFlock, Owner: 1, Type: syscall.F_WRLCK}
	w.ok(a.SetLock(w.ctx, who, ino, first, lock, false))
	taken := make(chan error, 1)
	go func() { taken <- a.SetLock(w.ctx, who, ino, second, lock, false) }()
	in := a.inodes.get(ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.wake != nil || len(taken) > 0 })
	a.Release(ino, first, 1, true)
	w.ok(<-taken)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return !in.locks.Releasing() })
	if err := b.SetLock(w.ctx, who, ino, w.open(b, ino), lock, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("another has it too: %v", err)
	}
}

// Of processes that wait for each other's fcntl locks the last one is told, on whichever
// nodes they are; and no other process's number passes for that of a holder elsewhere.
func TestDeadlockIsTold(t *testing.T) {
	w := newWorld(t)
	cs := []*Client{w.client(1), w.client(2), w.client(3)}
	e, err := cs[0].Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	lock := func(i int, typ uint32) meta.Lock {
		return meta.Lock{Kind: meta.LockPosix, Owner: 7, Start: uint64(i), End: uint64(i), Type: typ, Pid: 42}
	}
	for i, c := range cs {
		w.ok(c.SetLock(w.ctx, who, e.Attr.Ino, 0, lock(i, syscall.F_WRLCK), false))
	}
	for i, pid := range []uint32{42, 0} {
		if l, err := cs[i].GetLock(w.ctx, who, e.Attr.Ino, 0, meta.Lock{Kind: meta.LockPosix, Owner: 8, End: 0, Type: syscall.F_WRLCK}); err != nil || l.Type != syscall.F_WRLCK || l.Pid != pid {
			t.Errorf("node %d sees %+v, %v", i+1, l, err)
		}
	}
	type end struct {
		i   int
		err error
	}
	got := make(chan end, len(cs))
	for i, c := range cs {
		go func() {
			got <- end{i, c.SetLock(w.ctx, who, e.Attr.Ino, 0, lock((i+1)%len(cs), syscall.F_WRLCK), true)}
		}()
	}
	for n := range cs {
		x := <-got
		if dead := errs.Has(x.err, errs.Deadlock) && errs.ClassOf(x.err).Errno() == syscall.EDEADLK; dead != (n == 0) || !dead && x.err != nil {
			t.Errorf("number %d to hear: %v", n+1, x.err)
		}
		w.ok(cs[x.i].SetLock(w.ctx, who, e.Attr.Ino, 0, meta.Lock{Kind: meta.LockPosix, Owner: 7, End: meta.LockEnd, Type: syscall.F_UNLCK}, false))
	}
}

// Who only looks at a lock of a node that is cut off does not end that node's session, nor takes the file from it.
func TestLookingAtALockEndsNothing(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}
	ino, fh := w.file(b, "locked")
	other, ofh := w.file(b, "other")
	w.ok(b.SetLock(w.ctx, who, ino, fh, lock, false))
	w.ok(b.flusher.flush(w.ctx, who))
	for ino, fh := range map[ids.Inode]uint64{ino: fh, other: ofh} {
		w.write(b, ino, fh, 0, []byte("pending"))
	}
	w.hub.away.Store(1 << 2)
	w.isAway(2, true)
	lock.Owner = 8
	if l, err := a.GetLock(w.ctx, who, ino, 0, lock); err != nil || l.Type != syscall.F_WRLCK {
		t.Errorf("%+v, %v", l, err)
	}
	if l, err := a.GetLock(w.ctx, who, other, 0, lock); err != nil || l.Type != syscall.F_UNLCK {
		t.Errorf("where there is none: %+v, %v", l, err)
	}
	w.hub.away.Store(0)
	w.isAway(2, false)
	w.ok(b.Fsync(w.ctx, who, other, ofh, false))
	w.ok(b.Fsync(w.ctx, who, ino, fh, false))
}

// locksHere waits until a client has been alone with a file's locks for so long that it deals with them.
func (w *world) locksHere(c *Client, ino ids.Inode, fh uint64) {
	w.t.Helper()
	in := c.inodes.get(ino)
	w.until(func() bool {
		w.write(c, ino, fh, 0, []byte("x"))
		w.ok(c.SetLock(w.ctx, who, ino, fh, meta.Lock{Kind: meta.LockPosix, Owner: 99, Type: syscall.F_UNLCK}, false))
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.locks.Local()
	})
}

// A lock that a node has taken by itself holds for the others when the next leader does not know it yet.
func TestNextLeaderAsksForLocks(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.locksHere(a, ino, fh)
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 9, Type: syscall.F_WRLCK}
	w.ok(a.SetLock(w.ctx, who, ino, fh, lock, false))
	var wg sync.WaitGroup
	defer func() { w.halt(); wg.Wait() }()
	w.halt()
	w.serve(&wg)
	if err := b.SetLock(w.ctx, who, ino, 0, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("another has it too: %v", err)
	}
	lock.Type = syscall.F_UNLCK
	w.ok(a.SetLock(w.ctx, who, ino, fh, lock, false))
	lock.Type = syscall.F_WRLCK
	w.ok(b.SetLock(w.ctx, who, ino, 0, lock, false))
}

// And when its daemon was killed before anybody knew.
func TestNextProcessHasLocks(t *testing.T) {
	w := newWoods(t)
	first, other := w.first(2), w.tree(3)
	ino, fh := w.written(first, "old")
	w.locksHere(first.root, ino, fh)
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 9, Type: syscall.F_WRLCK}
	w.ok(first.SetLock(w.ctx, who, ino, fh, lock, false))
	next := w.begin(2, w.kill(first))
	if err := other.SetLock(w.ctx, who, ino, 0, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("another has it too: %v", err)
	}
	w.until(next.Ready)
	w.ok(next.Flush(w.ctx, who, ino, fh, 7))
	w.ok(other.SetLock(w.ctx, who, ino, 0, lock, false))
}

// Programs of several nodes lock ranges of a file, write it, and lock it again: each is told what one
// table of all locks says, also where its node deals with the locks by itself.
func TestLocksAgainstModel(t *testing.T) {
	w := newWorld(t)
	cs := []*Client{w.client(1), w.client(2), w.client(3)}
	ino, _ := w.file(cs[0], "f")
	fhs := make([]uint64, len(cs))
	for i, c := range cs {
		fhs[i] = w.open(c, ino)
	}
	r := rand.New(rand.NewPCG(1, 0))
	var all []meta.Lock // a session is its client's number
	step := func(at int) {
		c, fh := cs[at], fhs[at]
		if r.IntN(6) == 0 {
			w.write(c, ino, fh, uint64(r.IntN(100)), []byte("x"))
		}
		first := uint64(r.IntN(20))
		l := meta.Lock{Kind: meta.LockPosix, Owner: uint64(r.IntN(3)), Start: first, End: first + uint64(r.IntN(10)), Type: []uint32{syscall.F_RDLCK, syscall.F_WRLCK, syscall.F_UNLCK}[r.IntN(3)]}
		if r.IntN(5) == 0 {
			l = meta.Lock{Kind: meta.LockFlock, Owner: 10 + l.Owner, End: meta.LockEnd, Type: l.Type}
		}
		want := l
		want.Session = ids.Session(at + 1)
		now, held, _ := meta.WithLock(all, want)
		if r.IntN(4) == 0 && l.Type != syscall.F_UNLCK {
			got, err := c.GetLock(w.ctx, who, ino, 0, l)
			if w.ok(err); (got.Type == syscall.F_UNLCK) != (held == nil) {
				t.Fatalf("node %d asks about %+v and is told %+v, want %+v of %+v", at+1, l, got, held, all)
			}
			return
		}
		err := c.SetLock(w.ctx, who, ino, fh, l, false)
		switch {
		case held == nil:
			w.ok(err)
			all = now
		case !errs.Has(err, errs.LockHeld):
			t.Fatalf("node %d takes %+v: %v, but there is %+v", at+1, l, err, held)
		case l.Kind == meta.LockFlock: // the owner has given up what it had
			want.Type = syscall.F_UNLCK
			all, _, _ = meta.WithLock(all, want)
		}
	}
	for range 3 {
		at := r.IntN(len(cs))
		w.locksHere(cs[at], ino, fhs[at])
		asked := w.hub.calls(server.MethodLock).Load()
		for range 200 {
			step(at)
		}
		if asked = w.hub.calls(server.MethodLock).Load() - asked; asked > 100 {
			t.Errorf("the leader was asked %d times for 200 steps", asked)
		}
		// What it did last is known to the others at once.
		other := (at + 1) % len(cs)
		mine := meta.Lock{Kind: meta.LockPosix, Owner: 98, Start: 50, End: 59, Type: syscall.F_WRLCK}
		w.ok(cs[at].SetLock(w.ctx, who, ino, fhs[at], mine, false))
		if err := cs[other].SetLock(w.ctx, who, ino, fhs[other], mine, false); !errs.Has(err, errs.LockHeld) {
			t.Errorf("taken by node %d, and by node %d: %v", at+1, other+1, err)
		}
		mine.Type = syscall.F_UNLCK
		w.ok(cs[at].SetLock(w.ctx, who, ino, fhs[at], mine, false))
		for range 100 {
			step(r.IntN(len(cs)))
		}
	}
}

// A program that asks again and again for a lock of a dead node gets it, though its node knows all locks; and
// so does one that has waited since before.
func TestLockOfADeadNode(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 9, Type: syscall.F_WRLCK, Pid: 42}
	w.ok(b.SetLock(w.ctx, who, ino, w.open(b, ino), lock, false))
	w.locksHere(a, ino, fh)
	if got, err := a.GetLock(w.ctx, who, ino, 0, lock); err != nil || got.Pid != 0 {
		t.Errorf("pid %d of another node's process, %v", got.Pid, err)
	}
	other, _ := w.file(b, "other")
	w.ok(b.SetLock(w.ctx, who, other, 0, lock, false))
	asked, waited := w.hub.calls(server.MethodAwait).Load(), make(chan error, 1)
	go func() { waited <- a.SetLock(w.ctx, who, other, 0, lock, true) }()
	w.until(func() bool { return w.hub.calls(server.MethodAwait).Load() > asked })
	began := clock.Now()
	w.hub.away.Store(1 << 2)
	for polled := false; !polled || waited != nil; time.Sleep(20 * time.Millisecond) {
		if !polled {
			err := a.SetLock(w.ctx, who, ino, fh, lock, false)
			if polled = err == nil; !polled && !errs.Has(err, errs.LockHeld) {
				t.Fatal(err)
			}
		}
		select {
		case err := <-waited:
			w.ok(err)
			waited = nil
		default:
		}
		if clock.Now().Sub(began) > server.Term+3*time.Second {
			t.Fatalf("the one that asks has it: %v; the one that waits: %v", polled, waited == nil)
		}
	}
}

// Locks that are taken while a shipment is under way are no changes of the file.
func TestLocksChangeNoVersion(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	w.locksHere(a, ino, fh)
	w.ok(a.flusher.settle(w.ctx, who))
	w.write(a, ino, fh, 0, []byte("y"))
	free := w.hold()
	held, done := w.rep.held.Load(), make(chan error, 1)
	go func() { done <- a.flusher.flush(w.ctx, who) }()
	w.until(func() bool { return w.rep.held.Load() > held })
	for i := range uint64(5) {
		w.ok(a.SetLock(w.ctx, who, ino, fh, meta.Lock{Kind: meta.LockPosix, Owner: 7, Start: 2 * i, End: 2 * i, Type: syscall.F_WRLCK}, false))
	}
	free()
	w.ok(<-done)
	w.ok(a.flusher.settle(w.ctx, who))
	at, err := w.st.GetAttr(ino)
	w.ok(err)
	in := a.inodes.get(ino)
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.attr.Version != at.Version {
		t.Errorf("version %d here, %d in the volume", in.attr.Version, at.Version)
	}
}
