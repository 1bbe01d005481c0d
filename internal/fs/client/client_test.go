package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// hub carries calls between nodes of one process.
type hub struct {
	sent sync.Map                                                 // by method: *atomic.Int64, how many calls
	cut  atomic.Uint64                                            // the node that no call reaches, nor any message of raft; 0: none is
	away atomic.Uint64                                            // bit n: no call reaches node n, nor comes from it
	late atomic.Pointer[func(from ids.Node, method string) error] // holds answers up, or loses them
	mu   sync.Mutex
	h    map[ids.Node]map[string]func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

	over    bool           // no call is taken any more
	serving sync.WaitGroup // the calls that were
}

// end returns when no call is served any more: not all clients are waited for, and what the leader reads
// is about to be closed. One that a test holds up for good is left.
func (h *hub) end() {
	h.mu.Lock()
	h.over = true
	h.mu.Unlock()
	served := make(chan struct{})
	go func() { h.serving.Wait(); close(served) }()
	select {
	case <-served:
	case <-time.After(2 * time.Second):
	}
}

// port is one node at the hub.
type port struct {
	*hub
	self ids.Node
}

func (p port) Handle(m string, f func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.h[p.self] == nil {
		p.h[p.self] = map[string]func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error){}
	}
	p.h[p.self][m] = f
}
func (p port) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	p.calls(m).Add(1)
	if p.self != to && (uint64(to) == p.cut.Load() || p.away.Load()&(1<<to|1<<p.self) != 0) {
		return nil, errs.Unavailable.Err()
	}
	p.mu.Lock()
	f := p.h[to][m]
	if f == nil || p.over {
		p.mu.Unlock()
		return nil, errs.Unavailable.Err()
	}
	p.serving.Add(1)
	p.mu.Unlock()
	r, d, err := f(ctx, p.self, wire.MustMarshal(req), data)
	p.serving.Done()
	if late := p.late.Load(); late != nil && err == nil {
		err = (*late)(to, m)
	}
	if err != nil {
		return nil, err
	}
	if resp != nil && r != nil {
		b := wire.MustMarshal(r)
		if len(b) > wire.MaxFrame-64<<10 { // as between nodes
			return nil, errs.TooLarge.Err()
		}
		if err := wire.Unmarshal(b, resp); err != nil {
			return nil, err
		}
	}
	return d, nil
}

// calls counts the calls of a method.
func (h *hub) calls(m string) *atomic.Int64 {
	n, _ := h.sent.LoadOrStore(m, new(atomic.Int64))
	return n.(*atomic.Int64)
}

// all is the number of calls for programs so far: not those that keep sessions.
func (h *hub) all() (n int64) {
	h.sent.Range(func(m, v any) bool {
		if m != server.MethodRenew && m != server.MethodRenewSet && m != server.MethodWhere {
			n += v.(*atomic.Int64).Load()
		}
		return true
	})
	return n
}

// noT is the transport of a group of one.
type noT struct{}

func (noT) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }
func (noT) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// blocks keeps content in memory.
type blocks struct {
	m     sync.Map
	mu    sync.Mutex
	since map[ids.BlockName]bool // put since a sweep began; nil: there is none
	gets  atomic.Int64
}

func (b *blocks) Put(_ context.Context, d []byte) (ids.BlockName, error) {
	n := ids.BlockName(sha256.Sum256(d))
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.since != nil {
		b.since[n] = true
	}
	b.m.Store(n, append([]byte(nil), d...))
	return n, nil
}
func (b *blocks) PutWhole(ctx context.Context, d []byte) (ids.BlockName, error) {
	return b.Put(ctx, d)
}

func (b *blocks) PutAgain(ctx context.Context, d []byte) (ids.BlockName, error) {
	return b.Put(ctx, d)
}
func (b *blocks) Get(_ context.Context, n ids.BlockName) ([]byte, error) {
	b.gets.Add(1)
	v, ok := b.m.Load(n)
	if !ok {
		return nil, errs.IO.Err()
	}
	return v.([]byte), nil
}
func (b *blocks) Near(_ context.Context, n ids.BlockName) ([]byte, func(), bool) {
	v, ok := b.m.Load(n)
	if !ok {
		return nil, nil, false
	}
	return v.([]byte), func() {}, true
}

// slowReplica can hold back proposals of operations, or read barriers, as a slow
// majority does.
type slowReplica struct {
	*multiraft.Group
	hold    atomic.Pointer[chan struct{}]
	held    atomic.Int64 // proposals, so far
	barrier atomic.Pointer[chan struct{}]
	sole    atomic.Int64 // clock.Instant until which an earlier server led
}

func (s *slowReplica) Sole() clock.Instant { return clock.Instant(s.sole.Load()) }

func (s *slowReplica) ReadIndex(ctx context.Context) (uint64, error) {
	if h := s.barrier.Load(); h != nil {
		select {
		case <-*h:
		case <-ctx.Done():
			return 0, errs.Interrupted.Err()
		}
	}
	return s.Group.ReadIndex(ctx)
}

func (s *slowReplica) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	h := s.hold.Load()
	c, _ := meta.DecodeCommand(cmd)
	if h == nil || c == nil || len(c.Ops) == 0 {
		return s.Group.Propose(ctx, cmd)
	}
	type o struct {
		r any
		i uint64
		e error
	}
	ch := make(chan o, 1)
	s.held.Add(1)
	go func() { <-*h; r, i, e := s.Group.Propose(context.Background(), cmd); ch <- o{r, i, e} }()
	select { // raft has it, the majority is slow
	case x := <-ch:
		return x.r, x.i, x.e
	case <-ctx.Done():
		return nil, 0, errs.Interrupted.Err()
	}
}

// world is a volume with its leader, real but for the network and the disks.
type world struct {
	t    testing.TB
	ctx  context.Context
	hub  *hub
	rep  *slowReplica
	host *multiraft.Host
	st   server.State
	b    *blocks
	halt context.CancelFunc   // ends the leader's service
	lead []ids.Node           // who may
	tune func(*server.Config) // of the next server; may be nil
}

// logDisk keeps a test's Raft log in memory: on a disk that other tests share, one sync can outlast the client's
// timers. Benchmarks measure the real disk.
func logDisk(t testing.TB) pebblevfs.FS {
	if _, bench := t.(*testing.B); bench {
		return nil
	}
	return pebblevfs.NewMem()
}

func newWorld(t testing.TB) *world { return newTunedWorld(t, nil) }

func newTunedWorld(t testing.TB, tune func(*server.Config)) *world {
	ctx, cancel := context.WithCancel(context.Background())
	h, err := multiraft.New(multiraft.Config{Self: 1, Dir: t.TempDir(), FS: logDisk(t), Memory: 16 << 30, Transport: noT{}, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Bootstrap(ids.RootGroup, []ids.Node{1}); err != nil {
		t.Fatal(err)
	}
	g, err := h.Open(ids.RootGroup, &meta.Machine{})
	if err != nil {
		t.Fatal(err)
	}
	w := &world{t: t, ctx: ctx, hub: &hub{h: map[ids.Node]map[string]func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error){}}, rep: &slowReplica{Group: g}, host: h, st: server.NewState(h.State(), g.Space()), b: &blocks{}, lead: []ids.Node{1}, tune: tune}
	var wg sync.WaitGroup
	wg.Go(func() { h.Run(ctx) })
	t.Cleanup(func() { cancel(); wg.Wait(); w.hub.end(); h.Close() })
	w.serve(&wg)
	return w
}

// serve has a server lead, in place of the one before.
func (w *world) serve(wg *sync.WaitGroup) {
	cfg := server.Config{Self: 1, Group: ids.RootGroup, Replica: w.rep, State: w.st, Peers: port{w.hub, 1}, Blocks: w.b, Log: slog.New(slog.DiscardHandler)}
	if w.tune != nil {
		w.tune(&cfg)
	}
	v := server.New(cfg)
	server.Serve(port{w.hub, 1}, func(ids.Group) *server.Server { return v })
	w.rep.sole.Store(int64(clock.Now()))
	w.rep.Watch(func(multiraft.Status) { v.Nudge() })
	ctx, halt := context.WithCancel(w.ctx)
	w.halt = halt
	wg.Go(func() { v.Run(ctx) })
}

func (w *world) client(n ids.Node) *Client { return w.clientAt(port{w.hub, n}, n) }

// manualClient returns a client without background flushes, so changes stay pending however slow the test is.
func (w *world) manualClient(n ids.Node) *Client {
	c := w.client(n)
	c.flusher.manual.Store(true)
	return c
}

func (w *world) clientAt(p Peers, n ids.Node) *Client {
	c := New(Config{Self: n, Group: ids.RootGroup, Peers: p, Blocks: w.b, Members: func() []ids.Node { return w.lead }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler)})
	Serve(p, func(ids.Group) *Client { return c })
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	return c
}

var who = vfs.Request{}

// until waits for a condition.
func (w *world) until(cond func() bool) {
	w.t.Helper()
	for end := time.Now().Add(30 * time.Second); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			w.t.Fatal("the condition does not come")
		}
	}
}

// file makes and opens one in the root; the leader knows it.
func (w *world) file(c *Client, name string) (ids.Inode, uint64) {
	w.t.Helper()
	e, o, err := c.Create(w.ctx, who, ids.RootInode, name, 0o644, syscall.O_RDWR)
	w.ok(err)
	w.ok(c.flusher.settle(w.ctx, who))
	return e.Attr.Ino, o.Handle
}

func (w *world) write(c *Client, ino ids.Inode, fh, off uint64, data []byte) {
	w.t.Helper()
	_, err := c.Write(w.ctx, who, ino, fh, off, data, vfs.WriteInfo{})
	w.ok(err)
	c.Replied(vfs.OpWrite, ino)
}

func (w *world) open(c *Client, ino ids.Inode) uint64 {
	w.t.Helper()
	o, err := c.Open(w.ctx, who, ino, syscall.O_RDWR, false)
	w.ok(err)
	return o.Handle
}

// hold holds proposals of operations back until free is called.
func (w *world) hold() (free func()) { return withhold(&w.rep.hold) }

func withhold(what *atomic.Pointer[chan struct{}]) (free func()) {
	ch := make(chan struct{})
	what.Store(&ch)
	return func() { what.Store(nil); close(ch) }
}

func (w *world) ok(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) totals() (meta.Usage, error) {
	s := w.host.State().NewSnapshot()
	defer s.Close()
	return meta.NewView(s, w.rep.Space()).Stat()
}

// files returns how many inodes there are, open ones without a name included.
func (w *world) files() uint64 {
	w.t.Helper()
	u, err := w.totals()
	w.ok(err)
	return u.Inodes
}

// Reads of a file that was cut and has grown again since it was shipped.
func TestReadBeyondACut(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, bytes.Repeat([]byte("x"), 20000))
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	for _, size := range []uint64{10, 20000} {
		_, err := c.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetSize, Size: size})
		w.ok(err)
	}
	want := append(bytes.Repeat([]byte("x"), 10), make([]byte, 19990)...)
	for _, off := range []int{0, 9, 10, 4096, 19999} {
		buf := make([]byte, 4096)
		n, err := c.Read(w.ctx, who, ino, fh, uint64(off), buf)
		w.ok(err)
		c.Replied(vfs.OpRead, ino)
		if !bytes.Equal(buf[:n], want[off:min(off+4096, len(want))]) {
			t.Errorf("at %d: %d bytes, wrong", off, n)
		}
	}
}

// More files and more pieces than a log record holds.
func TestFloodIsShipped(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	var inos []ids.Inode
	for i := range meta.MaxOps + 100 {
		e, err := c.Mknod(w.ctx, who, ids.RootInode, fmt.Sprint("f", i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
		inos = append(inos, e.Attr.Ino)
	}
	for _, ino := range inos {
		_, err := c.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
		w.ok(err)
	}
	w.ok(c.Fsync(w.ctx, who, inos[0], 0, false))
	for _, ino := range inos {
		if a, err := w.st.GetAttr(ino); err != nil || a.Mode&0o777 != 0o600 {
			t.Fatalf("inode %d: %o %v", ino, a.Mode, err)
		}
	}
	ino, fh := w.file(c, "scattered")
	buf := make([]byte, 4096)
	for i := range 12000 {
		buf[0], buf[1] = byte(i), byte(i>>8)
		w.write(c, ino, fh, uint64(i)*8192+1<<30, buf)
	}
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
}

func TestTmpfilesGo(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	before, err := w.totals()
	w.ok(err)
	for range 5 {
		e, o, err := c.Tmpfile(w.ctx, who, ids.RootInode, 0o644, syscall.O_RDWR)
		w.ok(err)
		c.Release(e.Attr.Ino, o.Handle, 0, false)
		c.Forget(e.Attr.Ino, 1)
	}
	w.until(func() bool { u, err := w.totals(); return err == nil && u.Inodes == before.Inodes })
}

// An upgrade that a signal interrupts leaves the lock there was.
func TestInterruptedLockKeepsTheOld(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	ino := e.Attr.Ino
	mine := meta.Lock{Kind: meta.LockPosix, Owner: 7, Start: 0, End: 10, Type: syscall.F_RDLCK}
	w.ok(a.SetLock(w.ctx, who, ino, 0, mine, false))
	theirs := mine
	theirs.Owner = 8
	w.ok(b.SetLock(w.ctx, who, ino, 0, theirs, false))
	mine.Type = syscall.F_WRLCK
	ictx, cancel := context.WithTimeout(w.ctx, 100*time.Millisecond)
	defer cancel()
	if err := a.SetLock(ictx, who, ino, 0, mine, true); !errs.Has(err, errs.Interrupted) {
		t.Fatal(err)
	}
	theirs.Type = syscall.F_UNLCK
	w.ok(b.SetLock(w.ctx, who, ino, 0, theirs, false))
	theirs.Type = syscall.F_WRLCK
	if err := b.SetLock(w.ctx, who, ino, 0, theirs, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("beside a's read lock: %v", err)
	}
}

// Who waits for a lock waits apart from those who take a free one, or give one back.
func TestLockWaitersApart(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	ino, waiting := e.Attr.Ino, w.hub.calls(server.MethodAwait)
	l := meta.Lock{Kind: meta.LockFlock, Owner: 7, End: 1<<63 - 1, Type: syscall.F_WRLCK}
	w.ok(a.SetLock(w.ctx, who, ino, 0, l, true))
	if n := waiting.Load(); n != 0 {
		t.Errorf("%d requests for a free lock wait", n)
	}
	had := make(chan error)
	go func() { had <- b.SetLock(w.ctx, who, ino, 0, l, true) }()
	w.until(func() bool { return waiting.Load() == 1 })
	l.Type = syscall.F_UNLCK
	w.ok(a.SetLock(w.ctx, who, ino, 0, l, true))
	w.ok(<-had)
	if n := waiting.Load(); n != 1 {
		t.Errorf("%d requests waited, want 1", n)
	}
}

// Who shares an flock and wants it alone gives it up first, as on Linux, whether it then
// waits or not: else two of them would both wait, or try, for ever.
func TestFlockIsGivenUpForAnother(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	set := func(c *Client, typ uint32, wait bool) error {
		return c.SetLock(w.ctx, who, e.Attr.Ino, 0, meta.Lock{Kind: meta.LockFlock, Owner: 7, Type: typ}, wait)
	}
	w.ok(set(a, syscall.F_RDLCK, false))
	w.ok(set(b, syscall.F_RDLCK, false))
	got := make(chan *Client, 2)
	for _, c := range []*Client{a, b} {
		go func() {
			if err := set(c, syscall.F_WRLCK, true); err != nil {
				t.Error(err)
			}
			got <- c
		}()
	}
	for range 2 {
		select {
		case c := <-got:
			w.ok(set(c, syscall.F_UNLCK, false))
		case <-time.After(30 * time.Second):
			t.Fatal("both wait")
		}
	}
	w.ok(set(a, syscall.F_RDLCK, false))
	w.ok(set(b, syscall.F_RDLCK, false))
	if err := set(a, syscall.F_WRLCK, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("beside another's: %v", err)
	}
	w.ok(set(b, syscall.F_WRLCK, false))
}

// A removal whose caller goes away while the majority is slow: nobody is given
// a lease on the state before it.
func TestAbandonedMutationKeepsItsClaim(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	_, err := a.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	w.names(b, ids.RootInode) // which a had for itself
	free := w.hold()
	s, _ := a.sess.Current()
	actx, cancel := context.WithTimeout(w.ctx, 200*time.Millisecond)
	defer cancel()
	done := make(chan struct{})
	go func() { // a's request, whose connection breaks
		defer close(done)
		var r server.ApplyReply
		port{w.hub, 1}.Call(actx, 1, server.MethodApply, server.ApplyRequest{Caller: a.sess.Caller(s), Seq: 1000, Acked: 1,
			Ops: []meta.Op{{Kind: meta.OpUnlink, Parent: ids.RootInode, Name: "f"}}}, nil, &r)
	}()
	<-actx.Done()
	if _, err := b.Lookup(w.ctx, who, ids.RootInode, "f"); err != nil { // as it is
		t.Error(err)
	}
	if d := b.inodes.get(ids.RootInode); b.names.leadsTo(d, "f", 0) {
		t.Error("the name is cached")
	}
	free()
	<-done
	w.until(func() bool { _, err := w.st.Lookup(ids.RootInode, "f"); return errs.Has(err, errs.NotFound) })
	if _, err := b.Lookup(w.ctx, who, ids.RootInode, "f"); !errs.Has(err, errs.NotFound) {
		t.Errorf("removed, and still seen: %v", err)
	}
}

// A leader that stops in good order is no reason for an operation to fail, nor for its
// being done twice: the next one is asked.
func TestLeaderStopsInTheMiddle(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	free := w.hold()
	made := make(chan error, 1)
	go func() { _, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755); made <- err }()
	w.until(func() bool { return w.hub.calls(server.MethodApply).Load() > 0 })
	w.halt()
	free()
	var wg sync.WaitGroup
	w.serve(&wg)
	if err := <-made; err != nil {
		t.Error(err)
	}
	w.halt()
	wg.Wait()
}

// kern hears of invalidations.
type kern struct{ f func(ino ids.Inode) }

func (k kern) InvalidateInode(ino ids.Inode, _, _ int64) (bool, error)   { k.f(ino); return true, nil }
func (k kern) StorePages(ids.Inode, uint64, [][]byte) error              { return nil }
func (k kern) StalePages() bool                                          { return false }
func (k kern) MapsDirect() bool                                          { return true }
func (k kern) ExpireName(ids.Inode, string) error                        { return nil }
func (k kern) ExpiresAbsences() bool                                     { return true }
func (k kern) Warm([]ids.Inode, uint64) error                            { return nil }
func (k kern) TimesOutNames() bool                                       { return false }
func (k kern) ExpiresNames() bool                                        { return false }
func (k kern) Prune([]ids.Inode) error                                   { return nil }
func (k kern) Visit(ids.Inode, string) error                             { return nil }
func (k kern) AwaitWriteBacks(context.Context, ids.Inode) error          { return nil }
func (k kern) Ending() bool                                              { return false }
func (k kern) KnownSize(ids.Inode) (uint64, error)                       { return 0, syscall.ESTALE }
func (k kern) WakeFutexes(ids.Inode)                                     {}
func (k kern) OverstateSize(ids.Inode, uint64, []uint32) <-chan struct{} { return nil }
func (k kern) CorrectSize(_ context.Context, _ ids.Inode, want uint64) (uint64, error) {
	return want, nil
}
func (k kern) Refresh(context.Context, ids.Inode) (meta.Attr, error) {
	return meta.Attr{}, nil
}

// The kernel fills the page with the end in it up with zeros. A file grows when the kernel
// has what was read before, and no such page; who reads meanwhile waits.
func TestGrowsBetweenReads(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("old"))
	read := func() string {
		b := make([]byte, 10)
		n, err := c.Read(w.ctx, who, ino, fh, 0, b)
		w.ok(err)
		return string(b[:n])
	}
	state := func(f func(in *inode) bool) func() bool {
		return func() bool {
			in := c.inodes.get(ino)
			in.mu.Lock()
			defer in.mu.Unlock()
			return f(in)
		}
	}
	if got := read(); got != "old" {
		t.Fatalf("read %q", got)
	}
	gone, later := make(chan struct{}), make(chan string)
	emptied := sync.OnceFunc(func() {
		if e, err := c.GetAttr(w.ctx, who, ino); err != nil || e.Attr.Size != 3 {
			t.Errorf("emptied when the size was %d: %v", e.Attr.Size, err)
		}
		close(gone)
	})
	c.SetKernel(kern{func(ids.Inode) { emptied() }})
	o, err := c.Open(w.ctx, who, ino, syscall.O_WRONLY|syscall.O_APPEND, false)
	w.ok(err)
	wrote := make(chan error)
	go func() {
		_, err := c.Write(w.ctx, who, ino, o.Handle, 3, []byte(" new"), vfs.WriteInfo{Append: true})
		wrote <- err
	}()
	w.until(state(func(in *inode) bool { return in.hold.Growth.Growing() }))
	go func() { later <- read() }()
	w.until(state(func(in *inode) bool { return in.hold.Growth.Barred() }))
	select {
	case <-gone:
		t.Error("the kernel does not have what was read, and its pages are emptied")
	case <-wrote:
		t.Error("the file grew before the kernel had what was read")
	default:
	}
	c.Replied(vfs.OpRead, ino)
	w.ok(<-wrote)
	<-gone
	if got := <-later; got != "old new" {
		t.Errorf("read %q while the file grew", got)
	}
}

// A program that reads the end of what grows may run late: then the kernel knows of a new end,
// and its page has zeros there. So it gets no page of what is appended to.
func TestReadersOfLogsHaveNoPages(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	c.SetKernel(kern{func(ids.Inode) {}})
	ino, _ := w.file(c, "f")
	direct := func(flags uint32) bool {
		o, err := c.Open(w.ctx, who, ino, flags, false)
		w.ok(err)
		c.Release(ino, o.Handle, 0, false)
		return o.Direct
	}
	if direct(syscall.O_RDONLY) {
		t.Error("a file that nobody appends to")
	}
	if !direct(syscall.O_WRONLY|syscall.O_APPEND) || !direct(syscall.O_RDONLY) {
		t.Error("a reader has pages of a log")
	}
}

// A page that a mapping changes comes back whole, also when a program has written to another
// part of it meanwhile, past the kernel's pages.
func TestPageBringsNothingOldBack(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("aaaaaaaa"))
	_, err := c.Open(w.ctx, who, ino, syscall.O_RDWR, false) // and mapped
	w.ok(err)
	c.SetKernel(kern{func(ids.Inode) { // the page was read before the write, and changed since
		n, err := c.Write(w.ctx, who, ino, 0, 0, []byte("aaaaaaMM"), vfs.WriteInfo{FromCache: true})
		if w.ok(err); n != 8 {
			t.Errorf("%d bytes were taken", n)
		}
		c.Replied(vfs.OpWrite, ino)
	}})
	o, err := c.Open(w.ctx, who, ino, syscall.O_WRONLY, false)
	w.ok(err)
	_, err = c.Write(w.ctx, who, ino, o.Handle, 2, []byte("ww"), vfs.WriteInfo{})
	w.ok(err)
	c.Replied(vfs.OpWrite, ino)
	c.SetKernel(kern{func(ids.Inode) {}})
	b := make([]byte, 8)
	_, err = c.Read(w.ctx, who, ino, fh, 0, b)
	if w.ok(err); string(b) != "aawwaaMM" {
		t.Errorf("%q", b)
	}
}

// Pages of mappings are written back as fast as they are shipped: no reply comes while more
// is pending than may be. When the session is lost they are not waited for.
func TestMappedPagesAreHeldBack(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	defer w.hold()()
	s, _ := c.sess.Current()
	over := make(chan struct{})
	go func() {
		defer close(over)
		piece := make([]byte, 1<<20)
		for off := uint64(0); c.sess.Epoch() == s.Epoch; off += uint64(len(piece)) {
			_, err := c.Write(w.ctx, who, ino, fh, off, piece, vfs.WriteInfo{FromCache: true})
			if full := c.backlog.full(); err == nil && full && c.sess.Epoch() == s.Epoch {
				t.Errorf("%d MiB are pending, and more may come", c.backlog.bytes.Load()>>20)
				return
			}
			c.Replied(vfs.OpWrite, ino)
		}
	}()
	w.until(c.backlog.full)
	c.sess.Lose(s.Epoch, "a test")
	<-over
}

// A file grows beside reads of its other pages.
func TestGrowsBesideReads(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	page := os.Getpagesize()
	w.write(c, ino, fh, 0, make([]byte, page+1))
	o, err := c.Open(w.ctx, who, ino, syscall.O_RDWR|syscall.O_APPEND, false)
	w.ok(err)
	_, err = c.Read(w.ctx, who, ino, fh, 0, make([]byte, page))
	w.ok(err)
	_, err = c.Write(w.ctx, who, ino, o.Handle, 0, []byte("more"), vfs.WriteInfo{Append: true})
	w.ok(err) // else it waits until w.ctx ends
}

// Nothing is promised to the kernel between its emptying and the lease's end.
func TestNoPromiseWhileRevoked(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, make([]byte, 100))
	var invals atomic.Int64
	a.SetKernel(kern{func(ids.Inode) { invals.Add(1) }})
	free := w.hold() // the ship of the revocation waits
	opened := make(chan uint64)
	go func() { opened <- w.open(b, ino) }()
	w.until(func() bool { return invals.Load() > 0 })
	e, err := a.GetAttr(w.ctx, who, ino)
	w.ok(err)
	if e.Until != 0 && invals.Load() == 1 {
		t.Error("a promise that no invalidation follows")
	}
	free()
	<-opened
}

// The kernel takes the size in the reply to a create whatever it has learnt since
// it asked: of a file that was there already, it may not rely on it.
func TestNoPromiseWithACreateOfWhatIsThere(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, make([]byte, 100))
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_WRONLY)
	w.ok(err)
	if e.Attr.Ino != ino || o.Handle == 0 || e.Attr.Size != 100 || e.Until != 0 {
		t.Errorf("%+v", e)
	}
}

// Two revocations at once, the first of which waits for the kernel: the second
// waits for it, and what is granted after both stays.
func TestOneRevocationAtATime(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	in := a.inodes.get(ino)
	var calls atomic.Int64
	busy := make(chan struct{})
	a.SetKernel(kern{func(ids.Inode) {
		if calls.Add(1) == 1 {
			<-busy // a large file, or a page that a request has locked
		}
	}})
	var wg sync.WaitGroup
	over := make(chan server.Held, 2)
	revoke := func() {
		h, err := a.leases.revoke(w.ctx, who, in)
		if err != nil {
			t.Error(err)
		}
		over <- h
	}
	wg.Go(revoke)
	w.until(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return calls.Load() == 1 && in.hold.Revoking() && !in.hold.Gated()
	})
	wg.Go(revoke)
	w.write(a, ino, fh, 0, []byte("through the open gate"))
	if len(over) > 0 {
		t.Error("the second revocation did not wait")
	}
	close(busy)
	wg.Wait()
	s, _ := a.sess.Current()
	a.sess.Release(s, <-over)
	w.write(a, ino, fh, 0, []byte("under a new lease"))
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.hold.Mode() != server.Write {
		t.Error("the new lease was dropped")
	}
}

// A directory handle on the root outlives the sweep of what is idle.
func TestRootStaysAfterSweep(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	o, err := a.OpenDir(w.ctx, who, ids.RootInode, 0)
	w.ok(err)
	ls := func() (n int) {
		w.ok(a.ReadDir(w.ctx, who, ids.RootInode, o.Handle, 0, false, func(meta.Dirent, uint64, *vfs.Entry) bool { n++; return true }))
		return
	}
	ls()
	a.sweeper.sweep(w.ctx, a.inodes.get(ids.RootInode), 0)
	ls()
	_, err = b.Mknod(w.ctx, who, ids.RootInode, "new", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	if n := ls(); n != 1 {
		t.Errorf("%d entries, want 1", n)
	}
}

// What was pending under a session that was lost is not done under the next.
func TestShipEndsWithItsSession(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("AAAA"))
	s, _ := a.sess.Current()
	taken := a.backlog.takeBatch()
	ops, err := a.flusher.pack(w.ctx, s, &taken, taken.Files)
	w.ok(err)
	a.sess.Lose(s.Epoch, "the node stood still between two steps of a ship")
	w.until(a.sess.Ready)
	theirs := w.open(b, ino)
	w.write(b, ino, theirs, 0, []byte("BBBB"))
	w.ok(b.Fsync(w.ctx, who, ino, theirs, false))
	if _, _, _, err := a.sess.Apply(w.ctx, who, s, ops, session.Options{}); !errs.Has(err, errs.IO) {
		t.Errorf("the ship of the lost session: %v", err)
	}
	if err := a.Fsync(w.ctx, who, ino, fh, false); !errs.Has(err, errs.IO) {
		t.Errorf("fsync of the lost change: %v", err)
	}
	buf := make([]byte, 4)
	_, err = b.Read(w.ctx, who, ino, theirs, 0, buf)
	w.ok(err)
	b.Replied(vfs.OpRead, ino)
	if string(buf) != "BBBB" {
		t.Errorf("BBBB, made durable, is now %s", buf)
	}
}

// FuzzCalls gives the volume's server, which leads, and a client with a session
// any request: it is answered or refused, and both go on.
func FuzzCalls(f *testing.F) {
	w := newWorld(f)
	c := w.client(2)
	call := server.Caller{Group: ids.RootGroup}
	for _, q := range []any{call, server.RecallRequest{}, server.TakeoverRequest{}, map[int]any{1: call, 2: 1 << 62, 3: []byte("x"), 4: []any{1, -1}}} {
		f.Add(wire.MustMarshal(q))
	}
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, req []byte) {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		for _, node := range []ids.Node{1, 2} {
			w.hub.mu.Lock()
			hs := maps.Clone(w.hub.h[node])
			w.hub.mu.Unlock()
			for _, h := range hs {
				h(ctx, 2, req, nil)
				h(ctx, 9, req, nil) // a node without a session
			}
		}
		for end := time.Now().Add(30 * time.Second); !c.sess.Ready(); time.Sleep(time.Millisecond) { // a takeover that it believed may end its session, for a while
			if time.Now().After(end) {
				t.Fatal("the client has no session any more")
			}
		}
	})
}

// While writers take turns on a file, who only looks at it is served.
func TestReaderAmongWritersIsServed(t *testing.T) {
	w := newWorld(t)
	writers := []*Client{w.client(1), w.client(2)}
	reader := w.client(3)
	ino, _ := w.file(writers[0], "f")
	stop := make(chan struct{})
	var turns atomic.Int64
	var wg sync.WaitGroup
	for i, c := range writers {
		fh := w.open(c, ino)
		wg.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				if _, err := c.Write(w.ctx, who, ino, fh, uint64(i), []byte{1}, vfs.WriteInfo{}); err != nil {
					t.Error(err)
					return
				}
				c.Replied(vfs.OpWrite, ino)
				turns.Add(1)
			}
		})
	}
	for range 20 {
		before := turns.Load()
		w.until(func() bool { return turns.Load() > before+2 })
		_, err := reader.Lookup(w.ctx, who, ids.RootInode, "f")
		if err != nil {
			t.Error(err)
			break
		}
	}
	close(stop)
	wg.Wait()
}
