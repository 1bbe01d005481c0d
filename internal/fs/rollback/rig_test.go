package rollback

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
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
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/job/batch"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const jobEnv = "UNUM_UNDO_TEST_JOB"

func TestMain(m *testing.M) {
	fusefs.GuardMain()
	if os.Args[0] == batch.Name {
		os.Exit(batch.Launch())
	}
	if os.Getenv(jobEnv) != "" {
		beJob()
		return
	}
	os.Exit(m.Run())
}

// beJob is process 1 of a job. It does what each line of its input says, and answers with a line.
func beJob() {
	var mapped []byte
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		var err error
		switch verb, rest, _ := strings.Cut(in.Text(), " "); verb {
		case "sh":
			if out, failed := exec.Command("sh", "-ec", rest).CombinedOutput(); failed != nil {
				err = fmt.Errorf("%v: %q", failed, out)
			}
		case "launch": // with the queue's launcher
			out, script, _ := strings.Cut(rest, " ")
			p := jobapi.Program{Path: []byte("/bin/sh"), Argv: [][]byte{[]byte("/bin/sh"), []byte("-ec"), []byte(script)}}
			batch.Files{Paths: [3]string{1: out}}.Wrap(&p)
			cmd := exec.Command(string(p.Path))
			cmd.Args = strings.Split(string(bytes.Join(p.Argv, []byte{0})), "\x00")
			err = cmd.Run()
		case "map": // it keeps no descriptor
			var f *os.File
			if f, err = os.OpenFile(rest, os.O_RDWR, 0); err == nil {
				mapped, err = syscall.Mmap(int(f.Fd()), 0, 1<<20, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
				f.Close()
			}
		case "store":
			var off int
			fmt.Sscan(rest, &off, &rest)
			copy(mapped[off:], rest)
		}
		fmt.Println(err)
	}
}

type handler = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

// hub carries calls between the nodes of one process.
type hub struct {
	handlers sync.Map                      // by node and method
	xattrs   atomic.Int64                  // questions for extended attributes
	held     atomic.Pointer[chan struct{}] // leases in the other volume are given when it is closed
	waiting  atomic.Int64                  // requests that held has stopped
	asking   atomic.Pointer[func()]        // runs before the next question for extended attributes
	serving  sync.RWMutex
	over     atomic.Bool

	deferred  atomic.Int64 // recalls
	unrenewed atomic.Bool  // node 2 cannot renew its sessions
}

type port struct {
	*hub
	self ids.Node
}

func (p port) Handle(m string, f handler) { p.handlers.Store(fmt.Sprint(p.self, m), f) }

func (p port) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if m == server.MethodXattrs {
		p.xattrs.Add(1)
		if f := p.asking.Swap(nil); f != nil {
			(*f)()
		}
	}
	if q, is := req.(server.AcquireRequest); is && q.Ino.Volume() == other && p.held.Load() != nil {
		p.waiting.Add(1)
		<-*p.held.Load()
	}
	if p.self == 2 && p.unrenewed.Load() && (m == server.MethodRenew || m == server.MethodRenewSet) {
		return nil, errs.Unavailable.Err()
	}
	f, there := p.handlers.Load(fmt.Sprint(to, m))
	if !there || p.over.Load() || !p.serving.TryRLock() {
		return nil, errs.Unavailable.Err()
	}
	defer p.serving.RUnlock()
	r, d, err := f.(handler)(ctx, p.self, wire.MustMarshal(req), data)
	if m == server.MethodRecall && errs.Has(err, errs.Reserved) {
		p.deferred.Add(1)
	}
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

// blocks keeps content in memory.
type blocks struct{ m sync.Map }

func (b *blocks) Put(_ context.Context, d []byte) (ids.BlockName, error) {
	n := ids.BlockName(sha256.Sum256(d))
	b.m.Store(n, slices.Clone(d))
	return n, nil
}
func (b *blocks) PutWhole(ctx context.Context, d []byte) (ids.BlockName, error) {
	return b.Put(ctx, d)
}
func (b *blocks) PutAgain(ctx context.Context, d []byte) (ids.BlockName, error) {
	return b.Put(ctx, d)
}
func (b *blocks) Get(_ context.Context, n ids.BlockName) ([]byte, error) {
	if v, ok := b.m.Load(n); ok {
		return v.([]byte), nil
	}
	return nil, errs.IO.Err()
}
func (b *blocks) Near(ctx context.Context, n ids.BlockName) ([]byte, func(), bool) {
	d, err := b.Get(ctx, n)
	return d, func() {}, err == nil
}

// other is the volume at /v.
const other = ids.Volume(3)

// world is two volumes with their leader, and two nodes: real but for the network and the disks.
type world struct {
	*testing.T
	ctx    context.Context
	wg     sync.WaitGroup
	hub    *hub
	blocks *blocks
	entry  ids.Inode // of the other volume
	free   atomic.Uint64
	a, b   *node
	made   int // logs
}

type node struct {
	*Tree
	w    *world
	lost *lostfound.Store
	dir  string // where it is mounted, if it is
}

var quiet = slog.New(slog.DiscardHandler)

func newWorld(t *testing.T) *world {
	ctx, cancel := context.WithCancel(context.Background())
	w := &world{T: t, ctx: ctx, hub: &hub{}, blocks: &blocks{}}
	w.free.Store(1 << 40)
	host, err := multiraft.New(multiraft.Config{Self: 1, Dir: "groups", FS: pebblevfs.NewMem(), Transport: alone{}, Log: quiet, Tick: 5 * time.Millisecond})
	w.ok(err)
	t.Cleanup(func() { cancel(); w.wg.Wait(); w.hub.over.Store(true); w.hub.serving.Lock(); host.Close() })
	servers := server.NewServers(1, port{w.hub, 1}, nil, quiet)
	for _, id := range []ids.Group{ids.RootGroup, other.Group()} {
		w.ok(host.Bootstrap(id, []ids.Node{1}))
		g, err := host.Open(id, &meta.Machine{})
		w.ok(err)
		servers.Add(id, g, server.NewState(host.State(), g.Space()), w.blocks)
		g.Watch(func(multiraft.Status) { servers.Nudge(id) })
	}
	w.wg.Go(func() { host.Run(ctx) })
	w.wg.Go(func() { servers.Run(ctx) })
	w.a, w.b = w.node(2), w.node(3)
	w.until(func() bool { return w.a.client.Ready() && w.b.client.Ready() })
	w.entry, err = w.a.client.Mount(ctx, vfs.Request{}, ids.RootInode, "v", other)
	w.ok(err)
	return w
}

func (w *world) node(id ids.Node) *node {
	v := client.NewTree(client.Config{Self: id, Peers: port{w.hub, id}, Blocks: w.blocks, Members: func() []ids.Node { return []ids.Node{1} }, Space: w.free.Load, Log: quiet},
		func(context.Context, ids.Volume) error { return nil })
	go v.Run(w.ctx)
	fs := disk.NewMem()
	store, err := lostfound.Open(fs, "lost", quiet)
	w.ok(err)
	return &node{w: w, lost: store, Tree: New(Config{Self: id, Client: v, Direct: inproc.New(v), FS: fs, File: "followed", Mount: "/unum",
		Entry: func(ids.Volume) ids.Inode { return w.entry }, SetAside: store.Put, Log: quiet})}
}

// mount shows a node's tree to the kernel.
func (n *node) mount() {
	testenv.Root(n.w, "to mount")
	n.dir = n.w.TempDir()
	m := fusefs.New(fusefs.Config{Dir: n.dir, Tree: n.Tree, Guard: true})
	n.client.SetKernel(m)
	n.direct.SetKernel(m)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- m.Run(ctx) }()
	select {
	case <-m.Ready():
	case err := <-done:
		n.w.Fatal(err)
	}
	n.w.Cleanup(func() { cancel(); <-done })
}

func (w *world) ok(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) refused(err error, want errs.Class) {
	w.Helper()
	if !errs.Has(err, want) {
		w.Fatalf("%v, want class %v", err, want)
	}
}

func (w *world) until(cond func() bool) {
	w.Helper()
	for end := time.Now().Add(30 * time.Second); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			w.Fatal("the condition does not come")
		}
	}
}

// process is one in a PID namespace of its own.
type process struct {
	*node
	vfs.Request
	in  io.Writer
	out *bufio.Reader
	end func()
}

func (n *node) process() *process {
	testenv.Root(n.w, "for a PID namespace")
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), jobEnv+"=1"), &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	in, err := cmd.StdinPipe()
	n.w.ok(err)
	out, err := cmd.StdoutPipe()
	n.w.ok(err)
	n.w.ok(cmd.Start())
	p := &process{n, vfs.Request{Pid: uint32(cmd.Process.Pid), Uid: 1000, Gid: 1000}, in, bufio.NewReader(out), sync.OnceFunc(func() { cmd.Process.Kill(); cmd.Wait() })}
	n.w.Cleanup(p.end)
	return p
}

func (p *process) do(f string, a ...any) {
	p.w.Helper()
	fmt.Fprintf(p.in, f+"\n", a...)
	if line, err := p.out.ReadString('\n'); line != "<nil>\n" {
		p.w.Fatalf("%s: %s %v", fmt.Sprintf(f, a...), line, err)
	}
}

// sh runs commands in the mount's root.
func (p *process) sh(commands string) {
	p.w.Helper()
	p.do("sh cd %s; %s", p.dir, commands)
}

// follow has it followed, with one more log, which is made in a directory.
func (p *process) follow(dir string) ids.Inode {
	p.w.Helper()
	p.w.made++
	log, err := p.direct.Create(p.w.ctx, p.ino(dir), fmt.Sprint("log", p.w.made), 0o600, 0, 0)
	p.w.ok(err)
	p.w.ok(p.client.Settle(p.w.ctx)) // other nodes ask for it by its number
	id := ids.Job(p.Pid)
	p.w.ok(p.Follow(id, int(p.Pid), append(p.Logs(id), log.Ino), nil))
	return log.Ino
}

// place returns where the last name of a path is.
func (n *node) place(where string) (ids.Inode, string) {
	n.w.Helper()
	return n.ino(path.Dir(where)), path.Base(where)
}

func (n *node) ino(where string) ids.Inode {
	n.w.Helper()
	a, err := n.direct.Walk(n.w.ctx, inproc.Who{}, where)
	n.w.ok(err)
	return a.Ino
}

// put makes a file, as the daemon.
func (n *node) put(where, content string) ids.Inode {
	n.w.Helper()
	dir, name := n.place(where)
	a, err := n.direct.Create(n.w.ctx, dir, name, 0o644, 1000, 1000)
	n.w.ok(err)
	n.w.ok(n.direct.WriteAt(n.w.ctx, a.Ino, []byte(content), 0))
	return a.Ino
}

func (n *node) mkdir(where string) ids.Inode {
	n.w.Helper()
	dir, name := n.place(where)
	a, err := n.direct.Mkdir(n.w.ctx, dir, name, 0o755, 1000, 1000)
	n.w.ok(err)
	return a.Ino
}

func (n *node) content(ino ids.Inode) string {
	n.w.Helper()
	a, err := n.direct.Stat(n.w.ctx, ino)
	n.w.ok(err)
	b := make([]byte, a.Size+1)
	got, err := n.direct.ReadAt(n.w.ctx, ino, b, 0)
	n.w.ok(err)
	return string(b[:got])
}

// write does what the kernel does for a program that opens a file, writes and closes it.
func (p *process) write(ino ids.Inode, flags uint32, off uint64, data []byte) error {
	o, err := p.Open(p.w.ctx, p.Request, ino, syscall.O_WRONLY|flags, false)
	if err != nil {
		return err
	}
	defer p.Release(ino, o.Handle, 0, false)
	defer p.Replied(vfs.OpWrite, ino)
	_, err = p.Write(p.w.ctx, p.Request, ino, o.Handle, off, data, vfs.WriteInfo{Append: flags&syscall.O_APPEND != 0})
	return err
}

// walk calls f for all below a directory, in order of names; not for logs.
func (n *node) walk(where string, dir ids.Inode, f func(where string, dir ids.Inode, a meta.Attr)) {
	n.w.Helper()
	names, err := n.direct.List(n.w.ctx, dir)
	n.w.ok(err)
	for _, name := range slices.DeleteFunc(names, func(s string) bool { return strings.HasPrefix(s, "log") }) {
		a, err := n.direct.Lookup(n.w.ctx, dir, name)
		n.w.ok(err)
		if f(path.Join(where, name), dir, a); isDir(&a) {
			n.walk(path.Join(where, name), a.Ino, f)
		}
	}
}

// picture says all that is put back of what is below a directory, a line for each name. Inodes have the numbers
// that they had before they were made again.
func (n *node) picture(top string, anew map[ids.Inode]ids.Inode) (out string) {
	n.w.Helper()
	n.walk(top, n.ino(top), func(where string, _ ids.Inode, a meta.Attr) {
		xattrs, err := n.xattrs(n.w.ctx, a.Ino)
		n.w.ok(err)
		var has string
		switch a.Mode & syscall.S_IFMT {
		case syscall.S_IFREG:
			has = fmt.Sprintf("%.6x", sha256.Sum256([]byte(n.content(a.Ino))))
		case syscall.S_IFLNK:
			has, err = n.direct.Readlink(n.w.ctx, a.Ino)
			n.w.ok(err)
		case syscall.S_IFDIR:
			a.Mtime = 0
		}
		for old, ino := range anew {
			if ino == a.Ino {
				a.Ino = old
			}
		}
		out += fmt.Sprintf("%s %d %o %d:%d links %d size %d at %d %s %q\n", where, a.Ino, a.Mode, a.Uid, a.Gid, a.Nlink, a.Size, a.Mtime, has, xattrs)
	})
	return out
}

func (w *world) same(got, want string) {
	w.Helper()
	if got != want {
		w.Fatalf("got\n%.4000s\nwant\n%.4000s", got, want)
	}
}

// setAside returns the content of the files in rests, by path.
func (n *node) setAside(rests []uint64) map[string]string {
	files, last := map[string][]byte{}, ""
	for _, id := range rests {
		n.w.ok(n.lost.Read(id, lostfound.Visitor{File: func(f lostfound.File) error {
			last, files[f.Path] = f.Path, make([]byte, f.Attr.Size)
			return nil
		}, Piece: func(e meta.Extent, _ bool) (err error) {
			if e.Block != nil {
				e.Data, err = n.w.blocks.Get(n.w.ctx, *e.Block)
				e.Data = e.Data[e.From:][:e.Len]
			}
			copy(files[last][e.Off:], e.Data)
			return err
		}}))
	}
	out := map[string]string{}
	for where, b := range files {
		out[filepath.Join("/", where)] = string(b)
	}
	return out
}
