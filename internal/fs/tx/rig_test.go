package tx

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
)

type handler = func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)

// cluster has real replicas, servers and managers for three volumes. Its network, disks and blocks are in memory.
type cluster struct {
	*testing.T
	nodes  []*node
	blocks *blocks
	quota  atomic.Uint64
	hidden atomic.Uint64                                                       // a volume that no node can read
	local  atomic.Bool                                                         // every node reads its own replicas
	onStep atomic.Pointer[func(v ids.Volume, c *meta.TxCommand, applied bool)] // around each proposal
	stop   func()
	run    func(func(context.Context) error)

	// A client reports closed files in the background, also after it has stopped. No handler may outlive the databases.
	serving sync.RWMutex
}

var volumes = []ids.Volume{0, 1, 2}

type node struct {
	*Manager
	c        *cluster
	id       ids.Node
	disk     *disk.Mem
	handlers sync.Map
	off      atomic.Bool
	breaks   atomic.Int32 // how many more writes to its streams fail
}

type blocks struct{ sync.Map }

func (b *blocks) Put(_ context.Context, _ ids.Volume, data []byte) (ids.BlockName, error) {
	name := ids.BlockName(sha256.Sum256(data))
	b.Store(name, data)
	return name, nil
}

func (b *blocks) Get(_ context.Context, name ids.BlockName) ([]byte, error) {
	if data, ok := b.Load(name); ok {
		return data.([]byte), nil
	}
	return nil, errs.IO.Err()
}

func (n *node) reaches(to ids.Node) bool { return !n.off.Load() && !n.c.nodes[to-1].off.Load() }

func (n *node) Handle(method string, h handler) { n.handlers.Store(method, h) }

func (n *node) Call(ctx context.Context, to ids.Node, method string, req any, _ []byte, resp any) ([]byte, error) {
	if !n.c.serving.TryRLock() {
		return nil, errs.Unavailable.Err()
	}
	defer n.c.serving.RUnlock()
	if h, ok := n.c.nodes[to-1].handlers.Load(method); ok && n.reaches(to) {
		if r, _, err := h.(handler)(ctx, n.id, wire.MustMarshal(req), nil); n.reaches(to) {
			if err == nil && resp != nil {
				err = wire.Unmarshal(wire.MustMarshal(r), resp)
			}
			return nil, err
		}
	}
	return nil, errs.Unavailable.Err()
}

func (n *node) Send(to ids.Node, msg []byte) error {
	if !n.reaches(to) {
		return nil
	}
	return n.c.nodes[to-1].cfg.Host.Receive(n.id, bytes.Clone(msg))
}

type streamHandler = func(context.Context, ids.Node, net.Conn)

func (n *node) HandleStream(service string, h streamHandler) { n.handlers.Store(service, h) }

func (n *node) Dial(_ context.Context, to ids.Node, service string) (net.Conn, error) {
	h, ok := n.c.nodes[to-1].handlers.Load(service)
	if !ok || !n.reaches(to) {
		return nil, errs.Unavailable.Err()
	}
	here, there := net.Pipe()
	n.c.run(func(ctx context.Context) error { h.(streamHandler)(ctx, n.id, there); return nil })
	return stream{here, n, to}, nil
}

type stream struct {
	net.Conn
	from *node
	to   ids.Node
}

func (s stream) Write(b []byte) (int, error) {
	if !s.from.reaches(s.to) || s.from.breaks.Load() > 0 && s.from.breaks.Add(-1) >= 0 {
		return 0, net.ErrClosed
	}
	return s.Conn.Write(b)
}

// Holds has each of three nodes read one volume from the others, although all have its replica.
func (n *node) Holds(v ids.Volume) bool {
	return (v == 0 || uint64(v) != n.c.hidden.Load()) && (len(n.c.nodes) < 3 || n.c.local.Load() || uint64(v) != uint64(n.id)%3)
}

func (n *node) Holders(v ids.Volume) (all []ids.Node) {
	for i := range n.c.nodes {
		if other := n.c.nodes[(int(n.id)-1+i)%len(n.c.nodes)]; other.Holds(v) {
			all = append(all, other.id)
		}
	}
	return all
}

func (n *node) Leader(_ context.Context, v ids.Volume) (leader ids.Node) {
	if g := n.cfg.Host.Group(v.Group()); g != nil {
		leader, _ = g.Leader()
	}
	return leader
}

func (*node) ForgetLeader(ids.Volume, ids.Node) {}

// barrier brings the node's own replica of a volume up to date.
func (n *node) barrier(ctx context.Context, v ids.Volume) error {
	return n.retry(ctx, func(ctx context.Context) error { _, err := n.cfg.Host.Group(v.Group()).ReadIndex(ctx); return err })
}

type replica struct {
	*multiraft.Group
	c *cluster
}

func (r replica) Propose(ctx context.Context, b []byte) (any, uint64, error) {
	if f := r.c.onStep.Load(); f != nil {
		if c, err := meta.DecodeCommand(b); err == nil && c.Tx != nil && c.Tx.Step != meta.TxSettle {
			v, _ := r.ID().Volume()
			(*f)(v, c.Tx, false)
			defer (*f)(v, c.Tx, true)
		}
	}
	return r.Group.Propose(ctx, b)
}

func (c *cluster) hook(f func(ids.Volume, *meta.TxCommand, bool)) { c.onStep.Store(&f) }

// pause stops the first matching step before its proposal, until resume is called.
func (c *cluster) pause(at ids.Volume, step meta.TxStep, seq uint64) (reached chan struct{}, resume func()) {
	ctx, resume := context.WithCancel(c.Context())
	reached = make(chan struct{})
	var once sync.Once
	c.hook(func(v ids.Volume, x *meta.TxCommand, _ bool) {
		if v == at && x.Step == step && x.Seq == seq {
			once.Do(func() { close(reached); <-ctx.Done() })
		}
	})
	return reached, resume
}

func (c *cluster) must(err error) {
	if c.Helper(); err != nil {
		c.Fatal(err)
	}
}

func start(t *testing.T, nodes int, options ...func(*Manager)) *cluster {
	return boot(t, make([]*disk.Mem, nodes), &blocks{}, options...)
}

func boot(t *testing.T, disks []*disk.Mem, b *blocks, options ...func(*Manager)) *cluster {
	c, log := &cluster{T: t, blocks: b}, slog.New(slog.DiscardHandler)
	var parts []func(context.Context) error
	for i, d := range disks {
		n := &node{c: c, id: ids.Node(i + 1), disk: cmp.Or(d, disk.NewMem())}
		host, err := multiraft.New(multiraft.Config{Self: n.id, Dir: "raft", FS: n.disk, Transport: n, Log: log, Tick: 100 * time.Millisecond})
		c.must(err)
		t.Cleanup(func() { host.Close() })
		servers := server.NewServers(n.id, n, nil, log)
		for _, v := range volumes {
			if d == nil {
				c.must(host.Bootstrap(v.Group(), []ids.Node{1, 2, 3}[:len(disks)]))
			}
			g, err := host.Open(v.Group(), &meta.Machine{OnApplied: func(uint64) { n.Applied(v) }})
			c.must(err)
			servers.Add(g.ID(), replica{g, c}, server.NewState(host.State(), g.Space()), nil)
			g.Watch(func(multiraft.Status) { servers.Nudge(g.ID()) })
		}
		n.Manager = New(Config{Self: n.id, Peers: n, Replicas: n, Host: host, Blocks: b, Log: log,
			Volumes:      func(context.Context) ([]ids.Volume, error) { return slices.Clone(volumes), nil },
			Deleted:      func(v ids.Volume) bool { return host.Group(v.Group()) == nil },
			Needs:        func(string) bool { return false },
			Removed:      func(ids.Node) bool { return false },
			Quota:        func(ids.Volume) quota.Limits { return quota.Limits{Volume: quota.Amount{Bytes: c.quota.Load()}} },
			RequireSpace: func(context.Context, ids.Volume, uint64) error { return nil }})
		n.timing.every, n.timing.silence = resolveEvery/10, preparedSilence/10
		for _, set := range options {
			set(n.Manager)
		}
		c.nodes, parts = append(c.nodes, n), append(parts, host.Run, servers.Run, n.Run)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	c.run, c.stop = func(part func(context.Context) error) { wg.Go(func() { part(ctx) }) }, func() { cancel(); wg.Wait() }
	for _, part := range parts {
		c.run(part)
	}
	t.Cleanup(func() { c.stop(); c.serving.Lock() })
	return c
}

// program returns an ordinary client with write-back leases, for files with inline content.
func (c *cluster) program() *inproc.Tree { return inproc.New(c.client()) }

func (c *cluster) client() *client.Tree {
	tree := client.NewTree(client.Config{Self: 1, Peers: c.nodes[0], Log: c.nodes[0].cfg.Log,
		Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 }},
		func(context.Context, ids.Volume) error { return nil })
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { tree.Run(ctx) })
	c.Cleanup(func() { cancel(); wg.Wait() })
	testenv.Await(c.T, "a session", tree.Ready)
	return tree
}

// propose appends to the log of a cluster of one node.
func (c *cluster) propose(v ids.Volume, cmd meta.Command) *meta.Results {
	cmd.Rules = meta.Rules
	res, _, err := c.nodes[0].cfg.Host.Group(v.Group()).Propose(c.Context(), wire.MustMarshal(cmd))
	c.must(err)
	return res.(*meta.Results)
}

// clean waits until nothing is left of any transaction, and checks the metadata.
func (n *node) clean() {
	for _, v := range volumes {
		n.c.must(n.barrier(n.c.Context(), v))
		testenv.Await(n.c.T, "no transaction is left", func() bool { all, err := n.local(v).Transactions(); return err == nil && len(all) == 0 })
		n.c.must(n.local(v).Check(func(f meta.Flaw) { n.c.Errorf("volume %d: %v", v, f) }, func(int) bool { return true }))
	}
}

// work is a transaction with its guards and operations.
type work struct {
	*Tx
	c      *cluster
	guards [3][]Guard
	ops    [3][]meta.Op
	memory func(int) error
}

// owner begins all transactions.
const owner = 1000

func isOwner(uid uint32) bool { return uid == owner }

func (n *node) begin() *work {
	t, err := n.Begin(n.c.Context(), owner)
	n.c.must(err)
	if len(n.c.nodes) == 3 {
		n.hideOwnPins(t)
	}
	n.c.Cleanup(t.Close)
	return &work{Tx: t, c: n.c, memory: func(int) error { return nil }}
}

// hideOwnPins leaves a node's pins only to the volumes that it holds. They have the others too.
func (n *node) hideOwnPins(t *Tx) {
	for _, v := range volumes {
		if n.Holds(v) {
			t.baseReader(v)
		}
	}
	t.base.cut.pins = slices.DeleteFunc(t.base.cut.pins, func(p *pin) bool {
		if p.node == n.id {
			n.c.Cleanup(func() { p.Close() })
		}
		return p.node == n.id
	})
}

func (w *work) lookup(dir ids.Inode, name string) meta.Attr {
	v := dir.Volume()
	base, err := w.Base(w.ctx, v)
	w.c.must(err)
	a, _ := base.Lookup(dir, name)
	if w.guards[v] = append(w.guards[v], Guard{Dir: dir, Name: name, Ino: a.Ino}); a.Ino != 0 {
		w.guards[v] = append(w.guards[v], Guard{Ino: a.Ino, Unchanged: a.Parent == 0, Unlocked: true})
	}
	return a
}

func (w *work) add(op meta.Op) { w.ops[op.Ino.Volume()] = append(w.ops[op.Ino.Volume()], op) }

func (w *work) create(dir ids.Inode, name string, mode uint32) ids.Inode {
	ino, err := w.Reserve(w.ctx, dir.Volume(), 1)
	w.c.must(err)
	w.lookup(dir, name)
	w.add(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Ino: ino, Mode: mode | 0o755})
	return ino
}

// The tests keep a number in the size of each volume's file "f".
func (w *work) get(v ids.Volume) uint64 { return w.lookup(v.Root(), "f").Size }

func (w *work) set(v ids.Volume, n uint64) {
	w.add(meta.Op{Kind: meta.OpSetAttr, Ino: w.lookup(v.Root(), "f").Ino, Mask: meta.SetSize, Size: n})
}

// setInSteps takes two chunks, and the first leaves a wrong number.
func (w *work) setInSteps(v ids.Volume, n uint64) {
	w.set(v, 1<<30)
	w.ops[v] = slices.Repeat(w.ops[v], meta.MaxChunkOps)
	w.set(v, n)
}

func (w *work) write(ino ids.Inode, data string) meta.Extent {
	name, err := w.Store(w.ctx, ino.Volume(), []byte(data))
	w.c.must(err)
	e := meta.Extent{Len: uint32(len(data)), Block: &name}
	w.add(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{e}})
	return e
}

func (w *work) commit() error {
	defer w.Close()
	var parts []Part
	for _, v := range w.base.volumes {
		if w.baseReader(v) != nil {
			parts = append(parts, Part{v, slices.Values(w.guards[v]), slices.Values(w.ops[v]), w.memory})
		}
	}
	return w.Commit(w.c.Context(), parts)
}

func (w *work) conflicts(reason string) {
	w.c.Helper()
	if err := w.commit(); !isConflict(err) || !strings.Contains(err.Error(), reason) {
		w.c.Fatalf("got %v, want a conflict: %s", err, reason)
	}
}

func isConflict(err error) bool { _, is := errors.AsType[*Conflict](err); return is }

// fill creates each volume's file with the number 1000.
func (c *cluster) fill() (files [3]ids.Inode) {
	w := c.nodes[0].begin()
	for _, v := range volumes {
		files[v] = w.create(v.Root(), "f", syscall.S_IFREG)
		w.add(meta.Op{Kind: meta.OpWrite, Ino: files[v], Size: 1000})
	}
	c.must(w.commit())
	return files
}

func (n *node) numbers() [3]uint64 {
	w := n.begin()
	defer w.Close()
	return [3]uint64{w.get(0), w.get(1), w.get(2)}
}

func background(f func() error) chan error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	return done
}
