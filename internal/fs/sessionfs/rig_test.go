package sessionfs

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/unum-os/unum/internal/base/disk"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/client"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/sessionfs/copies"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func TestMain(m *testing.M) {
	fusefs.GuardMain()
	os.Exit(m.Run())
}

type handler = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

// hub carries calls between the nodes of one process.
type hub struct {
	handlers sync.Map // by node and method
	serving  sync.RWMutex
	over     atomic.Bool
}

type port struct {
	*hub
	self ids.Node
}

func (p port) Handle(m string, f handler) { p.handlers.Store(fmt.Sprint(p.self, m), f) }

func (p port) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	f, there := p.handlers.Load(fmt.Sprint(to, m))
	if !there || p.over.Load() || !p.serving.TryRLock() {
		return nil, errs.Unavailable.Err()
	}
	defer p.serving.RUnlock()
	r, d, err := f.(handler)(ctx, p.self, wire.MustMarshal(req), data)
	if err == nil && resp != nil && r != nil {
		err = wire.Unmarshal(wire.MustMarshal(r), resp)
	}
	return d, err
}

// alone is the transport of a group of one.
type alone struct{}

func (alone) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }
func (alone) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// blocks keeps content in memory, and is full while a file exists.
type blocks struct {
	m          sync.Map
	full       string
	puts, gets atomic.Int64
	beforeGet  atomic.Pointer[func(context.Context)] // runs once
}

func (b *blocks) Put(_ context.Context, d []byte) (ids.BlockName, error) {
	n := ids.BlockName(sha256.Sum256(d))
	if exists(b.full) {
		return n, errs.NoSpace.Err()
	}
	b.puts.Add(1)
	b.m.Store(n, slices.Clone(d))
	return n, nil
}
func (b *blocks) PutWhole(ctx context.Context, d []byte) (ids.BlockName, error) { return b.Put(ctx, d) }
func (b *blocks) PutAgain(ctx context.Context, d []byte) (ids.BlockName, error) { return b.Put(ctx, d) }
func (b *blocks) Near(context.Context, ids.BlockName) ([]byte, func(), bool)    { return nil, nil, false }
func (b *blocks) Get(ctx context.Context, n ids.BlockName) ([]byte, error) {
	if f := b.beforeGet.Swap(nil); f != nil {
		(*f)(ctx)
	}
	b.gets.Add(1)
	if v, ok := b.m.Load(n); ok {
		return v.([]byte), nil
	}
	return nil, errs.IO.Err()
}

func exists(path string) bool { return syscall.Access(path, 0) == nil }

// world is a session volume with its leader, mounted by two nodes. Scripts change it through files in their
// working directory: "unix" switches the semantics, "full" refuses blocks, and "quota" leaves 1 MiB.
type world struct {
	*testing.T
	dir    string
	hub    hub
	blocks blocks
	a, b   *node

	patience time.Duration // of further nodes
}

type node struct {
	*Tree
	lost  *lostfound.Store
	reads atomic.Int64
}

func (n *node) Read(ctx context.Context, req vfs.Request, id ids.Inode, fh, off uint64, buf []byte) (int, error) {
	n.reads.Add(1)
	return n.Tree.Read(ctx, req, id, fh, off, buf)
}

var quiet = slog.New(slog.DiscardHandler)

func newWorld(t *testing.T, passthrough bool) *world {
	testenv.Root(t, "to mount")
	w := &world{T: t, dir: t.TempDir()}
	w.blocks.full = filepath.Join(w.dir, "full")
	host, err := multiraft.New(multiraft.Config{Self: 1, Dir: "groups", FS: pebblevfs.NewMem(), Transport: alone{}, Log: quiet, Tick: 5 * time.Millisecond})
	w.ok(err)
	t.Cleanup(func() { w.hub.over.Store(true); w.hub.serving.Lock(); host.Close() })
	servers := server.NewServers(1, port{&w.hub, 1}, nil, quiet)
	w.ok(host.Bootstrap(ids.RootGroup, []ids.Node{1}))
	g, err := host.Open(ids.RootGroup, &meta.Machine{})
	w.ok(err)
	servers.Add(ids.RootGroup, g, server.NewState(host.State(), g.Space()), &w.blocks)
	g.Watch(func(multiraft.Status) { servers.Nudge(ids.RootGroup) })
	w.start(host.Run)
	w.start(servers.Run)
	w.a, w.b = w.node(2, "a", passthrough), w.node(3, "b", passthrough)
	return w
}

func (w *world) ok(err error) {
	if w.Helper(); err != nil {
		w.Fatal(err)
	}
}

func (w *world) start(run func(context.Context) error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- run(ctx) }()
	w.Cleanup(func() { cancel(); <-done })
}

func (w *world) node(id ids.Node, name string, passthrough bool) *node {
	log := slog.New(slog.NewTextHandler(w.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	c := client.NewTree(client.Config{Self: id, Peers: port{&w.hub, id}, Blocks: &w.blocks, Log: quiet,
		Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 },
		Quota: func() (limits quota.Limits) {
			if exists(filepath.Join(w.dir, "quota")) {
				limits.Volume.Bytes = 1 << 20
			}
			return limits
		}}, func(context.Context, ids.Volume) error { return nil })
	w.start(c.Run)
	testenv.Await(w, "a session", c.Ready)
	dir := filepath.Join(w.dir, name)
	w.ok(os.Mkdir(dir, 0o755))
	lost, err := lostfound.Open(disk.Real, dir+".lost", quiet)
	w.ok(err)
	n := &node{lost: lost}
	n.Tree, err = New(Config{Below: c, Client: c, Lost: lost, Log: log,
		Session: func(ids.Volume) bool { return !exists(filepath.Join(w.dir, "unix")) },
		Copies:  copies.Config{Dir: dir + ".cache", Limit: func() int64 { return 8 << 20 }, Reserve: func(int64) {}}})
	w.ok(err)
	m := fusefs.New(fusefs.Config{Dir: dir, Tree: n, Guard: true, Passthrough: passthrough, SignalDelay: w.patience, Log: log})
	c.SetKernel(n.Attach(m))
	w.start(m.Run)
	select {
	case <-m.Ready():
	case <-time.After(time.Minute):
		w.Fatal("not mounted")
	}
	return n
}

// run runs a program beside the mounts a and b. This process must not fork while it has their files open.
func (w *world) run(args ...string) {
	w.Helper()
	ctx, cancel := context.WithTimeout(w.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.WaitDelay = w.dir, time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		w.Fatalf("%v\n%s", err, out)
	} else if len(out) > 0 {
		w.Logf("%s", out)
	}
}

func (w *world) sh(script string) { w.Helper(); w.run("sh", "-ec", script) }
