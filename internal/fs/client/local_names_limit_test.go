package client

import (
	"context"
	"fmt"

	"math/rand/v2"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// ice is the port of a node that can be cut off by halves, or stand still: then what it has sent, and what
// is sent to it, arrives when it goes on, however long ago the sender gave up.
type ice struct {
	port
	refuse  atomic.Bool // changes do not get there
	refused atomic.Int64
	last    atomic.Bool                   // the next change does, and the node is dead before it hears so
	slow    atomic.Pointer[chan struct{}] // until it is closed changes are on their way
	still   atomic.Pointer[chan struct{}] // and so is all else
	sent    atomic.Int64                  // changes that were slow
	late    atomic.Int64                  // of these: have arrived
}

type answer struct {
	r   any
	d   []byte
	err error
}

// later has f done when ch is closed, whether or not somebody still waits for the answer.
func later(ctx context.Context, ch *chan struct{}, f func(ctx context.Context) answer) answer {
	if ch == nil {
		return f(ctx)
	}
	got := make(chan answer, 1)
	go func() { <-*ch; got <- f(context.WithoutCancel(ctx)) }()
	select {
	case a := <-got:
		return a
	case <-ctx.Done():
		return answer{err: errs.Unavailable.Err()}
	}
}

func (p *ice) Handle(m string, f func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)) {
	p.port.Handle(m, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		a := later(ctx, p.still.Load(), func(ctx context.Context) answer {
			r, d, err := f(ctx, from, req, data)
			return answer{r, d, err}
		})
		return a.r, a.d, a.err
	})
}

func (p *ice) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	ch := p.still.Load()
	if m == server.MethodApply {
		if p.refuse.Load() {
			p.refused.Add(1)
			return nil, errs.Unavailable.Err()
		}
		if p.last.CompareAndSwap(true, false) {
			p.port.Call(ctx, to, m, req, data, resp)
			p.away.Or(1 << p.self)
			return nil, errs.Unavailable.Err()
		}
		if slow := p.slow.Load(); slow != nil {
			p.sent.Add(1)
			ch = slow
		}
	}
	if ch == nil {
		return p.port.Call(ctx, to, m, req, data, resp)
	}
	a := later(ctx, ch, func(ctx context.Context) answer {
		var r any
		if resp != nil {
			r = reflect.New(reflect.TypeOf(resp).Elem()).Interface() // nobody may be waiting for it
		}
		d, err := p.port.Call(ctx, to, m, req, data, r)
		if m == server.MethodApply {
			p.late.Add(1)
		}
		return answer{r, d, err}
	})
	if a.err == nil && resp != nil {
		reflect.ValueOf(resp).Elem().Set(reflect.ValueOf(a.r).Elem())
	}
	return a.d, a.err
}

// stock gets a node numbers for as many files as it may hold, twice: one ship on its way, and the next.
func (w *world) stock(c *Client) {
	w.t.Helper()
	for range 2*maxRecord/journal.Cost(&meta.Op{Kind: meta.OpCreate})/reserveNumbers + 1 {
		if !c.backlog.getNumbers(w.ctx, who) {
			w.t.Fatal("no numbers")
		}
	}
}

// fill has a node make names in a directory, 0, 1, 2 and so on, until it may hold no more that are
// not shipped, and returns how many.
func (w *world) fill(c *Client, dir ids.Inode) (n int) {
	w.t.Helper()
	for ; !c.backlog.full(); n++ {
		_, err := c.Mknod(w.ctx, who, dir, fmt.Sprint(n), syscall.S_IFREG|0o644, 0)
		w.ok(err)
	}
	if n < 100 {
		w.t.Fatalf("%d names are as many as a node may hold", n)
	}
	return n
}

// first demands that the names are the first of those that fill has made, and returns how many.
func (w *world) first(names []string) int {
	w.t.Helper()
	names = slices.Sorted(slices.Values(names))
	for i := range names {
		if _, there := slices.BinarySearch(names, fmt.Sprint(i)); !there {
			w.t.Fatalf("of %d names the one made as number %d is not there", len(names), i)
		}
	}
	return len(names)
}

// Four nodes have made as many names as they may hold, each in a directory of its own. One dies after its
// first ship, one is cut off, one is cut off while another node lists its directory, and one stands still
// with its ship on the way, and its directory is listed too.
func TestMostNamesUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	b := w.client(2)
	const dead, cut, wanted, still = 0, 1, 2, 3
	type node struct {
		*Client
		p       *ice
		dir     ids.Inode
		n       int
		session ids.Session
		why     atomic.Pointer[string]
	}
	var nodes []*node
	for i := range 4 {
		n := &node{p: &ice{port: port{w.hub, ids.Node(3 + i)}}}
		n.Client = w.clientAt(n.p, n.p.self)
		n.cfg.SetAside = func(r lostfound.Rest, _ []lostfound.File) { n.why.Store(&r.Why) }
		e, err := n.Mkdir(w.ctx, who, ids.RootInode, fmt.Sprint("d", i), 0o755)
		w.ok(err)
		w.ok(n.flusher.settle(w.ctx, who))
		n.dir, n.session = e.Attr.Ino, n.sess.ID()
		w.stock(n.Client)
		nodes = append(nodes, n)
	}
	ice := make(chan struct{})
	thaw := sync.OnceFunc(func() { close(ice) })
	defer thaw()
	for i, n := range nodes {
		if i == still {
			n.p.slow.Store(&ice)
		} else {
			n.p.refuse.Store(true)
		}
		n.n = w.fill(n.Client, n.dir)
	}
	nodes[still].p.still.Store(&ice)
	nodes[dead].p.last.Store(true)
	nodes[dead].p.refuse.Store(false)
	w.until(func() bool { return w.hub.away.Load() != 0 && nodes[still].p.sent.Load() > 0 })
	w.hub.away.Or(1<<nodes[cut].p.self | 1<<nodes[wanted].p.self)
	began := time.Now()
	for _, i := range []int{wanted, still} {
		if got := w.first(w.names(b, nodes[i].dir)); got != 0 {
			t.Errorf("node %d has shipped nothing, and %d names are there", i, got)
		}
	}
	if got := w.first(w.names(b, nodes[dead].dir)); got == 0 || got > nodes[dead].n {
		t.Errorf("%d names of %d that the dead node had made, and shipped in part", got, nodes[dead].n)
	}
	if d := time.Since(began); d > server.Term+4*time.Second {
		t.Errorf("the others waited for %v", d)
	}
	w.isAway(nodes[cut].p.self, true)
	for _, n := range nodes[1:] {
		n.p.refuse.Store(false)
	}
	w.hub.away.Store(1 << nodes[dead].p.self)
	nodes[still].p.still.Store(nil)
	nodes[still].p.slow.Store(nil)
	thaw()

	n := nodes[cut]
	w.until(n.sess.Ready)
	w.ok(n.flusher.settle(w.ctx, who))
	if got := w.first(w.names(b, n.dir)); got != n.n || n.sess.ID() != n.session {
		t.Errorf("nobody wanted what it had, and %d names of %d are there; session %d was %d", got, n.n, n.sess.ID(), n.session)
	}
	w.until(func() bool { return nodes[still].p.late.Load() == nodes[still].p.sent.Load() })
	for _, i := range []int{wanted, still} {
		n := nodes[i]
		w.until(func() bool { return n.sess.ID() != n.session && n.sess.Ready() })
		if err := n.FsyncDir(w.ctx, who, n.dir, 0, false); !errs.Has(err, errs.IO) {
			t.Errorf("node %d: %d names were lost, and fsync says %v", i, n.n, err)
		}
		if why := n.why.Load(); why == nil || !strings.Contains(*why, "made") {
			t.Errorf("node %d: nobody can learn which names were lost: %v", i, why)
		}
		_, err := n.Mkdir(w.ctx, who, n.dir, "after", 0o755)
		w.ok(err)
		for _, c := range []*Client{n.Client, b} {
			if got := w.names(c, n.dir); !slices.Equal(got, []string{"after"}) {
				t.Errorf("node %d sees %d names where another has seen that there are none", c.cfg.Self, len(got)-1)
			}
		}
	}
}

// A node lists a directory in which another has made as many names as it may hold, and the other's
// kernel goes by each of them.
func TestRecallOfMostNames(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	w := newWorld(t)
	p := &ice{port: port{w.hub, 2}}
	a, b := w.clientAt(p, 2), w.client(3)
	k := &naming{kern: kern{func(ids.Inode) {}}}
	a.SetKernel(k)
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	w.ok(a.flusher.settle(w.ctx, who))
	session := a.sess.ID()
	w.stock(a)
	way := make(chan struct{})
	p.slow.Store(&way)
	n := w.fill(a, d.Attr.Ino)
	began, listed := time.Now(), make(chan []string, 1)
	go func() { listed <- w.names(b, d.Attr.Ino) }()
	expired := map[string]bool{}
	w.until(func() bool {
		k.mu.Lock()
		defer k.mu.Unlock()
		for _, name := range k.expired {
			expired[name] = true
		}
		k.expired = nil
		in := a.inodes.get(d.Attr.Ino)
		in.mu.Lock()
		defer in.mu.Unlock()
		return len(expired) > 0 && !in.hold.Fading()
	})
	p.slow.Store(nil)
	close(way) // only now anything of it is shipped
	if got := w.first(<-listed); got != n {
		t.Errorf("%d names of %d", got, n)
	}
	if took := time.Since(began); took > server.Term {
		t.Errorf("it took %v", took)
	}
	for i := range n {
		if !expired[fmt.Sprint(i)] {
			t.Fatalf("the kernel goes by name %d of %d", i, n)
		}
	}
	if a.sess.ID() != session {
		t.Errorf("session %d was %d", a.sess.ID(), session)
	}
}

// A process is killed at many moments while a program makes thousands of files: between two of them, with
// one made of which the program has not heard, with a ship done of which the process has not, and when it
// could ship nothing for so long that the program waits. Each file is there once, and is the one that the
// program was told of.
func TestKilledAmongCreates(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	seed := ownSeed(t)
	for i := range uint64(many(1, 100)) {
		t.Run(fmt.Sprint(seed+i), func(t *testing.T) {
			t.Parallel() // each mostly waits
			killedAmongCreates(t, seed+i)
		})
	}
}

func killedAmongCreates(t *testing.T, seed uint64) {
	rnd := rand.New(rand.NewPCG(seed, 2))
	w := newWoods(t)
	l := w.first(2)
	session := l.root.sess.ID()
	var told []ids.Inode
	create := func(ctx context.Context, req vfs.Request) (ids.Inode, error) {
		e, err := l.Mknod(ctx, req, ids.RootInode, fmt.Sprint(len(told)), syscall.S_IFREG|0o644, 0)
		return e.Attr.Ino, err
	}
	more := func(n int) {
		for ; n > 0; n-- {
			ino, err := create(w.ctx, who)
			w.ok(err)
			told = append(told, ino)
		}
	}
	for kill := range 9 { // more are taken for a process that dies of what it finds
		more(1 + rnd.IntN(300))
		ctx, cancel := context.WithCancel(w.ctx)
		asked, waits := uint64(0), make(chan struct{})
		switch kill % 4 {
		case 0:
			close(waits)
		case 1:
			asked = uint64(1 + kill)
			_, err := create(ctx, resentRequest(l.memory, asked))
			w.ok(err)
			close(waits)
		case 2:
			l.port.last.Store(true)
			go l.Settle(ctx)
			w.until(l.port.dead.Load)
			close(waits)
		case 3:
			w.stock(l.root)
			l.port.refuse.Store(true)
			more(1)
			go l.Settle(ctx)
			w.until(func() bool { // no ship makes room from here on: this one has begun, and does not end
				return l.root.flushingNames() > 0
			})
			for !l.root.backlog.full() {
				more(1)
			}
			asked = uint64(1 + kill)
			req := resentRequest(l.memory, asked)
			go func() {
				defer close(waits)
				if _, err := create(ctx, req); err == nil {
					t.Error("more names are pending than may be")
				}
			}()
		}
		left := w.kill(l)
		cancel()
		<-waits
		l = w.begin(2, left)
		go func(c chan ids.Inode) {
			for range c {
			}
		}(l.emptied)
		if asked != 0 { // the kernel asks the next one
			ino, err := create(w.ctx, resentRequest(l.memory, asked))
			w.ok(err)
			told = append(told, ino)
		}
	}
	w.ok(l.Settle(w.ctx))
	if now := l.root.sess.ID(); now != session {
		t.Errorf("session %d was %d", now, session)
	}
	for i, ino := range told {
		if at, err := w.st.Lookup(ids.RootInode, fmt.Sprint(i)); err != nil || at.Ino != ino {
			t.Fatalf("file %d of %d is inode %d, its program was told %d: %v", i, len(told), at.Ino, ino, err)
		}
	}
	w.until(func() bool { return w.files() == uint64(len(told))+1 })
	t.Logf("%d files", len(told))
}

// The numbers for new files run out while the leader cannot be asked. The program waits, and gets none that is
// another node's.
func TestNumbersRunOut(t *testing.T) {
	w := newWorld(t)
	p := &ice{port: port{w.hub, 2}}
	cs, dirs := []*Client{w.clientAt(p, 2), w.client(3)}, []ids.Inode{}
	for i, c := range cs {
		e, err := c.Mkdir(w.ctx, who, ids.RootInode, fmt.Sprint("d", i), 0o755)
		w.ok(err)
		w.ok(c.flusher.settle(w.ctx, who))
		dirs = append(dirs, e.Attr.Ino)
		c.backlog.mu.Lock()
		c.backlog.numbers = nil
		c.backlog.mu.Unlock()
		if !c.backlog.getNumbers(w.ctx, who) { // those of the second come after those of the first
			t.Fatal("no numbers")
		}
	}
	const left, files = 3, 10
	a, session := cs[0], cs[0].sess.ID()
	a.backlog.mu.Lock()
	a.backlog.numbers[0].next = a.backlog.numbers[0].end - left
	a.backlog.mu.Unlock()
	p.refuse.Store(true)
	made := make(chan error, files)
	go func() {
		for i := range files {
			_, err := a.Mknod(w.ctx, who, dirs[0], fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
			made <- err
		}
	}()
	w.until(func() bool { return len(made) >= left })
	refused := p.refused.Load()
	w.until(func() bool { return p.refused.Load() > refused+2 })
	if n := len(made); n != left {
		t.Errorf("%d files are made with %d numbers", n, left)
	}
	p.refuse.Store(false)
	for range files {
		w.ok(<-made)
	}
	for i := range files {
		_, err := cs[1].Mknod(w.ctx, who, dirs[1], fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
	}
	w.ok(a.flusher.settle(w.ctx, who))
	w.ok(cs[1].flusher.settle(w.ctx, who))
	for _, d := range dirs {
		if n := w.first(w.names(cs[1], d)); n != files {
			t.Errorf("%d of %d files are there", n, files)
		}
	}
	if n := w.files(); n != 3+2*files || a.sess.ID() != session {
		t.Errorf("%d inodes, want %d; session %d was %d", n, 3+2*files, a.sess.ID(), session)
	}
}

// A node makes a file in a directory at the moment in which another removes the directory, puts an empty one
// in its place, or moves it. The file is there, or the directory was gone.
func TestDirectoryGoesMeanwhile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	var wins [2]int
	for i := range many(30, 3000) {
		top := fmt.Sprint("p", i)
		p, err := a.Mkdir(w.ctx, who, ids.RootInode, top, 0o755)
		w.ok(err)
		d, err := a.Mkdir(w.ctx, who, p.Attr.Ino, "d", 0o755)
		w.ok(err)
		_, err = b.Lookup(w.ctx, who, ids.RootInode, top)
		w.ok(err)
		_, err = b.Lookup(w.ctx, who, p.Attr.Ino, "d")
		w.ok(err)
		_, err = b.Mkdir(w.ctx, who, p.Attr.Ino, "e", 0o755)
		w.ok(err)
		_, err = a.Mkdir(w.ctx, who, d.Attr.Ino, "x", 0o755) // it is a's again, and this is not shipped
		w.ok(err)
		w.ok(a.Rmdir(w.ctx, who, d.Attr.Ino, "x"))
		made, over := make(chan error, 1), make(chan struct{})
		go func() {
			if i%5 == 4 {
				<-over
			}
			time.Sleep(time.Duration(i%5) * turnFor / 2) // it takes the other about so long
			_, err := a.Mknod(w.ctx, who, d.Attr.Ino, "f", syscall.S_IFREG|0o644, 0)
			made <- err
		}()
		var gone error
		at := "d"
		switch i % 3 {
		case 0:
			gone = b.Rmdir(w.ctx, who, p.Attr.Ino, "d")
		case 1:
			gone = b.Rename(w.ctx, who, p.Attr.Ino, "e", p.Attr.Ino, "d", 0)
		case 2:
			w.ok(b.Rename(w.ctx, who, p.Attr.Ino, "d", p.Attr.Ino, "moved", 0))
			gone, at = errs.NotEmpty.Err(), "moved"
		}
		close(over)
		err = <-made
		switch {
		case err == nil && errs.Has(gone, errs.NotEmpty):
			wins[0]++
			for _, c := range []*Client{a, b} {
				e, err := c.Lookup(w.ctx, who, p.Attr.Ino, at)
				w.ok(err)
				if e.Attr.Ino != d.Attr.Ino || !slices.Equal(w.names(c, d.Attr.Ino), []string{"f"}) {
					t.Errorf("%d: node %d does not see what was made in %s", i, c.cfg.Self, at)
				}
			}
			if err := b.Rmdir(w.ctx, who, ids.RootInode, top); !errs.Has(err, errs.NotEmpty) {
				t.Errorf("%d: the parent is removed: %v", i, err)
			}
		case errs.Has(err, errs.NotFound) && gone == nil:
			wins[1]++
		default:
			t.Fatalf("%d: one makes a file in a directory: %v; another removes the directory: %v", i, err, gone)
		}
	}
	t.Logf("%d files were made, %d directories were gone", wins[0], wins[1])
}

// locking is a kernel in which a program has a directory locked for as long as it waits for an answer about
// a name there.
type locking struct {
	kern
	dirs   sync.Map     // ids.Inode: *sync.RWMutex
	waited atomic.Int64 // names that could not be expired at once
}

func (k *locking) ExpiresNames() bool { return true }

func (k *locking) lock(dir ids.Inode) *sync.RWMutex {
	m, _ := k.dirs.LoadOrStore(dir, new(sync.RWMutex))
	return m.(*sync.RWMutex)
}

func (k *locking) ExpireName(dir ids.Inode, _ string) error {
	m := k.lock(dir)
	if !m.TryLock() {
		k.waited.Add(1)
		m.Lock()
	}
	m.Unlock()
	return nil
}

// A program looks a directory up that another node has, which wants the directory that it is in: each node
// recalls names of the other that are locked until the other gets its answer.
func TestLookupsThatWaitForEachOther(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	ka, kb := &locking{kern: kern{func(ids.Inode) {}}}, &locking{kern: kern{func(ids.Inode) {}}}
	a.SetKernel(ka)
	b.SetKernel(kb)
	mkdir := func(c *Client, dir ids.Inode, name string) ids.Inode {
		e, err := c.Mkdir(w.ctx, who, dir, name, 0o755)
		w.ok(err)
		return e.Attr.Ino
	}
	up := mkdir(a, ids.RootInode, "up")
	below := mkdir(a, up, "below")
	for _, x := range []struct {
		dir  ids.Inode
		name string
	}{{ids.RootInode, "up"}, {up, "below"}} {
		_, err := b.Lookup(w.ctx, who, x.dir, x.name)
		w.ok(err)
	}
	time.Sleep(sharedFor) // each is one node's again
	for _, x := range []struct {
		c   *Client
		dir ids.Inode
	}{{a, up}, {b, below}} {
		in := x.c.inodes.get(x.dir)
		in.mu.Lock()
		in.names.promised.ended = 0 // long ago
		in.mu.Unlock()
		mkdir(x.c, x.dir, "x")
		in.mu.Lock()
		if !in.names.promised.hold() || !in.holds(x.c.sess, server.Write) {
			t.Errorf("node %d has no names to expire", x.c.cfg.Self)
		}
		in.mu.Unlock()
	}
	ka.lock(up).RLock()
	kb.lock(up).Lock()
	kb.lock(below).Lock()
	began := time.Now()
	var wg sync.WaitGroup
	wg.Go(func() {
		defer ka.lock(up).RUnlock()
		if e, err := a.Lookup(w.ctx, who, up, "below"); err != nil || e.Attr.Ino != below {
			t.Errorf("it leads to %d: %v", e.Attr.Ino, err)
		}
	})
	wg.Go(func() {
		defer kb.lock(up).Unlock()
		defer kb.lock(below).Unlock()
		if err := b.Rename(w.ctx, who, below, "x", up, "y", 0); err != nil {
			t.Error(err)
		}
	})
	wg.Wait()
	took := time.Since(began)
	t.Logf("it took %v; %d and %d names waited", took, ka.waited.Load(), kb.waited.Load())
	if took > 4*overlap {
		t.Errorf("it took %v", took)
	}
	if ka.waited.Load() == 0 || kb.waited.Load() == 0 {
		t.Error("the nodes did not wait for each other")
	}
	for _, c := range []*Client{a, b} {
		if got := w.names(c, up); !slices.Equal(got, []string{"below", "x", "y"}) {
			t.Errorf("node %d sees %v", c.cfg.Self, got)
		}
	}
}

// Many files of one directory are made on one node, and listed and removed on another: that takes few messages,
// and not more time and memory for each of them than for the first.
func TestManyFilesOfOneDirectory(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	files := many(10_000, 100_000)
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	heap := func() uint64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return m.HeapAlloc
	}
	cpu := func() time.Duration { // unlike the wall clock, it does not depend on the machine's load
		var u syscall.Rusage
		w.ok(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	before, began, sent := heap(), cpu(), w.hub.all()
	step := func(what string, messages int) {
		t.Helper()
		took, more, calls := cpu()-began, int64(heap()-before), w.hub.all()-sent
		t.Logf("%d files %s: %v, %d messages, %d MiB in all", files, what, took, calls, more>>20)
		if took > time.Duration(files)*time.Millisecond || calls > int64(messages) || more > int64(files)*4<<10+64<<20 {
			t.Errorf("%s with more than %d messages, or a millisecond of CPU time or 4 KiB for each", what, messages)
		}
		began, sent = cpu(), w.hub.all()
	}
	for i := range files {
		e, err := a.Mknod(w.ctx, who, d.Attr.Ino, fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
		a.Forget(e.Attr.Ino, 1)
	}
	step("made", files/10)
	names := w.names(b, d.Attr.Ino)
	if len(names) != files {
		t.Fatalf("%d of %d are listed", len(names), files)
	}
	step("listed", files/10)
	for _, name := range names {
		e, err := b.Lookup(w.ctx, who, d.Attr.Ino, name)
		w.ok(err)
		w.ok(b.Unlink(w.ctx, who, d.Attr.Ino, name))
		b.Forget(e.Attr.Ino, 1)
	}
	w.ok(b.Rmdir(w.ctx, who, ids.RootInode, "d"))
	w.until(func() bool { return w.files() == 1 })
	step("removed", 2*files) // each has a lease to be given up
}
