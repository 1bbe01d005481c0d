package client

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/multiraft"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// woods is a world of several volumes.
type woods struct {
	*world
	servers *server.Servers
	states  map[ids.Volume]server.State
	gone    sync.Map // ids.Volume
}

func newWoods(t *testing.T, vs ...ids.Volume) *woods {
	w := &woods{world: newWorld(t), states: map[ids.Volume]server.State{}}
	w.servers = server.NewServers(1, port{w.hub, 1}, nil, slog.New(slog.DiscardHandler))
	w.servers.Add(ids.RootGroup, w.rep, w.st, w.b)
	ended := make(chan struct{})
	ctx, stop := context.WithCancel(w.ctx)
	go func() { w.servers.Run(ctx); close(ended) }()
	t.Cleanup(func() { stop(); <-ended })
	for _, v := range vs { // while all runs
		w.ok(w.host.Bootstrap(v.Group(), []ids.Node{1}))
		g, err := w.host.Open(v.Group(), &meta.Machine{})
		w.ok(err)
		w.states[v] = server.NewState(w.host.State(), g.Space())
		w.servers.Add(v.Group(), g, w.states[v], w.b)
		g.Watch(func(multiraft.Status) { w.servers.Nudge(v.Group()) })
	}
	return w
}

func (w *woods) tree(n ids.Node) *Tree { return w.treeAt(port{w.hub, n}, n) }

func (w *woods) treeAt(p Peers, n ids.Node) *Tree {
	t := NewTree(Config{Self: n, Peers: p, Blocks: w.b, Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 }, Log: slog.New(slog.DiscardHandler)},
		func(_ context.Context, v ids.Volume) error {
			if _, gone := w.gone.Load(v); gone {
				return errs.NotFound.Err()
			}
			return nil
		})
	go t.Run(w.ctx)
	w.until(t.Ready)
	return t
}

// look returns the inode at a path and gives the lookups back.
func (w *woods) look(t *Tree, path string) ids.Inode {
	w.t.Helper()
	ino, err := t.Dir(w.ctx, path)
	w.ok(err)
	return ino
}

func (w *woods) refused(err error, want errs.Class) {
	w.t.Helper()
	if errs.ClassOf(err) != want {
		w.t.Fatalf("%v, want class %v", err, want)
	}
}

// Two nodes use a volume that stands in another; names lead across, renames and
// links do not; the entry can be moved; when the volume is gone so are its files, and
// what is left of the entry can be removed.
func TestVolumesAreOneTree(t *testing.T) {
	t.Parallel()
	const v, in = ids.Volume(3), ids.Volume(4)
	w := newWoods(t, v, in)
	a, b := w.tree(2), w.tree(3)
	_, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	stub, err := a.Mount(w.ctx, who, w.look(a, "/d"), "v", v)
	w.ok(err)
	again, err := b.Mount(w.ctx, who, w.look(b, "/d"), "v", v)
	w.ok(err)
	if root := w.look(b, "/d/v"); again != stub || root != v.Root() {
		t.Fatalf("entry %d, again %d, leads to %d", stub, again, root)
	}
	_, err = b.Mount(w.ctx, who, w.look(b, "/d"), "v", in)
	w.refused(err, errs.Exists)
	inner, err := b.Mount(w.ctx, who, v.Root(), "in", in)
	w.ok(err)

	// Written here, read there, in both.
	open := map[ids.Inode]uint64{}
	for _, dir := range []string{"/d/v", "/d/v/in"} {
		e, o, err := a.Create(w.ctx, who, w.look(a, dir), "f", 0o644, syscall.O_RDWR)
		w.ok(err)
		ino := e.Attr.Ino
		open[ino] = o.Handle
		if ino.Volume() != w.look(a, dir).Volume() {
			t.Fatalf("inode %#x in %s", ino, dir)
		}
		_, err = a.Write(w.ctx, who, ino, o.Handle, 0, []byte(dir), vfs.WriteInfo{})
		w.ok(err)
		a.Replied(vfs.OpWrite, ino)
		e, err = b.Lookup(w.ctx, who, w.look(b, dir), "f")
		w.ok(err)
		buf := make([]byte, 100)
		n, err := b.Read(w.ctx, who, e.Attr.Ino, 0, 0, buf)
		w.ok(err)
		b.Replied(vfs.OpRead, ino)
		if string(buf[:n]) != dir {
			t.Fatalf("%s/f reads %q", dir, buf[:n])
		}
	}
	size := uint64(100)
	w.until(func() bool { // a periodic flush may come between the writes
		size++
		for ino, fh := range open {
			w.write(a.at(ino), ino, fh, size-1, []byte("x"))
		}
		return len(a.unsettled(nil)) >= len(open)
	})
	w.ok(a.Fsync(w.ctx, who, ids.RootInode, 0, false)) // of one, for all
	for ino := range open {
		if at, err := w.states[ino.Volume()].GetAttr(ino); err != nil || at.Size != size {
			t.Fatalf("after fsync volume %d has committed %d bytes of %d: %v", ino.Volume(), at.Size, size, err)
		}
	}

	// Between volumes there is no rename and no link; the entry is no common directory.
	root := ids.RootInode
	w.refused(a.Rename(w.ctx, who, v.Root(), "f", root, "f", 0), errs.CrossVolume)
	_, err = a.Link(w.ctx, who, v.Root()+2, root, "f")
	w.refused(err, errs.CrossVolume)
	w.refused(a.Rmdir(w.ctx, who, w.look(a, "/d"), "v"), errs.Busy)
	w.ok(b.Rename(w.ctx, who, w.look(b, "/d"), "v", root, "w", 0))
	mounts := func(x ids.Volume) ids.Inode { return map[ids.Volume]ids.Inode{v: stub, in: inner}[x] }
	if p, err := a.Path(w.ctx, in.Root(), mounts); err != nil || p != "/w/in" {
		t.Fatalf("%s %v", p, err)
	}
	od, err := a.OpenDir(w.ctx, who, root, 0)
	w.ok(err)
	w.ok(a.ReadDir(w.ctx, who, root, od.Handle, 0, true, func(d meta.Dirent, _ uint64, e *vfs.Entry) bool {
		if d.Name == "w" && e != nil {
			t.Errorf("the kernel is told the attributes of the entry: %+v", e.Attr)
		}
		return true
	}))
	a.ReleaseDir(root, od.Handle)

	// Deleted: the inner one in good order, the outer one without its entry.
	w.refused(a.Retire(w.ctx, in, false), errs.NotEmpty)
	w.ok(a.Unlink(w.ctx, who, in.Root(), "f"))
	w.refused(a.Retire(w.ctx, in, false), errs.NotEmpty) // it is open
	for ino, fh := range open {
		a.Release(ino, fh, 0, false)
	}
	at := b.at(in.Root())
	w.until(func() bool { // it makes names there by itself
		_, _ = b.Lookup(w.ctx, who, in.Root(), "late")
		return at.leases.acquireForNames(w.ctx, at.inodes.get(in.Root()))
	})
	w.until(func() bool { return a.Retire(w.ctx, in, false) == nil })
	for range 2 {
		_, err = b.Mkdir(w.ctx, who, in.Root(), "late", 0o755)
		w.refused(err, errs.NotFound)
		time.Sleep(sharedFor) // it might by itself again
	}
	for range 2 {
		w.ok(b.Unmount(w.ctx, in, inner, v.Root(), "in"))
	}
	if _, err := a.Lookup(w.ctx, who, v.Root(), "in"); !errs.Has(err, errs.NotFound) {
		t.Fatal(err)
	}
	w.gone.Store(v, true)
	a.Drop(v)
	b.Drop(v)
	_, err = a.GetAttr(w.ctx, who, v.Root()+1)
	w.refused(err, errs.NotFound)
	e, err := a.Lookup(w.ctx, who, root, "w")
	w.ok(err)
	if e.Attr.Ino != stub {
		t.Fatalf("%+v", e.Attr)
	}
	_, err = a.Mkdir(w.ctx, who, e.Attr.Ino, "x", 0o755)
	w.refused(err, errs.NotFound)
	w.ok(a.Rmdir(w.ctx, who, root, "w"))
}

// The kernel may cache a volume's name until this node or another moves or removes the mount entry.
func TestVolumeNameIsCached(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(3)
	w := newWoods(t, v)
	a, b := w.tree(2), w.tree(3)
	k := &naming{kern: kern{func(ids.Inode) {}}}
	a.root.SetKernel(k)
	mount := func(name string) (dir, entry ids.Inode) {
		d, err := a.Mkdir(w.ctx, who, ids.RootInode, name, 0o755)
		w.ok(err)
		entry, err = a.Mount(w.ctx, who, d.Attr.Ino, name, v)
		w.ok(err)
		if e, err := a.Lookup(w.ctx, who, d.Attr.Ino, name); err != nil || e.Attr.Ino != v.Root() || e.Named == 0 {
			t.Fatalf("the name %q is not promised: %+v, %v", name, e, err)
		}
		k.mu.Lock()
		defer k.mu.Unlock()
		k.expired = nil
		return d.Attr.Ino, entry
	}
	for name, change := range map[string]func(dir, entry ids.Inode, name string) error{
		"moved there":   func(dir, _ ids.Inode, name string) error { return b.Rename(w.ctx, who, dir, name, dir, "new", 0) },
		"removed there": func(dir, entry ids.Inode, name string) error { return b.Unmount(w.ctx, v, entry, dir, name) },
		"removed here":  func(dir, entry ids.Inode, name string) error { return a.Unmount(w.ctx, v, entry, dir, name) },
	} {
		dir, entry := mount(name)
		if w.ok(change(dir, entry, name)); !k.has(name) {
			t.Errorf("the kernel still uses the name %q", name)
		}
	}

	// If the entry outlasts its volume, the root becomes stale, which makes the kernel look the name up again.
	dir, entry := mount("left")
	w.gone.Store(v, true)
	a.Drop(v)
	_, err := a.GetAttr(w.ctx, who, v.Root())
	w.refused(err, errs.NotFound)
	if e, err := a.Lookup(w.ctx, who, dir, "left"); err != nil || e.Attr.Ino != entry || e.Named != 0 {
		t.Errorf("the entry of a deleted volume: %+v, %v", e, err)
	}
}

// Of a volume that is gone the kernel keeps nothing.
func TestDroppedVolumeLeavesTheKernel(t *testing.T) {
	const v, files = ids.Volume(1), 100
	w := newWoods(t, v)
	a := w.tree(2)
	var emptied atomic.Int64
	a.kernel = kern{func(ids.Inode) {
		time.Sleep(time.Millisecond) // it waits for pages
		emptied.Add(1)
	}}
	for i := range files {
		_, err := a.Mknod(w.ctx, who, v.Root(), fmt.Sprint(i), syscall.S_IFREG|0o644, 0)
		w.ok(err)
	}
	c := a.at(v.Root())
	a.Drop(v)
	_, err := c.Mkdir(w.ctx, who, v.Root(), "late", 0o755) // by who was under way
	w.refused(err, errs.NotFound)
	w.until(func() bool { return a.at(v.Root()) == nil })
	if n := emptied.Load(); n < files {
		t.Errorf("%d files were taken from the kernel, there were %d", n, files)
	}
}

// A volume that is not in use has no session; used again it has one, and neither
// who uses it meanwhile nor what was seen before is hurt by that.
func TestVolumeRests(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(1)
	w := newWoods(t, v)
	a, b := w.tree(2), w.tree(3)
	e, o, err := a.Create(w.ctx, who, v.Root(), "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	c := a.at(v.Root())
	idle := func() { // as the sweeper after five minutes
		c.inodes.mu.Lock()
		ins := make([]*inode, 0, len(c.inodes.byNumber))
		for _, in := range c.inodes.byNumber {
			ins = append(ins, in)
		}
		c.inodes.mu.Unlock()
		for _, in := range ins {
			in.mu.Lock()
			in.used = clock.Now().Add(-idleFor)
			in.mu.Unlock()
			c.sweeper.sweep(w.ctx, in, idleFor)
		}
		c.sweeper.rest()
	}
	if idle(); c.sess.Resting() || !c.sess.Ready() {
		t.Fatal("it rests with a file open")
	}
	a.Release(e.Attr.Ino, o.Handle, 0, false)
	w.until(func() bool { idle(); return c.sess.Resting() })
	if c.sess.Ready() {
		t.Fatal("it rests and has a session")
	}
	if a.root.sweeper.rest(); !a.Ready() {
		t.Fatal("the root volume rests")
	}
	_, err = b.SetAttr(w.ctx, who, e.Attr.Ino, 0, vfs.SetAttr{Mask: meta.SetMode, Mode: 0o600})
	w.ok(err)
	x, err := a.GetAttr(w.ctx, who, e.Attr.Ino)
	w.ok(err)
	if x.Attr.Mode&0o777 != 0o600 || !c.sess.Ready() {
		t.Fatalf("mode %o after a rest", x.Attr.Mode)
	}

	// One without a leader is told of, when somebody uses it; the others are not.
	if vs := a.Parted(0); len(vs) != 0 {
		t.Fatalf("volumes %v have no session", vs)
	}
	short, cancel := context.WithTimeout(w.ctx, 50*time.Millisecond)
	defer cancel()
	_, err = a.GetAttr(short, who, ids.Volume(2).Root()) // no group keeps it
	w.refused(err, errs.Timeout)
	w.until(func() bool { return slices.Equal(a.Parted(0), []ids.Volume{2}) })
	a.Drop(2)
	if vs := a.Parted(0); len(vs) != 0 {
		t.Fatalf("volumes %v have no session", vs)
	}

	// Whoever comes at the moment of giving up is not disturbed.
	var wg sync.WaitGroup
	var over atomic.Bool
	for range 4 {
		wg.Go(func() {
			for i := range 200 {
				if _, err := a.GetAttr(w.ctx, who, e.Attr.Ino); err != nil {
					t.Errorf("%d: %v", i, err)
					return
				}
			}
		})
	}
	wg2 := sync.WaitGroup{}
	rests := 0
	wg2.Go(func() {
		for !over.Load() {
			if idle(); c.sess.Resting() {
				rests++
			}
		}
	})
	wg.Wait()
	over.Store(true)
	wg2.Wait()
	t.Log("rested", rests, "times")
}

// An fsync in one volume waits a second at most for another whose majority is slow,
// also when the ship there has begun.
func TestFsyncDoesNotWaitForOtherVolumes(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(3)
	w := newWoods(t, v)
	tr := w.tree(1)
	slow, slowly, err := tr.Create(w.ctx, who, ids.RootInode, "slow", 0o644, syscall.O_RDWR)
	w.ok(err)
	fast, quickly, err := tr.Create(w.ctx, who, v.Root(), "fast", 0o644, syscall.O_RDWR)
	w.ok(err)
	free := w.hold()
	for ino, fh := range map[ids.Inode]uint64{slow.Attr.Ino: slowly.Handle, fast.Attr.Ino: quickly.Handle} {
		_, err := tr.Write(w.ctx, who, ino, fh, 0, []byte("x"), vfs.WriteInfo{})
		w.ok(err)
		tr.Replied(vfs.OpWrite, ino)
	}
	done := make(chan error, 1)
	go func() { done <- tr.Fsync(w.ctx, who, fast.Attr.Ino, quickly.Handle, false) }()
	select {
	case err := <-done:
		w.ok(err)
		if tr.root.backlog.clean() {
			t.Error("the other volume was not slow")
		}
	case <-time.After(othersWait + 5*time.Second):
		t.Error("it waits for the other volume")
	}
	free()
	w.ok(tr.Fsync(w.ctx, who, slow.Attr.Ino, slowly.Handle, false))
}

// The pending changes of a volume that is down delay neither an fsync or a flush in another one, nor a later job.
func TestChangesOfAVolumeThatIsDown(t *testing.T) {
	t.Parallel()
	const v = ids.Volume(3)
	w := newWoods(t, v)
	tr := w.tree(2)
	other, err := tr.clientOf(w.ctx, v)
	w.ok(err)
	tr.root.flusher.manual.Store(true)
	e, o, err := tr.Create(w.ctx, who, ids.RootInode, "pending", 0o644, syscall.O_RDWR)
	w.ok(err)
	_, err = tr.Write(w.ctx, who, e.Attr.Ino, o.Handle, 0, []byte("x"), vfs.WriteInfo{})
	w.ok(err)
	tr.Replied(vfs.OpWrite, e.Attr.Ino)
	if len(tr.syncedWith(other)) != 1 {
		t.Error("an fsync omits a volume that is up")
	}
	before := clock.Now()
	w.hub.cut.Store(1)
	w.until(func() bool { return tr.root.sess.Parted() != 0 })
	w.ok(tr.SecureJob(w.ctx, clock.Now()+1))
	brief, cancel := context.WithTimeout(w.ctx, 100*time.Millisecond)
	defer cancel()
	if tr.SecureJob(brief, before) == nil {
		t.Error("a job that may have written to the volume ends without its changes")
	}
	tr.root.sess.Tick(othersWait)
	if len(tr.syncedWith(other)) != 0 {
		t.Error("an fsync waits for a volume that is down")
	}
	if w.ok(tr.SettleVolume(w.ctx, v)); tr.root.backlog.clean() {
		t.Error("the volume was not down")
	}
	w.hub.cut.Store(0)
	if w.ok(tr.SettleVolume(w.ctx, 0)); !tr.root.backlog.clean() {
		t.Error("the changes are still pending")
	}
}
