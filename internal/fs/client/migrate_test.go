package client

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/handoff"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// puppetMain is a process that makes the calls that it is told, one on a line, and answers with an errno and a result.
func puppetMain() {
	if os.Getenv("UNUM_TEST_PUPPET") == "" {
		return
	}
	var mapped []byte
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		f := strings.Fields(in.Text())
		n := func(i int) int { v, _ := strconv.Atoi(f[i]); return v }
		var out any = "-"
		var err error
		switch f[0] {
		case "open":
			out, err = unix.Open(f[1], n(2), 0o644)
		case "close":
			err = unix.Close(n(1))
		case "dup":
			out, err = unix.Dup(n(1))
		case "unlink":
			err = unix.Unlink(f[1])
		case "link":
			err = unix.Link(f[1], f[2])
		case "write":
			_, err = unix.Pwrite(n(1), []byte(f[2]), 0)
		case "read":
			b := make([]byte, 100)
			var got int
			got, err = unix.Pread(n(1), b, 0)
			out = string(b[:max(got, 0)])
		case "map":
			mapped, err = unix.Mmap(n(1), 0, 1<<20, unix.PROT_READ, unix.MAP_SHARED)
		case "load":
			out = mapped[n(1)]
		case "await": // until the mapping's first word is not 0, with a timeout in seconds or without
			var timeout *unix.Timespec
			if n(1) > 0 {
				timeout = &unix.Timespec{Sec: int64(n(1))}
			}
			if _, _, en := unix.Syscall6(unix.SYS_FUTEX, uintptr(unsafe.Pointer(&mapped[0])), 0, 0, uintptr(unsafe.Pointer(timeout)), 0, 0); en != 0 {
				err = en
			}
		case "store": // fills a range of a file with one byte, through a mapping that stays
			var b []byte
			b, err = unix.Mmap(n(1), int64(n(2)), n(3), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
			for i := range b {
				b[i] = byte(n(4))
			}
		case "flock":
			err = unix.Flock(n(1), n(2))
		case "fcntl":
			err = unix.FcntlFlock(uintptr(n(1)), n(2), &unix.Flock_t{Type: int16(n(3)), Start: int64(n(4)), Len: int64(n(5))})
		case "helper": // as a shell does it
			err = exec.Command("flock", "-n", f[1]).Run()
		}
		en, is := err.(syscall.Errno)
		if err != nil && !is {
			en = syscall.EINVAL
		}
		fmt.Println(int(en), out)
	}
	os.Exit(0)
}

// puppet is such a process.
type puppet struct {
	t    testing.TB
	pid  int
	in   io.Writer
	out  *bufio.Scanner
	kill func()
}

// puppet starts one, which has the files from descriptor 3 on.
func (w *world) puppet(files ...*os.File) *puppet {
	w.t.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.ExtraFiles = files
	cmd.Env = append(os.Environ(), "UNUM_TEST_PUPPET=1", "GODEBUG=asyncpreemptoff=1")
	in, err := cmd.StdinPipe()
	w.ok(err)
	out, err := cmd.StdoutPipe()
	w.ok(err)
	w.ok(cmd.Start())
	p := &puppet{t: w.t, pid: cmd.Process.Pid, in: in, out: bufio.NewScanner(out), kill: sync.OnceFunc(func() { cmd.Process.Kill(); cmd.Wait() })}
	w.t.Cleanup(p.kill)
	return p
}

func (p *puppet) try(call ...any) (string, syscall.Errno) {
	fmt.Fprintln(p.in, call...)
	if !p.out.Scan() {
		return "", syscall.ESRCH
	}
	en, out, _ := strings.Cut(p.out.Text(), " ")
	n, _ := strconv.Atoi(en)
	return out, syscall.Errno(n)
}

func (p *puppet) do(call ...any) string {
	p.t.Helper()
	out, en := p.try(call...)
	if en != 0 {
		p.t.Fatalf("%v: %v", call, en)
	}
	return out
}

func (p *puppet) open(path string, flags int) int {
	p.t.Helper()
	fd, _ := strconv.Atoi(p.do("open", path, flags))
	return fd
}

// lock takes l through fd.
func (p *puppet) lock(fd int, l handoff.Lock, wait bool) (en syscall.Errno) {
	how, typ, cmd, length := unix.LOCK_SH, unix.F_RDLCK, unix.F_SETLK, l.End-l.Start+1
	if l.Write {
		how, typ = unix.LOCK_EX, unix.F_WRLCK
	}
	if l.Kind == handoff.OFD {
		cmd = unix.F_OFD_SETLK
	}
	if l.End == meta.LockEnd {
		length = 0
	}
	if wait {
		cmd++
	} else {
		how |= unix.LOCK_NB
	}
	if l.Kind == handoff.Flock {
		_, en = p.try("flock", fd, how)
	} else {
		_, en = p.try("fcntl", fd, cmd, typ, l.Start, length)
	}
	return en
}

func (p *puppet) gets(fd int, l handoff.Lock, wait bool, want syscall.Errno) {
	p.t.Helper()
	if en := p.lock(fd, l, wait); en != want {
		p.t.Fatalf("%+v: errno %d (%v), want %d", l, en, en, want)
	}
}

// is reports whether a thread is the process's.
func (p *puppet) is(thread uint32) bool {
	_, err := os.Stat(fmt.Sprintf("/proc/%d/task/%d", p.pid, thread))
	return err == nil
}

func (p *puppet) info(fd int, key string) uint64 {
	p.t.Helper()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/fdinfo/%d", p.pid, fd))
	_, rest, _ := strings.Cut(string(b), "\n"+key+":")
	var n uint64
	if _, serr := fmt.Sscan(rest, &n); err != nil || serr != nil {
		p.t.Fatal(err, serr)
	}
	return n
}

func (p *puppet) descriptors(fds ...int) (ds []handoff.Descriptor) {
	for _, fd := range fds {
		ds = append(ds, handoff.Descriptor{PID: p.pid, FD: fd, Ino: ids.Inode(p.info(fd, "ino"))})
	}
	return ds
}

// host is a node's tree behind a real mount.
type host struct {
	*Tree
	dir string
}

func (h *host) at(name string) string { return filepath.Join(h.dir, name) }

func (w *woods) node(n ids.Node) *host {
	w.t.Helper()
	testenv.Root(w.t, "to mount")
	h := &host{w.tree(n), w.t.TempDir()}
	m := fusefs.New(fusefs.Config{Dir: h.dir, Tree: h.Tree, Guard: true})
	h.SetKernel(m)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		if err := m.Run(ctx); err != nil {
			w.t.Error(err)
		}
	})
	w.t.Cleanup(func() { cancel(); wg.Wait() })
	select {
	case <-m.Ready():
	case <-time.After(30 * time.Second):
		w.t.Fatal("not mounted")
	}
	return h
}

// loseSession has a node go on with another session, which ends the old one.
func (w *woods) loseSession(h *host) {
	old := h.root.sess.ID()
	h.root.sess.Lose(h.root.sess.Epoch(), "the test says so")
	w.until(func() bool { return h.Ready() && h.root.sess.ID() != old })
}

// logged returns the locks that the root volume's log has on a file.
func (w *woods) logged(ino ids.Inode) []meta.Lock {
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	locks, err := meta.NewView(snap, w.rep.Space()).Locks(ino)
	w.ok(err)
	return locks
}

// holder is a process with one lock on the file "f".
type holder struct {
	*puppet
	on *host
	fd int
}

func (w *woods) holder(on *host) holder {
	p := w.puppet()
	return holder{p, on, p.open(on.at("f"), unix.O_RDWR|unix.O_CREAT)}
}

// listed returns its lock, which has to be like want.
func (w *woods) listed(h holder, want handoff.Lock) []handoff.Lock {
	w.t.Helper()
	ds := h.descriptors(h.fd)
	locks, err := h.on.Locks(w.ctx, ds)
	w.ok(err)
	if want.Descriptor, want.Session = ds[0], h.on.root.sess.ID(); len(locks) == 1 {
		want.Owner = locks[0].Owner
	}
	if !slices.Equal(locks, []handoff.Lock{want}) {
		w.t.Fatalf("%+v, want %+v", locks, want)
	}
	return locks
}

func eachLock(t *testing.T, f func(t *testing.T, l handoff.Lock)) {
	for kind, name := range []string{handoff.Posix: "posix", handoff.Flock: "flock", handoff.OFD: "ofd"} {
		for _, write := range []bool{false, true} {
			l := handoff.Lock{Kind: handoff.Kind(kind), Write: write, Start: 5, End: 9}
			if l.Kind == handoff.Flock {
				l.Start, l.End = 0, meta.LockEnd
			}
			t.Run(fmt.Sprint(name, " write=", write), func(t *testing.T) { f(t, l) })
		}
	}
}

// A lock goes to and fro, and some moves are given up, while on each node a process tries to get it all
// the time, and one waits for it. None does before its last holder has ended.
func TestLockIsNeverFreeInAMove(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	eachLock(t, func(t *testing.T, l handoff.Lock) {
		w := newWoods(t)
		nodes := []*host{w.node(2), w.node(3), w.node(4)}
		h := w.holder(nodes[0])
		h.gets(h.fd, l, false, 0)
		ino := h.descriptors(h.fd)[0].Ino

		var over atomic.Bool
		var wg sync.WaitGroup
		var tries [3]atomic.Int64
		alone := l
		alone.Write = true
		for i, n := range nodes {
			r := w.holder(n)
			wg.Go(func() {
				for ; !over.Load(); tries[i].Add(1) {
					if en := r.lock(r.fd, alone, false); en != syscall.EAGAIN && !over.Swap(true) {
						t.Errorf("who tries on node %d: errno %d", i, en)
					}
					time.Sleep(time.Millisecond) // the others are to get a processor
				}
			})
		}
		waiter, had := w.holder(nodes[2]), make(chan syscall.Errno, 1)
		go func() { had <- waiter.lock(waiter.fd, alone, true) }()
		w.until(func() bool { return w.hub.calls(server.MethodAwait).Load() > 0 })
		defer func() { over.Store(true); wg.Wait() }()
		tried := func() { // by each, wholly after this moment
			t.Helper()
			for i := range tries {
				n := tries[i].Load()
				w.until(func() bool { return tries[i].Load() > n+1 || over.Load() })
			}
			if over.Load() || len(had) > 0 {
				t.Fatal("the lock was free")
			}
		}

		for round := range 12 {
			to := nodes[0]
			if h.on == to {
				to = nodes[1]
			}
			locks := w.listed(h, l)
			c := w.holder(to)
			drop, forget := to.Inherit(locks, c.is)
			c.gets(c.fd, l, l.Kind != handoff.OFD, 0)
			tried()
			switch round % 3 {
			case 0: // given up
				c.kill()
			case 1:
				w.ok(drop(w.ctx))
				if now := w.logged(ino); len(now) != 1 || now[0].Session != to.root.sess.ID() {
					t.Fatalf("after the drop: %+v", now)
				}
				tried()
				h.kill()
				h = c
			case 2: // killed first
				h.kill()
				tried()
				w.ok(drop(w.ctx))
				h = c
			}
			forget()
			w.until(func() bool { return len(w.logged(ino)) <= 1 })
			tried()
		}
		over.Store(true)
		wg.Wait()
		h.kill()
		select {
		case en := <-had:
			if en != 0 {
				t.Errorf("who has waited: %v", en)
			}
		case <-time.After(30 * time.Second):
			t.Error("something is left of the lock")
		}
	})
}

func TestLockOfALostSessionIsNotInherited(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	eachLock(t, func(t *testing.T, l handoff.Lock) {
		w := newWoods(t)
		a, b := w.node(2), w.node(3)
		h, c := w.holder(a), w.holder(b)
		h.gets(h.fd, l, false, 0)
		drop, forget := b.Inherit(w.listed(h, l), c.is)
		w.loseSession(a)
		c.gets(c.fd, l, true, syscall.ENOLCK) // though it is free
		w.refused(drop(w.ctx), errs.NotFound)
		forget()
		_, err := a.Locks(w.ctx, h.descriptors(h.fd))
		w.refused(err, errs.IO)
		c.gets(c.fd, l, true, 0)
	})
}

// One of the two nodes loses its session while both have the lock.
func TestLockOutlivesEitherNode(t *testing.T) {
	t.Parallel()
	l := handoff.Lock{Kind: handoff.Flock, Write: true, End: meta.LockEnd}
	w := newWoods(t)
	a, b, third := w.node(2), w.node(3), w.node(4)
	h, c, rival := w.holder(a), w.holder(b), w.holder(third)
	h.gets(h.fd, l, false, 0)
	locks := w.listed(h, l)
	drop, _ := b.Inherit(locks, c.is)
	stranger := w.holder(b)
	stranger.gets(stranger.fd, l, false, syscall.EAGAIN)
	c.gets(c.fd, l, true, 0)
	c.gets(c.open(b.at("f"), unix.O_RDWR), l, true, syscall.EAGAIN) // there is one successor
	_, forget := third.Inherit(locks, rival.is)
	rival.gets(rival.fd, l, true, syscall.EAGAIN) // and nobody waits for it
	forget()
	w.loseSession(b)
	w.refused(drop(w.ctx), errs.NotFound)
	rival.gets(rival.fd, l, false, syscall.EAGAIN)

	c = w.holder(b)
	drop, _ = b.Inherit(w.listed(h, l), c.is)
	c.gets(c.fd, l, true, 0)
	w.loseSession(a)
	rival.gets(rival.fd, l, false, syscall.EAGAIN)
	w.ok(drop(w.ctx))
	rival.gets(rival.fd, l, false, syscall.EAGAIN)
}

// What a node has locked in its cache only is inherited, and its cache does not bring back what was succeeded.
func TestLocksOfTheCacheAreInherited(t *testing.T) {
	t.Parallel()
	l := handoff.Lock{Kind: handoff.Posix, Write: true, Start: 5, End: 9}
	w := newWoods(t)
	a, b := w.node(2), w.node(3)
	h, c := w.holder(a), w.holder(b)
	ino := h.descriptors(h.fd)[0].Ino
	fh := w.open(a.root, ino)
	own := func(l handoff.Lock) {
		w.locksHere(a.root, ino, fh)
		asked := w.hub.calls(server.MethodLock).Load()
		if h.gets(h.fd, l, false, 0); w.hub.calls(server.MethodLock).Load() != asked {
			t.Fatal("the leader was asked")
		}
	}
	own(l)
	locks := w.listed(h, l)
	more := handoff.Lock{Kind: handoff.Posix, Write: true, Start: 20, End: 20}
	own(more) // after the list: only the recall ships it
	more.Descriptor, more.Session, more.Owner = locks[0].Descriptor, locks[0].Session, locks[0].Owner
	drop, _ := b.Inherit(append(locks, more), c.is)
	c.gets(c.fd, more, true, 0)
	c.gets(c.fd, l, true, 0)
	w.locksHere(a.root, ino, fh) // it knows of both holders
	w.ok(drop(w.ctx))
	h.gets(h.fd, l, false, syscall.EAGAIN)
	h.kill()
	w.ok(a.Settle(w.ctx))
	if now := w.logged(ino); len(now) != 2 || now[0].Session != b.root.sess.ID() || now[1].Session != b.root.sess.ID() {
		t.Errorf("%+v", now)
	}
}

// Who makes a copy closes the files that it has mapped when the locks are taken already.
func TestCopyKeepsItsLocksAtAClose(t *testing.T) {
	l := handoff.Lock{Kind: handoff.Posix, Write: true, End: meta.LockEnd}
	w := newWoods(t)
	a, b := w.node(2), w.node(3)
	h, c := w.holder(a), w.holder(b)
	h.gets(h.fd, l, false, 0)
	locks := w.listed(h, l)
	drop, _ := b.Inherit(locks, c.is)
	c.gets(c.fd, l, true, 0)
	c.do("close", c.fd)
	w.refused(drop(w.ctx), errs.NotFound) // the predecessor keeps it

	drop, _ = b.Inherit(w.listed(h, l), c.is)
	c.gets(c.open(b.at("f"), unix.O_RDWR), l, true, 0)
	c.do("close", c.open(b.at("f"), unix.O_RDONLY))
	w.ok(drop(w.ctx))
	h.gets(h.fd, l, false, syscall.EAGAIN)
	c.do("close", c.open(b.at("f"), unix.O_RDONLY)) // now it is the program that closes
	h.gets(h.fd, l, false, 0)
}

// Many locks of two processes, among those of a stranger, on a file of another volume than the root.
func TestLocksAreTiedToDescriptors(t *testing.T) {
	const v = ids.Volume(3)
	w := newWoods(t, v)
	a, b := w.node(2), w.node(3)
	_, err := a.Mount(w.ctx, who, ids.RootInode, "v", v)
	w.ok(err)
	p, q, stranger := w.puppet(), w.puppet(), w.puppet()
	f := a.at("v/f")
	idle := p.open(a.at("v/idle"), unix.O_RDWR|unix.O_CREAT)
	w.ok(a.Settle(w.ctx))
	calls := w.hub.all()
	if locks, err := a.Locks(w.ctx, p.descriptors(idle)); err != nil || len(locks) > 0 || w.hub.all() != calls {
		t.Fatalf("of a file that nobody has locked: %+v, %v, %d calls", locks, err, w.hub.all()-calls)
	}
	wr, path, rd, ofd, shell := p.open(f, unix.O_WRONLY|unix.O_CREAT), p.open(f, unix.O_PATH), p.open(f, unix.O_RDONLY), p.open(f, unix.O_RDWR), p.open(f, unix.O_RDWR)
	dup, _ := strconv.Atoi(p.do("dup", ofd))
	other := q.open(f, unix.O_RDWR)
	want := []handoff.Lock{
		{Descriptor: p.descriptors(wr)[0], Kind: handoff.Posix, Write: true, Start: 0, End: 0},
		{Descriptor: p.descriptors(rd)[0], Kind: handoff.Posix, Start: 2, End: 3},
		{Descriptor: q.descriptors(other)[0], Kind: handoff.Posix, Start: 2, End: 3},
		{Descriptor: p.descriptors(ofd)[0], Kind: handoff.OFD, Start: 2, End: 3},
		{Descriptor: p.descriptors(ofd)[0], Kind: handoff.OFD, Write: true, Start: 9, End: meta.LockEnd},
	}
	for _, l := range want {
		map[int]*puppet{p.pid: p, q.pid: q}[l.PID].gets(l.FD, l, false, 0)
	}
	stranger.gets(stranger.open(f, unix.O_RDWR), want[1], false, 0)
	if _, err := exec.LookPath("flock"); err == nil {
		p.do("helper", shell)
		want = append(want, handoff.Lock{Descriptor: p.descriptors(shell)[0], Kind: handoff.Flock, Write: true, End: meta.LockEnd})
	}
	all := append(p.descriptors(idle, path, wr, rd, ofd, dup, shell), q.descriptors(other)...)
	var locks []handoff.Lock
	for range 2 { // looking ends none
		locks, err = a.Locks(w.ctx, all)
		w.ok(err)
		got := slices.Clone(locks)
		for i := range got {
			got[i].Session, got[i].Owner = 0, 0
		}
		if len(got) != len(want) || slices.ContainsFunc(want, func(l handoff.Lock) bool { return !slices.Contains(got, l) }) {
			t.Fatalf("%+v\nwant %+v", got, want)
		}
	}

	copies, fds := map[int]*puppet{p.pid: w.puppet(), q.pid: w.puppet()}, map[handoff.Descriptor]int{}
	drop, _ := b.Inherit(locks, func(thread uint32) bool { return copies[p.pid].is(thread) || copies[q.pid].is(thread) })
	for _, l := range slices.Backward(locks) {
		c := copies[l.PID]
		if fds[l.Descriptor] == 0 {
			fds[l.Descriptor] = c.open(b.at("v/f"), unix.O_RDWR)
		}
		c.gets(fds[l.Descriptor], l, true, 0)
	}
	w.ok(drop(w.ctx))
	if locks, err := a.Locks(w.ctx, all); err != nil || len(locks) > 0 {
		t.Errorf("left behind: %+v, %v", locks, err)
	}

	// Only a mapping holds these.
	for _, kind := range []handoff.Kind{handoff.Flock, handoff.OFD} {
		m, name := w.puppet(), a.at(fmt.Sprint("mapped", kind))
		fd := m.open(name, unix.O_RDWR|unix.O_CREAT)
		m.gets(fd, handoff.Lock{Kind: kind, End: meta.LockEnd}, false, 0)
		m.do("map", fd)
		m.do("close", fd)
		_, err = a.Locks(w.ctx, []handoff.Descriptor{{PID: m.pid, FD: -1}})
		w.refused(err, errs.NotSupported)
		_, err = a.Locks(w.ctx, m.descriptors(m.open(name, unix.O_RDWR)))
		w.refused(err, errs.NotSupported)
	}
}

// arrive gives a new process a removed file that another one has open, as who makes a copy does it.
func (w *woods) arrive(h holder, to *host, write bool) holder {
	w.t.Helper()
	ino := h.descriptors(h.fd)[0].Ino
	w.ok(h.on.Pass(w.ctx, []ids.Inode{ino}))
	c := holder{puppet: w.puppet(), on: to}
	f, err := to.Reopen(w.ctx, to.dir, ino, write)
	w.ok(err)
	flags := unix.O_RDONLY
	if write {
		flags = unix.O_RDWR
	}
	c.fd = c.open(fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd()), flags)
	w.ok(f.Close())
	link, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", c.pid, c.fd))
	if err != nil || link != f.Name()+" (deleted)" || filepath.Dir(link) != to.dir {
		w.t.Fatalf("it is shown as %q, %v", link, err)
	}
	if got := c.descriptors(c.fd)[0].Ino; got != ino || c.info(c.fd, "mnt_id") != c.info(c.open(to.dir, unix.O_PATH), "mnt_id") {
		w.t.Fatalf("inode %d, was %d; or another mount", got, ino)
	}
	if _, en := c.try("open", f.Name(), unix.O_RDONLY); en != syscall.ENOENT {
		w.t.Fatalf("by its name: errno %d", en)
	}
	return c
}

// closed waits until the leader knows that a node has closed a file.
func (w *woods) closed(h *host, shown ids.Inode) {
	in := h.Tree.at(numbered(shown)).inodes.get(numbered(shown))
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.open.count == 0 && in.open.closing == nil })
}

func TestRemovedFileMoves(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	for name, open := range map[string]func(w *woods, p *puppet, a, b *host) int{
		"never shipped": func(w *woods, p *puppet, a, b *host) int {
			fd := p.open(a.at("f"), unix.O_RDWR|unix.O_CREAT)
			p.do("unlink", a.at("f"))
			return fd
		},
		"never named": func(w *woods, p *puppet, a, b *host) int { return p.open(a.dir, unix.O_RDWR|unix.O_TMPFILE) },
		"removed where it goes": func(w *woods, p *puppet, a, b *host) int {
			p.do("close", p.open(b.at("d/f"), unix.O_RDWR|unix.O_CREAT)) // alone there, it removes names by itself
			fd := p.open(a.at("d/f"), unix.O_RDWR)
			w.closed(b, p.descriptors(fd)[0].Ino)
			p.do("unlink", b.at("d/f"))
			w.ok(b.Settle(w.ctx))
			return fd
		},
		"in another volume": func(w *woods, p *puppet, a, b *host) int {
			fd := p.open(a.at("v/f"), unix.O_RDWR|unix.O_CREAT)
			p.do("unlink", a.at("v/f"))
			return fd
		},
		"with another name": func(w *woods, p *puppet, a, b *host) int {
			fd := p.open(a.at("f"), unix.O_RDWR|unix.O_CREAT)
			p.do("link", a.at("f"), a.at("g"))
			p.do("unlink", a.at("f"))
			p.do("close", p.open(b.at("g"), unix.O_RDONLY))
			return fd
		},
	} {
		t.Run(name, func(t *testing.T) {
			const v = ids.Volume(3)
			w := newWoods(t, v)
			a, b := w.node(2), w.node(3)
			_, err := a.Mount(w.ctx, who, ids.RootInode, "v", v)
			w.ok(err)
			_, err = b.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
			w.ok(err)
			w.ok(b.Settle(w.ctx))
			files := w.files()
			h := holder{puppet: w.puppet(), on: a}
			h.fd = open(w, h.puppet, a, b)
			ino := h.descriptors(h.fd)[0].Ino
			l := handoff.Lock{Kind: handoff.Flock, Write: true, End: meta.LockEnd}
			h.gets(h.fd, l, false, 0)
			for round, to := range []*host{b, a, b, a, b} {
				text := fmt.Sprint("round", round)
				h.do("write", h.fd, text)
				locks, err := h.on.Locks(w.ctx, h.descriptors(h.fd))
				w.ok(err)
				w.arrive(h, to, false).kill() // given up
				w.closed(to, ino)
				c := w.arrive(h, to, true)
				drop, _ := to.Inherit(locks, c.is)
				c.gets(c.fd, l, true, 0)
				w.ok(drop(w.ctx))
				if round == 2 && name == "with another name" {
					c.do("unlink", a.at("g"))
					w.ok(a.Settle(w.ctx))
				}
				if round == 2 {
					w.loseSession(h.on)
				}
				h.kill()
				w.closed(h.on, ino)
				if h = c; h.do("read", h.fd) != text {
					t.Fatalf("%q, want %q", h.do("read", h.fd), text)
				}
				h.do("write", h.fd, "ROUND")
				w.ok(h.on.Settle(w.ctx))
				if _, err := w.st.GetAttr(numbered(ino)); err != nil && numbered(ino).Volume() == 0 {
					t.Fatal(err)
				}
			}
			h.kill()
			w.closed(b, ino)
			w.until(func() bool { return w.files() == files })
			_, err = a.Reopen(w.ctx, a.dir, ino, false)
			w.refused(err, errs.NotFound)
		})
	}
}

// The name by which the daemon opens a file leads nowhere for others, also while the kernel has it.
func TestOnlyTheDaemonOpensByNumber(t *testing.T) {
	w := newWoods(t)
	a := w.node(2)
	h := w.holder(a)
	e := errand{name: ".unum-moved-known", ino: h.descriptors(h.fd)[0].Ino}
	defer a.errands.begin(&e)()
	w.ok(unix.Stat(a.at(e.name), new(unix.Stat_t)))
	if _, en := h.try("open", a.at(e.name), unix.O_RDONLY); en != syscall.ENOENT {
		t.Errorf("errno %d", en)
	}
	_, err := a.Reopen(w.ctx, a.dir, ids.RootInode, false)
	w.refused(err, errs.IsDir)
	_, err = a.Reopen(w.ctx, a.dir, ids.Synthetic, false)
	w.refused(err, errs.Invalid)
	w.refused(a.Pass(w.ctx, []ids.Inode{12345}), errs.NotFound)
}
