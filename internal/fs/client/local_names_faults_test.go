package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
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

// Two list a directory. One has its answer late, when the other has his and a name was removed.
func TestLateListing(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	w.file(b, "x")
	time.Sleep(1100 * time.Millisecond) // the directory is b's alone no more
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))
	r := a.inodes.get(ids.RootInode)
	r.mu.Lock()
	if r.names.complete || !r.holds(a.sess, server.Write) {
		t.Fatalf("complete %v, mode %v", r.names.complete, r.hold.Mode())
	}
	r.mu.Unlock()
	there, free := make(chan struct{}), make(chan struct{})
	var once atomic.Bool
	slow := func(_ ids.Node, m string) error {
		if m == server.MethodReadDir && once.CompareAndSwap(false, true) {
			close(there)
			<-free
		}
		return nil
	}
	w.hub.late.Store(&slow)
	done := make(chan struct{})
	go func() { w.names(a, ids.RootInode); close(done) }()
	<-there
	w.names(a, ids.RootInode)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "x"))
	close(free)
	<-done
	w.ok(a.flusher.settle(w.ctx, who))
	if e, err := a.Lookup(w.ctx, who, ids.RootInode, "x"); !errs.Has(err, errs.NotFound) {
		t.Errorf("a removed name leads to %d: %v", e.Attr.Ino, err)
	}
	if got := w.names(a, ids.RootInode); len(got) != 1 {
		t.Errorf("listed: %v", got)
	}
	if _, _, err := a.Create(w.ctx, who, ids.RootInode, "x", 0o644, syscall.O_RDWR|syscall.O_EXCL); err != nil {
		t.Errorf("it cannot be made anew: %v", err)
	}
}

// A process is killed when its changes were made, and before it heard so. The next one makes a
// part of them again.
func TestNextProcessDoesNamesOnce(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	make := func(name string) ids.Inode {
		e, o, err := a.Create(w.ctx, who, ids.RootInode, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		a.Release(e.Attr.Ino, o.Handle, 0, false)
		return e.Attr.Ino
	}
	one, _ := make("a"), make("b")
	_, err := a.Link(w.ctx, who, one, ids.RootInode, "c")
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	// rm a; mv c a. And ln -f a b
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "a"))
	w.ok(a.Rename(w.ctx, who, ids.RootInode, "c", ids.RootInode, "a", 0))
	a.port.last.Store(true)
	go a.Settle(w.ctx)
	w.until(a.port.dead.Load)
	if _, err := w.st.Lookup(ids.RootInode, "a"); err != nil {
		t.Fatal(err)
	}
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.until(func() bool { return !next.root.sess.Replaying() })
	if _, err := w.st.Lookup(ids.RootInode, "a"); err != nil {
		t.Errorf("the file is gone: %v", err)
	}
	if _, err := w.st.GetAttr(one); err != nil {
		t.Errorf("its content too: %v", err)
	}
}

// A session is lost when a shipment has just been answered: counts go below zero, and whoever
// gives such a lease up spins.
func TestLossWhileShipped(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	var ins []*inode
	for i := range 20 {
		ino, fh := w.file(a, fmt.Sprint("f", i))
		a.Release(ino, fh, 0, false)
		ins = append(ins, a.inodes.get(ino))
	}
	w.names(a, ids.RootInode)
	free := w.hold()
	for i, in := range ins {
		_, err := a.Link(w.ctx, who, in.ino, ids.RootInode, fmt.Sprint("g", i))
		w.ok(err)
	}
	held := w.rep.held.Load()
	go a.flusher.flush(w.ctx, who)
	w.until(func() bool { return w.rep.held.Load() > held })
	root := a.inodes.get(ids.RootInode)
	root.mu.Lock() // the first that namesCommitted counts down
	free()
	w.until(func() bool { return a.flushingNames() == 0 })
	time.Sleep(10 * time.Millisecond)
	epoch := a.sess.Epoch()
	go a.sess.Lose(epoch, "a test")
	w.until(func() bool { return a.sess.Epoch() != epoch })
	time.Sleep(50 * time.Millisecond)
	root.mu.Unlock()
	w.until(a.sess.Ready)
	for i, in := range ins {
		in.mu.Lock()
		n := in.changes.Names()
		in.mu.Unlock()
		if n == 0 {
			continue
		}
		t.Errorf("%d changes are not shipped", n)
		w.open(a, in.ino)
		began := time.Now()
		_, err := b.GetAttr(w.ctx, who, in.ino)
		t.Logf("another waited for f%d for %v: %v", i, time.Since(began), err)
		break
	}
}

// A file loses one of two names, and while that is on its way the other: its content is left out of
// a record after which it still has a name.
func TestContentGoesWithItsName(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	ino, fh := w.file(a, "f")
	_, err := a.Link(w.ctx, who, ino, ids.RootInode, "g")
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))
	a.backlog.turn <- struct{}{} // what flushWith does
	w.write(a, ino, fh, 0, []byte("new"))
	a.Release(ino, fh, 0, false)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	taken := a.backlog.takeBatch()
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "g")) // at this moment
	s, _ := a.sess.Current()
	w.ok(a.flusher.flushNames(w.ctx, who, s, taken))
	if at, err := w.st.GetAttr(ino); err != nil || at.Size != 3 {
		t.Errorf("g has %d bytes if this node dies now: %v", at.Size, err)
	}
	<-a.backlog.turn
}

// A program finds a file, another removes it, and the first opens it while that is shipped.
func TestOpenedWhileRemoved(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	ino, fh := w.file(a, "f")
	a.Release(ino, fh, 0, false)
	w.ok(a.flusher.settle(w.ctx, who))
	free := w.hold()
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	in := a.inodes.get(ino)
	go a.flusher.flush(w.ctx, who)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.dead })
	o, err := a.Open(w.ctx, who, ino, syscall.O_RDWR, false)
	free()
	if err != nil {
		return // as it should be
	}
	w.write(a, ino, o.Handle, 0, []byte("new"))
	if err := a.Fsync(w.ctx, who, ino, o.Handle, false); err != nil {
		t.Errorf("fsync: %v", err)
	}
	a.Release(ino, o.Handle, 0, false)
	for range 3 {
		time.Sleep(100 * time.Millisecond)
		err = a.flusher.settle(w.ctx, who)
	}
	if err != nil {
		t.Errorf("the end of any command on this node: %v", err)
	}
}

// stranger is a port that is told once that its node, or the other, is no member: the leader has left.
type stranger struct {
	port
	once atomic.Bool
}

func (p *stranger) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if m == server.MethodApply && p.once.CompareAndSwap(true, false) {
		return nil, errs.Unauthorized.Err()
	}
	return p.port.Call(ctx, to, m, req, data, resp)
}

// The node that was believed to lead is no member any more. Another leads: nothing need be lost.
func TestLeaderHasLeft(t *testing.T) {
	w := newWorld(t)
	p := &stranger{port: port{w.hub, 2}}
	a := w.clientAt(p, 2)
	w.file(a, "f")
	s := a.sess.ID()
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	p.once.Store(true)
	a.flusher.settle(w.ctx, who)
	w.until(a.sess.Ready)
	w.ok(a.flusher.settle(w.ctx, who))
	if _, err := w.st.Lookup(ids.RootInode, "d"); err != nil || a.sess.ID() != s {
		t.Errorf("session %d was %d: %v", a.sess.ID(), s, err)
	}
}

// full has no room.
type full struct{ asked atomic.Int64 }

func (f *full) Put(context.Context, []byte) (ids.BlockName, error) {
	f.asked.Add(1)
	return ids.BlockName{}, errs.NoSpace.Err()
}
func (f *full) PutAgain(ctx context.Context, d []byte) (ids.BlockName, error) {
	return f.Put(ctx, d)
}
func (f *full) Get(context.Context, ids.BlockName) ([]byte, error) { return nil, errs.IO.Err() }

// The next process cannot store what was pending: it tries again, but not all the time.
func TestNextProcessTriesWithPauses(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	_, err = a.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, make([]byte, 100<<10), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, e.Attr.Ino)
	next := w.born(2, w.kill(a))
	f := &full{}
	next.root.cfg.Blocks = f
	next.SetKernel(kern{func(ids.Inode) {}})
	go next.Run(w.ctx)
	w.until(func() bool { return f.asked.Load() > 0 })
	before := f.asked.Load()
	ctx, cancel := context.WithTimeout(w.ctx, time.Second)
	defer cancel()
	_, err = next.GetAttr(ctx, who, ids.RootInode)
	if n := f.asked.Load() - before; n > 100 {
		t.Errorf("%d attempts in a second; the root: %v", n, err)
	}
}

// What was lost counts towards the version of what comes after it.
func TestVersionAfterLoss(t *testing.T) {
	w := newWorld(t)
	g := &gate{port: port{w.hub, 2}}
	a := w.clientAt(g, 2)
	ino, fh := w.file(a, "f")
	a.Release(ino, fh, 0, false)
	w.names(a, ids.RootInode)
	g.shut.Store(true)
	_, err := a.Link(w.ctx, who, ino, ids.RootInode, "g")
	w.ok(err)
	a.sess.Lose(a.sess.Epoch(), "a test")
	g.shut.Store(false)
	w.until(a.sess.Ready)
	fh = w.open(a, ino)
	a.Fsync(w.ctx, who, ino, fh, false) // the loss may be reported once
	w.write(a, ino, fh, 0, []byte("new"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	e, err := a.GetAttr(w.ctx, who, ino)
	w.ok(err)
	if at, err := w.st.GetAttr(ino); err != nil || at.Version != e.Attr.Version {
		t.Errorf("version %d here, %d in the volume: %v", e.Attr.Version, at.Version, err)
	}
}

// An open file was written and removed when the process was killed: it lives on.
func TestNextProcessKeepsOpenFile(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	ino, fh := w.written(a, "old")
	_, err := a.Write(w.ctx, who, ino, fh, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.ok(next.Settle(w.ctx))
	if _, err := w.st.GetAttr(ino); err != nil {
		t.Errorf("a program has it open: %v", err)
	}
}

// A file was written and got a second name when the process was killed. The next one counts one.
func TestNextProcessCountsNames(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	ino, fh := w.written(a, "old")
	_, err := a.Write(w.ctx, who, ino, fh, 0, []byte("new"), vfs.WriteInfo{})
	w.ok(err)
	a.Replied(vfs.OpWrite, ino)
	_, err = a.Link(w.ctx, who, ino, ids.RootInode, "g")
	w.ok(err)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.ok(next.Settle(w.ctx))
	if e, err := next.GetAttr(w.ctx, who, ino); err != nil || e.Attr.Nlink != 2 {
		t.Errorf("%d names, want 2: %v", e.Attr.Nlink, err)
	}
	_, err = next.Write(w.ctx, who, ino, fh, 0, []byte("newest"), vfs.WriteInfo{})
	w.ok(err)
	next.Replied(vfs.OpWrite, ino)
	next.Release(ino, fh, 0, false)
	w.ok(next.Unlink(w.ctx, who, ids.RootInode, "f"))
	w.ok(next.Settle(w.ctx))
	if at, err := w.st.GetAttr(ino); err != nil || at.Size != 6 {
		t.Errorf("g has %d bytes, want 6: %v", at.Size, err)
	}
}

// ln -f a b: the next process leaves the name that was there for a moment only.
func TestNextProcessLeavesNoName(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "a", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	_, err = a.Mknod(w.ctx, who, ids.RootInode, "b", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	w.ok(a.Settle(w.ctx))
	_, err = a.Link(w.ctx, who, e.Attr.Ino, ids.RootInode, "tmp")
	w.ok(err)
	w.ok(a.Rename(w.ctx, who, ids.RootInode, "tmp", ids.RootInode, "b", 0))
	a.port.last.Store(true)
	go a.Settle(w.ctx)
	w.until(a.port.dead.Load)
	next := w.begin(2, w.kill(a))
	w.until(next.Ready)
	w.until(func() bool { return !next.root.sess.Replaying() })
	if _, err := w.st.Lookup(ids.RootInode, "tmp"); err == nil {
		t.Error("tmp is there again")
	}
}

// A node's process is killed again and again; what it had done is there, and no more.
func TestNamesAndKills(t *testing.T) {
	seed := ownSeed(t)
	for i, end := uint64(0), time.Now().Add(time.Duration(many(2, 300))*time.Second); time.Now().Before(end) && !t.Failed(); i++ {
		t.Run(fmt.Sprint(seed+i), func(t *testing.T) { namesAndKills(t, seed+i) })
	}
}

func namesAndKills(t *testing.T, seed uint64) {
	rnd := rand.New(rand.NewPCG(seed, 1))
	w := newWoods(t)
	l, b := w.first(2), w.tree(3)
	type file struct {
		ino  ids.Inode
		data string
		dir  bool
	}
	m := map[string]*file{}
	var open []struct {
		f  *file
		fh uint64
	}
	var did []string
	check := func(c *Tree, who2 string) {
		t.Helper()
		for i := range 8 {
			n := fmt.Sprint("n", i)
			e, err := c.Lookup(w.ctx, who, ids.RootInode, n)
			f := m[n]
			if (f == nil) != errs.Has(err, errs.NotFound) || f != nil && e.Attr.Ino != f.ino {
				t.Fatalf("%s sees %s as %d, %v; want %+v\n%v", who2, n, e.Attr.Ino, err, f, did)
			}
			if f != nil && !f.dir {
				buf := make([]byte, 100)
				k, err := c.Read(w.ctx, who, f.ino, 0, 0, buf)
				c.Replied(vfs.OpRead, f.ino)
				if err != nil || string(buf[:k]) != f.data {
					t.Fatalf("%s reads %q of %s, %v; want %q\n%v", who2, buf[:k], n, err, f.data, did)
				}
			}
			if f != nil {
				c.Forget(f.ino, 1)
			}
		}
	}
	for kills := 0; kills < 8; {
		for range rnd.IntN(12) {
			x, y := fmt.Sprint("n", rnd.IntN(8)), fmt.Sprint("n", rnd.IntN(8))
			fx, fy := m[x], m[y]
			if fx != nil {
				_, err := l.Lookup(w.ctx, who, ids.RootInode, x)
				w.ok(err)
				if rnd.IntN(2) == 0 {
					defer l.Forget(fx.ino, 0)
				}
			}
			switch k := rnd.IntN(8); {
			case k < 2 && fx == nil:
				e, o, err := l.Create(w.ctx, who, ids.RootInode, x, 0o644, syscall.O_RDWR)
				w.ok(err)
				m[x] = &file{ino: e.Attr.Ino}
				if rnd.IntN(2) == 0 {
					open = append(open, struct {
						f  *file
						fh uint64
					}{m[x], o.Handle})
				} else {
					l.Release(e.Attr.Ino, o.Handle, 0, false)
				}
				did = append(did, fmt.Sprint("create ", x, " ", m[x].ino))
			case k == 2 && fx == nil:
				e, err := l.Mkdir(w.ctx, who, ids.RootInode, x, 0o755)
				w.ok(err)
				m[x] = &file{ino: e.Attr.Ino, dir: true}
				did = append(did, "mkdir "+x)
			case k == 3 && fx != nil:
				var err error
				if fx.dir {
					err = l.Rmdir(w.ctx, who, ids.RootInode, x)
				} else {
					err = l.Unlink(w.ctx, who, ids.RootInode, x)
				}
				did = append(did, "remove "+x)
				w.ok(err)
				delete(m, x)
			case k == 4 && fx != nil && fx != fy && (fy == nil || fy.dir == fx.dir):
				did = append(did, "rename "+x+" "+y)
				w.ok(l.Rename(w.ctx, who, ids.RootInode, x, ids.RootInode, y, 0))
				delete(m, x)
				m[y] = fx
			case k == 5 && fx != nil && !fx.dir && fy == nil:
				did = append(did, "link "+x+" "+y)
				_, err := l.Link(w.ctx, who, fx.ino, ids.RootInode, y)
				w.ok(err)
				m[y] = fx
			case len(open) > 0:
				i := rnd.IntN(len(open))
				o := open[i]
				did = append(did, fmt.Sprint("write ", o.f.ino))
				if len(o.f.data) < 90 {
					if _, err := l.Write(w.ctx, who, o.f.ino, o.fh, uint64(len(o.f.data)), []byte("x"), vfs.WriteInfo{}); err != nil {
						t.Fatalf("write: %v\n%v", err, did)
					}
					l.Replied(vfs.OpWrite, o.f.ino)
					o.f.data += "x"
				}
				buf := make([]byte, 100)
				k, err := l.Read(w.ctx, who, o.f.ino, o.fh, 0, buf)
				l.Replied(vfs.OpRead, o.f.ino)
				if err != nil || string(buf[:k]) != o.f.data {
					t.Fatalf("reads %q of open %d, %v; want %q\n%v", buf[:k], o.f.ino, err, o.f.data, did)
				}
				if rnd.IntN(3) == 0 {
					l.Release(o.f.ino, o.fh, 0, false)
					open = slices.Delete(open, i, i+1)
					did = append(did, "and close")
				}
			}
		}
		switch rnd.IntN(4) {
		case 0:
			w.ok(l.Settle(w.ctx))
			did = append(did, "SETTLE")
		case 1:
			check(b, "the other")
			did = append(did, "OTHER")
		case 2:
			l.port.refuse.Store(true)
			fallthrough
		default:
			did = append(did, fmt.Sprint("KILL ", l.port.refuse.Load()))
			kills++
			l = w.begin(2, w.kill(l))
			go func(c chan ids.Inode) {
				for range c {
				}
			}(l.emptied)
			w.until(l.Ready)
			if rnd.IntN(2) == 0 {
				check(l.Tree, "the next")
			}
		}
	}
}

// A node loses its session again and again. What it shows and does then is as the volume has it.
func TestNamesAndLosses(t *testing.T) {
	seed := ownSeed(t)
	rnd := rand.New(rand.NewPCG(seed, 1))
	w := newWorld(t)
	g := &gate{port: port{w.hub, 2}}
	a, b := w.clientAt(g, 2), w.client(3)
	w.names(a, ids.RootInode)
	var did []string
	for end := time.Now().Add(time.Duration(many(3, 300)) * time.Second); time.Now().Before(end) && !t.Failed(); {
		act := func(n int) {
			for range n {
				x, y := fmt.Sprint("n", rnd.IntN(6)), fmt.Sprint("n", rnd.IntN(6))
				ctx, cancel := context.WithTimeout(w.ctx, 30*time.Millisecond)
				var err error
				k := rnd.IntN(6)
				switch k {
				case 0, 1:
					var e vfs.Entry
					var o vfs.Opened
					if e, o, err = a.Create(ctx, who, ids.RootInode, x, 0o644, syscall.O_RDWR); err == nil {
						_, err = a.Write(ctx, who, e.Attr.Ino, o.Handle, 0, []byte(x), vfs.WriteInfo{})
						a.Replied(vfs.OpWrite, e.Attr.Ino)
						a.Release(e.Attr.Ino, o.Handle, 0, false)
					}
				case 2, 3:
					err = a.Unlink(ctx, who, ids.RootInode, x)
				case 4:
					err = a.Rename(ctx, who, ids.RootInode, x, ids.RootInode, y, 0)
				case 5:
					var e vfs.Entry
					if e, err = a.Lookup(ctx, who, ids.RootInode, x); err == nil {
						_, err = a.Link(ctx, who, e.Attr.Ino, ids.RootInode, y)
					}
				}
				cancel()
				did = append(did, fmt.Sprint(k, x, y, " ", errs.ClassOf(err)))
			}
		}
		act(rnd.IntN(10))
		if rnd.IntN(2) == 0 {
			w.ok(a.flusher.settle(w.ctx, who))
		}
		act(rnd.IntN(5))
		w.names(a, ids.RootInode)
		_, err := a.Mkdir(w.ctx, who, ids.RootInode, "lease", 0o755) // to change names for itself
		w.ok(err)
		w.ok(a.Rmdir(w.ctx, who, ids.RootInode, "lease"))
		g.shut.Store(true)
		if rnd.IntN(2) == 0 {
			go a.flusher.flush(w.ctx, who)
			time.Sleep(time.Millisecond)
		}
		act(rnd.IntN(5))
		a.sess.Lose(a.sess.Epoch(), "a test")
		g.shut.Store(false)
		w.until(a.sess.Ready)
		did = append(did, "LOST")
		act(rnd.IntN(3))
		w.ok(a.flusher.settle(w.ctx, who))
		for i := range 6 {
			n := fmt.Sprint("n", i)
			at, err := w.st.Lookup(ids.RootInode, n)
			e, err2 := a.Lookup(w.ctx, who, ids.RootInode, n)
			if e.Attr.Ino != at.Ino || (err == nil) != (err2 == nil) {
				t.Fatalf("%s is %d here, %v, and %d in the volume, %v\n%v", n, e.Attr.Ino, err2, at.Ino, err, did)
			}
			if err != nil {
				continue
			}
			o, err := a.Open(w.ctx, who, at.Ino, syscall.O_RDWR, false)
			if err != nil {
				t.Fatalf("open %s: %v\n%v", n, err, did)
			}
			data := fmt.Sprint(rnd.IntN(1000000) + 1000000)
			w.write(a, at.Ino, o.Handle, 0, []byte(data))
			a.Fsync(w.ctx, who, at.Ino, o.Handle, false) // may report the loss, once
			if err := a.Fsync(w.ctx, who, at.Ino, o.Handle, false); err != nil {
				t.Fatalf("fsync %s: %v\n%v", n, err, did)
			}
			a.Release(at.Ino, o.Handle, 0, false)
			e, err = a.GetAttr(w.ctx, who, at.Ino)
			now, err2 := w.st.GetAttr(at.Ino)
			e.Attr.Atime, e.Attr.Alloc = now.Atime, now.Alloc
			if err != nil || err2 != nil || e.Attr != now {
				t.Fatalf("%s:\n%+v here, %v\n%+v there, %v\n%v", n, e.Attr, err, now, err2, did)
			}
			if rnd.IntN(10) == 0 {
				w.same(b, at.Ino, []byte(data))
			}
		}
	}
}

// Threads on three nodes change names in two directories at once, each name one after the other:
// so the outcome of each step is known.
func TestNamesOfManyThreads(t *testing.T) {
	seed := ownSeed(t)
	w := newWorld(t)
	var cs []*Client
	var gs []*gate
	nodes := []ids.Node{1, 2, 3}
	for _, n := range nodes {
		g := &gate{port: port{w.hub, n}}
		gs, cs = append(gs, g), append(cs, w.clientAt(g, n))
	}
	var dirs []ids.Inode
	for i := range 3 {
		e, err := cs[0].Mkdir(w.ctx, who, ids.RootInode, fmt.Sprint("dir", i), 0o755)
		w.ok(err)
		dirs = append(dirs, e.Attr.Ino)
		for _, c := range cs[1:] { // as who uses a path
			_, err := c.Lookup(w.ctx, who, ids.RootInode, fmt.Sprint("dir", i))
			w.ok(err)
		}
	}
	type name struct {
		mu  sync.Mutex
		dir ids.Inode
		n   string
		ino ids.Inode
		val byte
	}
	var names []*name
	for i := range 36 {
		names = append(names, &name{dir: dirs[i%3], n: fmt.Sprint("n", i)})
	}
	stop := time.Now().Add(time.Duration(many(3, 300)) * time.Second)
	var wg sync.WaitGroup
	var most atomic.Int64
	var ops atomic.Int64
	var bad atomic.Bool
	for th := range 9 {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, uint64(th)))
			c := cs[th%len(cs)]
			fail := func(f string, a ...any) {
				bad.Store(true)
				t.Errorf("%v thread %d at node %d: "+f, append([]any{time.Now().Format("05.000"), th, c.cfg.Self}, a...)...)
			}
			for time.Now().Before(stop) && !bad.Load() {
				i, j := rnd.IntN(len(names)), rnd.IntN(len(names))
				look := false
				switch rnd.IntN(600) {
				case 0:
				case 1, 2, 3, 4, 5, 6:
					look = true
				default: // mostly each node has its own directory
					i, j = i/3*3+th%len(cs), j/3*3+th%len(cs)
				}
				if i == j {
					continue
				}
				x, y := names[min(i, j)], names[max(i, j)]
				x.mu.Lock()
				y.mu.Lock()
				if rnd.IntN(2) == 0 {
					x, y = y, x
				}
				began := time.Now()
				what := ""
				switch k := rnd.IntN(10); {
				case look, k >= 7:
					what = "look"
					e, err := c.Lookup(w.ctx, who, x.dir, x.n)
					if x.ino == 0 && !errs.Has(err, errs.NotFound) || x.ino != 0 && (err != nil || e.Attr.Ino != x.ino) {
						fail("look %s: %d, want %d: %v", x.n, e.Attr.Ino, x.ino, err)
					} else if err == nil {
						buf := []byte{0}
						n, err := c.Read(w.ctx, who, x.ino, 0, 0, buf)
						c.Replied(vfs.OpRead, x.ino)
						if err != nil || n != 1 || buf[0] != x.val {
							fail("read %s (%d): %d bytes, %q, want %q: %v", x.n, x.ino, n, buf, x.val, err)
						}
						c.Forget(x.ino, 1)
					}
				case k == 0:
					what = "list"
					has := map[string]bool{}
					o, err := c.OpenDir(w.ctx, who, x.dir, 0)
					if err == nil {
						err = c.ReadDir(w.ctx, who, x.dir, o.Handle, 0, false, func(e meta.Dirent, _ uint64, _ *vfs.Entry) bool { has[e.Name] = true; return true })
						c.ReleaseDir(x.dir, o.Handle)
					}
					if err != nil || has[x.n] != (x.ino != 0) || y.dir == x.dir && has[y.n] != (y.ino != 0) {
						fail("listed %v; %s is %d, %s is %d: %v", has, x.n, x.ino, y.n, y.ino, err)
					}
				case k == 1 && x.ino != 0:
					what = "open and remove"
					if _, err := c.Lookup(w.ctx, who, x.dir, x.n); err != nil {
						fail("look %s: %v", x.n, err)
						break
					}
					o, err := c.Open(w.ctx, who, x.ino, syscall.O_RDWR, false)
					if err != nil {
						fail("open %s: %v", x.n, err)
						break
					}
					c2 := c
					if rnd.IntN(20) == 0 {
						c2 = cs[rnd.IntN(len(cs))]
					}
					if err := c2.Unlink(w.ctx, who, x.dir, x.n); err != nil {
						fail("unlink %s: %v", x.n, err)
					}
					if rnd.IntN(8) == 0 {
						c.flusher.settle(w.ctx, who)
					}
					buf := []byte{0, 0}
					_, err = c.Write(w.ctx, who, x.ino, o.Handle, 1, []byte("!"), vfs.WriteInfo{})
					c.Replied(vfs.OpWrite, x.ino)
					if err != nil {
						fail("write removed %s: %v", x.n, err)
					}
					n, err := c.Read(w.ctx, who, x.ino, o.Handle, 0, buf)
					c.Replied(vfs.OpRead, x.ino)
					if err != nil || n != 2 || buf[0] != x.val {
						fail("read removed %s (%d): %d bytes, %q, want %q: %v", x.n, x.ino, n, buf, x.val, err)
					}
					c.Release(x.ino, o.Handle, 0, false)
					c.Forget(x.ino, 1)
					x.ino = 0
				case k < 4:
					what = "create"
					e, o, err := c.Create(w.ctx, who, x.dir, x.n, 0o644, syscall.O_RDWR|syscall.O_EXCL)
					switch {
					case x.ino != 0 && !errs.Has(err, errs.Exists), x.ino == 0 && err != nil:
						fail("create %s, which is %d: %v", x.n, x.ino, err)
					case err == nil:
						x.ino, x.val = e.Attr.Ino, byte('a'+rnd.IntN(26))
						if _, err := c.Write(w.ctx, who, x.ino, o.Handle, 0, []byte{x.val}, vfs.WriteInfo{}); err != nil {
							fail("write %v", err)
						}
						c.Replied(vfs.OpWrite, x.ino)
						c.Release(x.ino, o.Handle, 0, false)
					}
				case k < 6:
					what = "unlink"
					err := c.Unlink(w.ctx, who, x.dir, x.n)
					if x.ino == 0 && !errs.Has(err, errs.NotFound) || x.ino != 0 && err != nil {
						fail("unlink %s, which is %d: %v", x.n, x.ino, err)
					}
					x.ino = 0
				case k < 7:
					what = "rename"
					err := c.Rename(w.ctx, who, x.dir, x.n, y.dir, y.n, 0)
					if x.ino == 0 && !errs.Has(err, errs.NotFound) || x.ino != 0 && err != nil {
						fail("rename %s, which is %d, to %s, %d: %v", x.n, x.ino, y.n, y.ino, err)
					}
					if x.ino != 0 {
						y.ino, y.val, x.ino = x.ino, x.val, 0
					}
				}
				ops.Add(1)
				if d := int64(time.Since(began)); d > most.Load() {
					most.Store(d)
					if d > int64(time.Second) {
						t.Logf("%v %s %s %s by %d took %v", time.Now().Format("05.000"), what, x.n, y.n, c.cfg.Self, time.Duration(d))
					}
				}
				x.mu.Unlock()
				y.mu.Unlock()
				if rnd.IntN(2000) == 0 {
					gs[rnd.IntN(len(gs))].mute.Store(true)
				}
				if rnd.IntN(8) == 0 {
					time.Sleep(time.Duration(rnd.IntN(20)) * time.Millisecond)
				}
			}
		})
	}
	wg.Wait()
	t.Logf("%d steps, the longest took %v", ops.Load(), time.Duration(most.Load()))
	if !bad.Load() {
		live := uint64(4)
		for _, n := range names {
			if n.ino != 0 {
				live++
			}
		}
		w.until(func() bool { return w.files() == live })
	}
	for _, c := range cs {
		if err := c.flusher.settle(w.ctx, who); err != nil {
			t.Errorf("settle: %v", err)
		}
		c.inodes.mu.Lock()
		for _, in := range c.inodes.byNumber {
			if in.changes.Names() != 0 || !in.hold.MayName() {
				t.Errorf("inode %d at %d: %d unshipped, %+v", in.ino, c.cfg.Self, in.changes.Names(), in.hold)
			}
		}
		c.inodes.mu.Unlock()
	}
}

// The leader's own node makes files, and so does another. What that makes is not within the reach of
// the first: else all would wait for it when the leader dies.
func TestReachHasNotOthersFiles(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	var ds []ids.Inode
	for i, c := range []*Client{a, b} {
		e, err := c.Mkdir(w.ctx, who, ids.RootInode, fmt.Sprint("d", i), 0o755)
		w.ok(err)
		w.ok(c.flusher.settle(w.ctx, who))
		ds = append(ds, e.Attr.Ino)
	}
	var theirs []ids.Inode
	for i := range 4060 {
		_, err := a.Mknod(w.ctx, who, ds[0], fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
		if i%10 == 0 {
			e, err := b.Mknod(w.ctx, who, ds[1], fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
			w.ok(err)
			theirs = append(theirs, e.Attr.Ino)
		}
		if i%200 == 0 {
			w.ok(a.flusher.settle(w.ctx, who))
		}
	}
	w.ok(a.flusher.settle(w.ctx, who))
	w.ok(b.flusher.settle(w.ctx, who))
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	r, _, err := meta.NewView(snap, w.rep.Space()).Reach()
	w.ok(err)
	n := 0
	for _, ino := range theirs {
		if r.Leases.Covers(ino, server.Write) {
			n++
		}
	}
	t.Logf("%d..%d: %+v", theirs[0], theirs[len(theirs)-1], r.Leases.Write)
	if n > 64 {
		t.Errorf("%d of %d files of another node are within the reach", n, len(theirs))
	}
}
