package snapshot

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// nobody is the transport of a group of one.
type nobody struct{}

func (nobody) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }
func (nobody) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// kept has content.
type kept map[ids.BlockName][]byte

func (k kept) Get(_ context.Context, n ids.BlockName) ([]byte, error) { return k[n], nil }

// world is a volume with its snapshots.
type world struct {
	t       *testing.T
	host    *multiraft.Host
	g       *multiraft.Group
	session ids.Session
	seq     uint64
	behind  bool // the replica has no snapshot that was made since the last barrier
	tree    *Tree
	cfg     Config
}

const vol ids.Volume = 5

func newWorld(t *testing.T) *world {
	h, err := multiraft.New(multiraft.Config{Self: 1, Dir: t.TempDir(), Transport: nobody{}, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Bootstrap(vol.Group(), []ids.Node{1}); err != nil {
		t.Fatal(err)
	}
	g, err := h.Open(vol.Group(), &meta.Machine{})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { h.Run(ctx) })
	t.Cleanup(func() { stop(); wg.Wait(); h.Close() })
	w := &world{t: t, host: h, g: g}
	memory, err := fusefs.NewMemory()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { memory.Close() })
	w.cfg = Config{Blocks: kept{{1}: bytes.Repeat([]byte("b"), 1000)}, Memory: memory, Look: w.look,
		Barrier: func(context.Context, ids.Volume) error { w.behind = false; return nil }}
	w.tree = New(w.cfg)
	w.session = w.do(meta.Command{Open: &meta.OpenSession{Node: 1, Nonce: 1}}).Session
	return w
}

func (w *world) look(v ids.Volume, f func(meta.View) error) error {
	if v != vol {
		return errs.NotFound.Err()
	}
	space := w.g.Space()
	if w.behind {
		space = multiraft.NewSpace(vol.Group() + 1) // with nothing in it
	}
	s := w.host.State().NewSnapshot()
	defer s.Close()
	return f(meta.NewView(s, space))
}

// do has a command applied, which must succeed.
func (w *world) do(c meta.Command) *meta.Results {
	w.t.Helper()
	c.Rules = meta.Rules
	for {
		r, _, err := w.g.Propose(w.t.Context(), wire.MustMarshal(c))
		if errs.Has(err, errs.NotLeader) {
			w.g.ReadIndex(w.t.Context()) // until there is one
			continue
		}
		if err != nil {
			w.t.Fatal(err)
		}
		rs := r.(*meta.Results)
		if rs.Err != 0 {
			w.t.Fatal(rs.Why)
		}
		for _, o := range rs.Ops {
			if o.Err != 0 {
				w.t.Fatal(o.Why)
			}
		}
		return rs
	}
}

// op does one operation and returns the inode that it made.
func (w *world) op(o meta.Op) ids.Inode {
	w.t.Helper()
	w.seq++
	o.Time = int64(w.seq)
	r := w.do(meta.Command{Session: w.session, Seq: w.seq, Ops: []meta.Op{o}})
	return r.Ops[0].Ino
}

// at looks a path up, from the root of the present.
func (w *world) at(tree *Tree, path string) (vfs.Entry, error) {
	e := vfs.Entry{Attr: meta.Attr{Ino: vol.Root()}}
	for name := range strings.SplitSeq(path, "/") {
		var err error
		if e, err = tree.Lookup(w.t.Context(), vfs.Request{}, e.Attr.Ino, name); err != nil {
			return e, err
		}
	}
	return e, nil
}

func (w *world) must(path string) vfs.Entry {
	w.t.Helper()
	e, err := w.at(w.tree, path)
	if err != nil {
		w.t.Fatalf("%s: %v", path, err)
	}
	return e
}

// list reads a directory in parts of so many names.
func (w *world) list(tree *Tree, dir ids.Inode, handle uint64, part int, plus bool) (names []string) {
	w.t.Helper()
	for cookie, more := uint64(0), true; more; {
		more = false
		n := 0
		if err := tree.ReadDir(w.t.Context(), vfs.Request{}, dir, handle, cookie, plus, func(d meta.Dirent, next uint64, e *vfs.Entry) bool {
			if more = n == part; more {
				return false
			}
			if plus && d.Ino < Inodes || e != nil && e.Attr.Ino != d.Ino {
				w.t.Errorf("%s is inode %x, with %+v", d.Name, d.Ino, e)
			}
			n++
			cookie, names = next, append(names, d.Name)
			return true
		}); err != nil {
			w.t.Fatal(err)
		}
	}
	return names
}

func TestSnapshots(t *testing.T) {
	w := newWorld(t)
	ctx := t.Context()
	dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "d", Mode: syscall.S_IFDIR | 0o750, Uid: 7})
	var want []string
	for i := range 2*pageNames + 7 {
		want = append(want, string([]rune{rune('a' + i/26), rune('a' + i%26)}))
		w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: want[i], Mode: syscall.S_IFREG | 0o600})
	}
	slices.Sort(want)
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: syscall.S_IFREG | 0o640})
	name := ids.BlockName{1}
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: 5000, Extents: []meta.Extent{{Off: 10, Len: 3, Data: []byte("abc")}, {Off: 1000, Len: 900, Block: &name, From: 100}}})
	w.op(meta.Op{Kind: meta.OpSetXattr, Ino: file, Name: "user.x", Value: []byte("y")})
	w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "l", Mode: syscall.S_IFLNK | 0o777, Target: "f"})

	w.do(meta.Command{Snapshot: &meta.TakeSnapshot{Name: "one", Time: 1e18}})
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: 5000, Extents: []meta.Extent{{Off: 10, Len: 3, Data: []byte("xyz")}}})
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "l"})
	w.op(meta.Op{Kind: meta.OpUnlink, Parent: dir, Name: want[3]})

	// The replica is behind: the name is looked for again.
	w.behind = true
	one := w.must(".snapshot/one")
	if w.behind || one.Named != 0 || one.Until == 0 {
		t.Errorf("the snapshot's name is promised, or its attributes are not: %+v", one)
	}
	f := w.must(".snapshot/one/f")
	if f.Attr.Ino < Inodes || f.Attr.Ino == file || f.Attr.Mode != syscall.S_IFREG|0o640 || f.Named == 0 || f.Until == 0 {
		t.Errorf("f: %+v", f)
	}
	if d := w.must(".snapshot/one/d"); d.Attr.Uid != 7 || d.Attr.Parent != one.Attr.Ino {
		t.Errorf("d: %+v", d)
	}
	if up := w.must(".snapshot/one/d/../.."); up.Attr.Ino != w.must(".snapshot").Attr.Ino || up.Attr.Parent != vol.Root() {
		t.Errorf("above the snapshot: %+v", up)
	}
	if s, err := w.tree.Readlink(ctx, vfs.Request{}, w.must(".snapshot/one/l").Attr.Ino); s != "f" || err != nil {
		t.Errorf("l leads to %q, %v", s, err)
	}
	if v, err := w.tree.GetXattr(ctx, vfs.Request{}, f.Attr.Ino, "user.x"); string(v) != "y" || err != nil {
		t.Errorf("user.x is %q, %v", v, err)
	}

	// Content, in pieces of all sizes.
	content := make([]byte, 5000)
	copy(content[10:], "abc")
	copy(content[1000:], bytes.Repeat([]byte("b"), 900))
	for _, size := range []int{1, 999, 1001, 8192} {
		got := []byte{}
		for {
			buf := bytes.Repeat([]byte("?"), size)
			n, err := w.tree.Read(ctx, vfs.Request{}, f.Attr.Ino, 0, uint64(len(got)), buf)
			if err != nil {
				t.Fatal(err)
			}
			if n == 0 {
				break
			}
			got = append(got, buf[:n]...)
		}
		if !bytes.Equal(got, content) {
			t.Errorf("read by %d bytes it differs", size)
		}
	}
	const data, hole = 3, 4
	for _, v := range []struct {
		off    uint64
		whence uint32
		want   uint64
		err    error
	}{{0, data, 0, nil}, {0, hole, 4096, nil}, {11, hole, 4096, nil}, {1900, data, 1900, nil}, {4096, data, 0, unix.ENXIO}, {4100, hole, 4100, nil}, {5000, hole, 0, unix.ENXIO}} {
		if at, err := w.tree.Seek(ctx, vfs.Request{}, f.Attr.Ino, 0, v.off, v.whence); !errors.Is(err, v.err) || err == nil && at != v.want {
			t.Errorf("seek %d from %d: %d, %v", v.whence, v.off, at, err)
		}
	}

	// Nothing can be changed.
	_, werr := w.tree.Open(ctx, vfs.Request{}, f.Attr.Ino, syscall.O_RDWR, false)
	_, merr := w.tree.Mkdir(ctx, vfs.Request{}, one.Attr.Ino, "x", 0o755)
	for _, err := range []error{werr, merr, w.tree.Unlink(ctx, vfs.Request{}, one.Attr.Ino, "f")} {
		if errs.Errno(err) != syscall.EROFS {
			t.Errorf("a change: %v", err)
		}
	}

	// Directories, from each place, and by a process that has not opened them. Numbers are the same.
	d := w.must(".snapshot/one/d").Attr.Ino
	next := New(w.cfg)
	for _, tree := range []*Tree{w.tree, next} {
		for _, part := range []int{1000, 100, 1} {
			o, err := w.tree.OpenDir(ctx, vfs.Request{}, d, 0)
			if err != nil {
				t.Fatal(err)
			}
			if got := w.list(tree, d, o.Handle, part, part > 1); !slices.Equal(got, want) {
				t.Errorf("by %d names: %d, want %d", part, len(got), len(want))
			}
		}
	}
	var last []string
	if err := New(w.cfg).ReadDir(ctx, vfs.Request{}, d, 77, uint64(len(want)-1), false, func(d meta.Dirent, _ uint64, _ *vfs.Entry) bool {
		last = append(last, d.Name)
		return true
	}); err != nil || !slices.Equal(last, want[len(want)-1:]) {
		t.Errorf("the end of it, from the next process: %q, %v", last, err)
	}

	// Another of the same name is another, also after the first is gone; what that had is stale.
	w.do(meta.Command{Snapshot: &meta.TakeSnapshot{Name: "two", Time: 2e18}})
	if got := w.list(w.tree, w.must(".snapshot").Attr.Ino, 1, 1, false); !slices.Equal(got, []string{"one", "two"}) {
		t.Errorf("there are %q", got)
	}
	for w.do(meta.Command{DropSnapshot: "one"}).More {
	}
	if _, err := w.at(w.tree, ".snapshot/one"); !errs.Has(err, errs.NotFound) {
		t.Errorf("it was deleted: %v", err)
	}
	if _, err := w.tree.Read(ctx, vfs.Request{}, f.Attr.Ino, 0, 0, make([]byte, 10)); !errs.Has(err, errs.Stale) {
		t.Errorf("a file of it: %v", err)
	}
	w.do(meta.Command{Snapshot: &meta.TakeSnapshot{Name: "one", Time: 3e18}})
	if again := w.must(".snapshot/one"); again.Attr.Ino == one.Attr.Ino {
		t.Errorf("it has the number of the one before")
	}
}
