package client

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// ownSeed is what random tests begin with: always the same, but in the long run. UNUM_SEED repeats one.
func ownSeed(t *testing.T) uint64 {
	seed := uint64(1)
	if testenv.Runs(testenv.Torture) {
		seed = uint64(time.Now().UnixNano())
	}
	if s := os.Getenv("UNUM_SEED"); s != "" {
		seed, _ = strconv.ParseUint(s, 10, 64)
	}
	t.Log("UNUM_SEED", seed)
	return seed
}

// names is a model of a tree: what each path leads to.
type names struct {
	dirs map[ids.Inode]map[string]ids.Inode
	kind map[ids.Inode]uint32
	up   map[ids.Inode]ids.Inode
}

// TestOwnNamesAgainstModel: whatever a node does with names by itself, it sees what a local file
// system would show, and the volume has the same afterwards, to the nanosecond and the version;
// also if answers are lost, and while another node looks or changes names in between.
func TestOwnNamesAgainstModel(t *testing.T) {
	seed := ownSeed(t)
	for i := range uint64(many(4, 300)) {
		t.Run(fmt.Sprint(seed+i), func(t *testing.T) { ownNames(t, seed+i) })
	}
}

func ownNames(t *testing.T, seed uint64) {
	rnd := rand.New(rand.NewPCG(seed, 0))
	w := newWorld(t)
	g := &gate{port: port{w.hub, 5}}
	a, b := w.clientAt(g, 5), w.client(2)
	root := ids.RootInode
	m := names{dirs: map[ids.Inode]map[string]ids.Inode{root: {}}, kind: map[ids.Inode]uint32{root: syscall.S_IFDIR}, up: map[ids.Inode]ids.Inode{root: root}}
	seen := []ids.Inode{root} // all that there ever was
	dir := func() ids.Inode {
		var ds []ids.Inode
		for d := range m.dirs {
			ds = append(ds, d)
		}
		slices.Sort(ds)
		return ds[rnd.IntN(len(ds))]
	}
	links := func(ino ids.Inode) (n uint32) {
		for _, es := range m.dirs {
			for _, e := range es {
				if e == ino {
					n++
				}
			}
		}
		return n
	}
	var walk func(c *Client, d ids.Inode) // as who uses a path
	walk = func(c *Client, d ids.Inode) {
		if d == root {
			return
		}
		walk(c, m.up[d])
		for name, e := range m.dirs[m.up[d]] {
			if e == d {
				if got, err := c.Lookup(w.ctx, who, m.up[d], name); err != nil || got.Attr.Ino != d {
					t.Fatalf("%d/%s leads to %d, want %d: %v", m.up[d], name, got.Attr.Ino, d, err)
				}
				c.Forget(d, 1)
			}
		}
	}
	for step := range 400 {
		c := a
		if rnd.IntN(25) == 0 {
			c = b
		}
		d, name := dir(), string(rune('a'+rnd.IntN(6)))
		walk(c, d)
		old, there := m.dirs[d][name]
		var err, want error
		what := ""
		switch k := rnd.IntN(14); {
		case k < 4:
			what = "create"
			var e vfs.Entry
			var o vfs.Opened
			e, o, err = c.Create(w.ctx, who, d, name, 0o644, syscall.O_RDWR|syscall.O_EXCL)
			if there {
				want = errs.Exists.Err()
			} else if err == nil {
				m.dirs[d][name], m.kind[e.Attr.Ino] = e.Attr.Ino, syscall.S_IFREG
				seen = append(seen, e.Attr.Ino)
				if rnd.IntN(2) == 0 {
					w.write(c, e.Attr.Ino, o.Handle, 0, []byte(name))
				}
				c.Release(e.Attr.Ino, o.Handle, 0, false)
			}
		case k < 6:
			what = "mkdir"
			var e vfs.Entry
			e, err = c.Mkdir(w.ctx, who, d, name, 0o755)
			if there {
				want = errs.Exists.Err()
			} else if err == nil {
				m.dirs[d][name], m.kind[e.Attr.Ino], m.up[e.Attr.Ino] = e.Attr.Ino, syscall.S_IFDIR, d
				m.dirs[e.Attr.Ino] = map[string]ids.Inode{}
				seen = append(seen, e.Attr.Ino)
			}
		case k < 8:
			what = "unlink"
			err = c.Unlink(w.ctx, who, d, name)
			switch {
			case !there:
				want = errs.NotFound.Err()
			case m.kind[old] == syscall.S_IFDIR:
				want = errs.IsDir.Err()
			default:
				delete(m.dirs[d], name)
			}
		case k < 9:
			what = "rmdir"
			err = c.Rmdir(w.ctx, who, d, name)
			switch {
			case !there:
				want = errs.NotFound.Err()
			case m.kind[old] != syscall.S_IFDIR:
				want = errs.NotDir.Err()
			case len(m.dirs[old]) > 0:
				want = errs.NotEmpty.Err()
			default:
				delete(m.dirs[d], name)
				delete(m.dirs, old)
			}
		case k < 12:
			what = "rename"
			to, name2 := dir(), string(rune('a'+rnd.IntN(6)))
			if rnd.IntN(2) == 0 {
				to = d
			}
			walk(c, to)
			dst, over := m.dirs[to][name2]
			err = c.Rename(w.ctx, who, d, name, to, name2, 0)
			inside := false // below itself
			for x := to; there && m.kind[old] == syscall.S_IFDIR && x != root; x = m.up[x] {
				inside = inside || x == old
			}
			switch {
			case !there:
				want = errs.NotFound.Err()
			case over && dst == old:
			case inside:
				want = errs.Invalid.Err()
			case over && m.kind[old] == syscall.S_IFDIR && m.kind[dst] != syscall.S_IFDIR:
				want = errs.NotDir.Err()
			case over && m.kind[old] != syscall.S_IFDIR && m.kind[dst] == syscall.S_IFDIR:
				want = errs.IsDir.Err()
			case over && len(m.dirs[dst]) > 0:
				want = errs.NotEmpty.Err()
			default:
				delete(m.dirs[d], name)
				m.dirs[to][name2] = old
				if m.kind[old] == syscall.S_IFDIR {
					m.up[old] = to
				}
				if over && m.kind[dst] == syscall.S_IFDIR {
					delete(m.dirs, dst)
				}
			}
		case k < 13:
			what = "link"
			ino := seen[rnd.IntN(len(seen))]
			if m.kind[ino] == syscall.S_IFDIR || links(ino) == 0 {
				continue
			}
			for d, es := range m.dirs {
				for n, e := range es {
					if e == ino {
						walk(c, d)
						_, err := c.Lookup(w.ctx, who, d, n)
						w.ok(err)
						c.Forget(ino, 1)
					}
				}
			}
			_, err = c.Link(w.ctx, who, ino, d, name)
			if there {
				want = errs.Exists.Err()
			} else {
				m.dirs[d][name] = ino
			}
		default:
			what = "chmod"
			_, err = c.SetAttr(w.ctx, who, d, 0, vfs.SetAttr{Mask: meta.SetMode | meta.SetMtime, Mode: uint32(0o700 + rnd.IntN(64)), Mtime: int64(step)})
		}
		if errs.ClassOf(err) != errs.ClassOf(want) {
			t.Fatalf("step %d: %s %d/%s by %d: %v, want %v", step, what, d, name, c.cfg.Self, err, want)
		}
		switch rnd.IntN(12) {
		case 0:
			g.mute.Store(true) // the next answer is lost
		case 1:
			w.ok(a.flusher.settle(w.ctx, who))
		case 2, 3, 4:
			who := []*Client{a, a, b}[rnd.IntN(3)]
			d := dir()
			walk(who, d)
			got := w.names(who, d)
			var want []string
			for n := range m.dirs[d] {
				want = append(want, n)
			}
			slices.Sort(want)
			if !slices.Equal(got, want) {
				t.Fatalf("step %d, after %s %d/%s: %d sees %v in %d, want %v", step, what, d, name, who.cfg.Self, got, d, want)
			}
		}
	}
	local := map[ids.Inode]meta.Attr{}
	for _, ino := range seen {
		if links(ino) > 0 || ino == root {
			e, err := a.GetAttr(w.ctx, who, ino)
			w.ok(err)
			local[ino] = e.Attr
		}
	}
	w.ok(a.flusher.settle(w.ctx, who))
	w.ok(b.flusher.settle(w.ctx, who))
	for ino, was := range local {
		now, err := w.st.GetAttr(ino)
		e, err2 := a.GetAttr(w.ctx, who, ino)
		was.Alloc, was.Version, was.Atime = now.Alloc, now.Version, now.Atime // known when it is shipped
		if err != nil || err2 != nil || now != was || e.Attr.Version != now.Version {
			t.Errorf("inode %d:\n%+v here,\n%+v in the volume, %v\n%+v here now, %v", ino, was, now, err, e.Attr, err2)
		}
	}
	w.until(func() bool { return w.files() == uint64(len(local)) })
}

// TestLostRemoval: a removal is lost with its session. The file is there still, for its own node
// too, and what is written to it is shipped.
func TestLostRemoval(t *testing.T) {
	w := newWorld(t)
	g := &gate{port: port{w.hub, 2}}
	a, b := w.clientAt(g, 2), w.client(3)
	ino, fh := w.file(a, "f")
	a.Release(ino, fh, 0, false)
	g.shut.Store(true)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	go a.flusher.flush(w.ctx, who)
	in := a.inodes.get(ino)
	w.until(func() bool { in.mu.Lock(); defer in.mu.Unlock(); return in.dead })
	a.sess.Lose(a.sess.Epoch(), "a test")
	g.shut.Store(false)
	w.until(a.sess.Ready)
	_, err := a.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	fh = w.open(a, ino)
	w.write(a, ino, fh, 0, []byte("new"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	w.same(b, ino, []byte("new"))
}

// TestRemovalLostBeforePacking: the session is lost after a flush has taken a removal into its batch, but before
// the flush has built its operations. The file still exists and can be opened.
func TestRemovalLostBeforePacking(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	ino, fh := w.file(a, "f")
	a.Release(ino, fh, 0, false)
	w.ok(a.flusher.settle(w.ctx, who))
	a.backlog.turn <- struct{}{} // the steps of flushWith
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	taken := a.backlog.takeBatch()
	s, _ := a.sess.Current()
	a.sess.Lose(s.Epoch, "a test")
	err := a.flusher.flushNames(w.ctx, who, s, taken)
	<-a.backlog.turn
	if err == nil || len(taken.Names) != 1 {
		t.Fatalf("flush of %d name changes in a lost session: %v", len(taken.Names), err)
	}
	w.until(a.sess.Ready)
	_, err = a.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	w.open(a, ino)
}

// TestLostRename: who syncs the directory in which a name was changed hears that this was lost.
func TestLostRename(t *testing.T) {
	w := newWorld(t)
	var why string
	g := &gate{port: port{w.hub, 2}}
	a := w.clientAt(g, 2)
	a.cfg.SetAside = func(r lostfound.Rest, _ []lostfound.File) { why = r.Why }
	ino, fh := w.file(a, "tmp")
	w.names(a, ids.RootInode)
	g.shut.Store(true)
	w.write(a, ino, fh, 0, []byte("with it"))
	w.ok(a.Rename(w.ctx, who, ids.RootInode, "tmp", ids.RootInode, "f", 0))
	a.sess.Lose(a.sess.Epoch(), "a test")
	g.shut.Store(false)
	w.until(a.sess.Ready)
	if err := a.FsyncDir(w.ctx, who, ids.RootInode, 0, false); !errs.Has(err, errs.IO) {
		t.Errorf("synced: %v", err)
	}
	w.ok(a.FsyncDir(w.ctx, who, ids.RootInode, 0, false)) // the loss is reported once
	if !strings.Contains(why, `"tmp" renamed to "f"`) {
		t.Errorf("lost, and all that is said is %q", why)
	}
}

// TestRemovedButOpenElsewhere: another node has a file open that is written and removed here, and
// reads what was written.
func TestRemovedButOpenElsewhere(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(2), w.client(3)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("old"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	w.open(b, ino)
	w.write(a, ino, fh, 0, []byte("new"))
	a.Release(ino, fh, 0, false)
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "f"))
	w.same(b, ino, []byte("new"))
}

// TestNewNamesBesideOneAway: a node that is away may have a lease on a file made at the same time
// as a directory. Others see what the directory's user has done there meanwhile.
func TestNewNamesBesideOneAway(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, x, b := w.client(2), w.client(3), w.client(4)
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	f, o, err := a.Create(w.ctx, who, d.Attr.Ino, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	a.Release(f.Attr.Ino, o.Handle, 0, false)
	w.ok(a.flusher.settle(w.ctx, who))
	fh := w.open(x, f.Attr.Ino)
	w.write(x, f.Attr.Ino, fh, 0, []byte("x"))
	w.ok(x.Fsync(w.ctx, who, f.Attr.Ino, fh, false))
	w.hub.away.Store(1 << 3)
	w.isAway(3, true)
	_, err = a.Mkdir(w.ctx, who, d.Attr.Ino, "new", 0o755)
	w.ok(err)
	_, err = b.Lookup(w.ctx, who, d.Attr.Ino, "new")
	w.ok(err)
}

// TestOneWinner: of several nodes that do the same thing to the same name at once, by themselves
// or through the leader, one does it.
func TestOneWinner(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	cs := []*Client{w.client(2), w.client(3), w.client(4)}
	root := ids.RootInode
	for i := range many(30, 1000) {
		name := fmt.Sprint(i)
		for _, x := range []struct {
			what string
			do   func(c *Client) error
		}{
			{"create", func(c *Client) error {
				_, _, err := c.Create(w.ctx, who, root, name, 0o644, syscall.O_RDWR|syscall.O_EXCL)
				return err
			}},
			{"rename", func(c *Client) error { return c.Rename(w.ctx, who, root, name, root, "moved "+name, 0) }},
			{"unlink", func(c *Client) error { return c.Unlink(w.ctx, who, root, "moved "+name) }},
			{"mkdir", func(c *Client) error { _, err := c.Mkdir(w.ctx, who, root, name, 0o755); return err }},
			{"rmdir", func(c *Client) error { return c.Rmdir(w.ctx, who, root, name) }},
		} {
			var won atomic.Int32
			var wg sync.WaitGroup
			for _, c := range cs {
				wg.Go(func() {
					if err := x.do(c); err == nil {
						won.Add(1)
					} else if !errs.Has(err, errs.Exists) && !errs.Has(err, errs.NotFound) {
						t.Errorf("%s %s: %v", x.what, name, err)
					}
				})
			}
			if wg.Wait(); won.Load() != 1 {
				t.Fatalf("%s %s: %d nodes did it", x.what, name, won.Load())
			}
		}
		if i%10 == 0 {
			time.Sleep(sharedFor) // it is quiet, and one may have the directory for itself again
		}
	}
}

const sharedFor = 1100 * time.Millisecond

// TestTemporaryFilesStayHere: what is written to a file that is removed before it is shipped does not
// leave the node, unless a program has it open or it has another name.
func TestTemporaryFilesStayHere(t *testing.T) {
	w := newWorld(t)
	a := w.client(2)
	w.file(a, "first") // it has the lease and numbers
	w.ok(a.flusher.settle(w.ctx, who))
	a.backlog.turn <- struct{}{} // all goes in one
	content := func(name string) []byte { return bytes.Repeat([]byte(name), 10_000) }
	inos, handles := map[string]ids.Inode{}, map[string]uint64{}
	for _, name := range []string{"removed", "replaced", "linked", "open", "moved"} {
		e, o, err := a.Create(w.ctx, who, ids.RootInode, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		inos[name], handles[name] = e.Attr.Ino, o.Handle
		w.write(a, inos[name], handles[name], 0, content(name))
		if name != "open" {
			a.Release(inos[name], handles[name], 0, false)
			a.Forget(inos[name], 1) // else it is kept a while for who may have found it
		}
	}
	_, err := a.Link(w.ctx, who, inos["linked"], ids.RootInode, "other")
	w.ok(err)
	w.ok(a.Rename(w.ctx, who, ids.RootInode, "moved", ids.RootInode, "replaced", 0))
	for _, name := range []string{"removed", "linked", "open"} {
		w.ok(a.Unlink(w.ctx, who, ids.RootInode, name))
	}
	<-a.backlog.turn
	w.ok(a.flusher.settle(w.ctx, who))
	var stored []byte
	for _, b := range a.cfg.Blocks.(*blocks).m.Range {
		stored = append(stored, b.([]byte)...)
	}
	for name, want := range map[string]bool{"removed": false, "replaced": false, "linked": true, "open": true, "moved": true} {
		if bytes.Contains(stored, content(name)) != want {
			t.Errorf("%s: its content is stored: %v", name, !want)
		}
	}
}
