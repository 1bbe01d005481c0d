package client

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// rebuild writes a lost file as unum lost restore does.
func (w *world) rebuild(c *Client, f *lostfound.File) string {
	w.t.Helper()
	es, ok, err := c.Committed(w.ctx, f)
	w.ok(err)
	out := make([]byte, f.Attr.Size)
	for _, e := range append(es, f.Changed...) {
		d := e.Data
		if e.Block != nil {
			b, err := w.b.Get(w.ctx, *e.Block)
			w.ok(err)
			d = b[e.From:][:e.Len]
		}
		copy(out[e.Off:], d)
	}
	if !ok {
		return "bare " + string(out)
	}
	return string(out)
}

// What is pending when a session is lost is set aside as it was seen, with what
// was being shipped, and what comes back from mappings; and guests are gone, before
// there is another session.
func TestLostChangesAreSetAside(t *testing.T) {
	w := newWorld(t)
	a, b := w.manualClient(1), w.client(2)
	var rest lostfound.Rest
	files := map[string]lostfound.File{}
	evicted := false
	a.cfg.Evict = func(string) { evicted = true }
	a.cfg.SetAside = func(r lostfound.Rest, fs []lostfound.File) {
		if rest = r; a.sess.Ready() || !evicted {
			t.Errorf("session %v, evicted %v", a.sess.Ready(), evicted)
		}
		for _, f := range fs {
			files[f.Path] = f
		}
	}
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "dir", 0o755)
	w.ok(err)
	make := func(name, content string) (ids.Inode, uint64) {
		e, o, err := a.Create(w.ctx, who, d.Attr.Ino, name, 0o644, syscall.O_RDWR)
		w.ok(err)
		w.write(a, e.Attr.Ino, o.Handle, 0, []byte(content))
		return e.Attr.Ino, o.Handle
	}
	cut := func(ino ids.Inode, size uint64) {
		_, err := a.SetAttr(w.ctx, who, ino, 0, vfs.SetAttr{Mask: meta.SetSize, Size: size})
		w.ok(err)
	}
	one, fh := make("one", "0123456789")
	two, fh2 := make("two", "0123456789")
	mapped, fh3 := make("mapped", "0123456789")
	taken, fh4 := make("taken", "0123456789")
	same, _ := make("same", "0123456789")
	w.ok(a.Rename(w.ctx, who, d.Attr.Ino, "one", ids.RootInode, "moved", 0))
	w.ok(a.Fsync(w.ctx, who, one, fh, false))
	fh = w.open(a, one)
	from := clock.Now()

	w.write(a, one, fh, 2, []byte("AB"))
	w.write(a, two, fh2, 8, []byte("XYZ"))
	w.write(a, taken, fh4, 0, []byte("t"))
	for _, in := range []ids.Inode{one, two} {
		a.inodes.get(in).mu.Lock()
		a.inodes.get(in).content.forget() // as of a file that was not read here
		a.inodes.get(in).mu.Unlock()
	}
	inFlight := a.backlog.takeBatch() // the start of a flush
	cut(two, 9)
	w.write(a, two, fh2, 11, []byte("w"))
	w.write(a, mapped, fh3, 0, []byte("w"))
	a.SetKernel(kern{func(ino ids.Inode) {
		if ino == mapped { // a dirty page
			if _, err := a.Write(w.ctx, who, ino, fh3, 4, []byte("page"), vfs.WriteInfo{FromCache: true}); !errs.Has(err, errs.IO) {
				t.Errorf("a page of a lost session: %v", err)
			}
		}
	}})
	s, _ := a.sess.Current()
	a.sess.Lose(s.Epoch, "a test")
	w.until(a.sess.Ready)
	if len(inFlight.Files) != 3 || rest.Session != s.ID || rest.Why != "a test" || len(files) != 4 {
		t.Fatalf("%d files in flight, %+v, %v", len(inFlight.Files), rest, files)
	}
	if err := a.Secure(w.ctx, from); !errs.Has(err, errs.IO) || !strings.Contains(err.Error(), "unum lost") {
		t.Errorf("a command that ends now is told %v", err)
	}
	w.ok(a.Secure(w.ctx, clock.Now()))
	theirs := w.open(b, taken)
	w.write(b, taken, theirs, 5, []byte("b"))
	w.ok(b.Fsync(w.ctx, who, taken, theirs, false))
	w.ok(b.Unlink(w.ctx, who, d.Attr.Ino, "same"))
	for path, want := range map[string][2]string{
		"moved":      {"01AB456789", "unchanged"},
		"dir/two":    {"01234567X\x00\x00w", "unchanged"},
		"dir/mapped": {"w123page89", "unchanged"},
		"dir/taken":  {"t123456789", "changed"}, // known here
	} {
		f := files[path]
		fate, err := a.Fate(w.ctx, &f)
		if got := w.rebuild(a, &f); got != want[0] || string(fate) != want[1] || err != nil {
			t.Errorf("%s: %q, %s, %v; want %q", path, got, fate, err, want)
		}
	}
	// What is not known here, and others have changed since, is not made up.
	f := files["dir/taken"]
	f.Known, f.Committed = false, nil
	if got := w.rebuild(a, &f); got != "bare t"+strings.Repeat("\x00", 9) {
		t.Errorf("%q", got)
	}
	f.Attr.Ino = same
	if fate, err := a.Fate(w.ctx, &f); fate != Removed || err != nil {
		t.Errorf("%s %v", fate, err)
	}
	for _, h := range []uint64{fh, fh2, fh3, fh4} {
		if err := a.Fsync(w.ctx, who, 0, h, false); !errs.Has(err, errs.IO) {
			t.Errorf("a handle that wrote what was lost: %v", err)
		}
	}
}

// Nothing is done through a handle that a lost session has hurt: not through one that
// wrote what was lost, nor through any of a file that had locks.
func TestHurtHandlesFail(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(1)
	written, fh := w.file(c, "written")
	locked, lfh := w.file(c, "locked")
	for _, ino := range []ids.Inode{written, locked} {
		w.write(c, ino, 0, 0, []byte("durable"))
	}
	w.ok(c.Fsync(w.ctx, who, written, fh, false))
	w.write(c, written, fh, 0, []byte("lost"))
	w.ok(c.SetLock(w.ctx, who, locked, lfh, meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_RDLCK}, false))
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	try := func(ino ids.Inode, fh uint64) (errors [3]error) {
		_, errors[0] = c.Read(w.ctx, who, ino, fh, 0, make([]byte, 10))
		c.Replied(vfs.OpRead, ino)
		_, errors[1] = c.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: 5})
		errors[2] = c.Fallocate(w.ctx, who, ino, fh, 0, 10, 0)
		return errors
	}
	for ino, fh := range map[ids.Inode]uint64{written: fh, locked: lfh} {
		for i, err := range try(ino, fh) {
			if !errs.Has(err, errs.IO) {
				t.Errorf("inode %d, call %d: %v", ino, i, err)
			}
		}
		for _, err := range try(ino, w.open(c, ino)) { // opened since
			w.ok(err)
		}
	}
}

// syncs syncs a file as a program does that has only just opened it, to read it.
func (w *world) syncs(c *Client, ino ids.Inode) error {
	w.t.Helper()
	o, err := c.Open(w.ctx, who, ino, syscall.O_RDONLY, false)
	w.ok(err)
	defer c.Release(ino, o.Handle, 0, false)
	return c.Fsync(w.ctx, who, ino, o.Handle, false)
}

// What was written, closed and lost is told to who syncs the file next, or gives it a
// name: else what is left of it would take the place of something whole.
func TestLossIsToldOnce(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(1)
	root := ids.RootInode
	lost, fhs := map[string]ids.Inode{}, map[string]uint64{}
	for _, name := range []string{"whole", "synced", "linked", "moved", "exchanged", "again"} {
		lost[name], fhs[name] = w.file(c, name)
	}
	whole := lost["whole"]
	delete(lost, "whole")
	for name, ino := range lost { // when all are made: that ships what is pending
		w.write(c, ino, fhs[name], 0, []byte("lost"))
		c.Release(ino, fhs[name], 0, false)
	}
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	for _, ino := range lost { // neither the kernel nor anybody else needs to know them meanwhile
		in := c.inodes.get(ino)
		w.until(func() bool { return !in.purging() })
		c.Forget(ino, 1)
		c.sweeper.sweep(w.ctx, in, 0)
	}
	w.ok(w.syncs(c, whole))
	for _, x := range []struct {
		what string
		do   func() error
	}{
		{"fsync", func() error { return w.syncs(c, lost["synced"]) }},
		{"link", func() error { _, err := c.Link(w.ctx, who, lost["linked"], root, "link"); return err }},
		{"exchange", func() error { return c.Rename(w.ctx, who, root, "whole", root, "exchanged", meta.RenameExchange) }},
		{"rename", func() error { return c.Rename(w.ctx, who, root, "moved", root, "whole", 0) }},
	} {
		before, err := w.st.Lookup(root, "whole")
		w.ok(err)
		if err := x.do(); !errs.Has(err, errs.IO) {
			t.Errorf("%s: %v", x.what, err)
		}
		if after, err := w.st.Lookup(root, "whole"); err != nil || after.Ino != before.Ino {
			t.Errorf("%s: another file is there: %v", x.what, err)
		}
		if err := x.do(); err != nil {
			t.Errorf("%s, told before: %v", x.what, err)
		}
	}
	o, err := c.Open(w.ctx, who, lost["again"], syscall.O_RDWR|syscall.O_TRUNC, false) // a second attempt
	w.ok(err)
	w.write(c, lost["again"], o.Handle, 0, []byte("written"))
	w.ok(c.Rename(w.ctx, who, root, "again", root, "whole", 0))
}

// A session is lost while one waits for its turn to ship: it is told so, whatever can be
// shipped under the next session.
func TestWaitingForALostShip(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(1)
	root := ids.RootInode
	whole, _ := w.file(c, "f")
	ino, fh := w.file(c, "f.tmp")
	_, err := c.Lookup(w.ctx, who, root, "f.tmp")
	w.ok(err)
	w.write(c, ino, fh, 0, []byte("lost"))
	c.Release(ino, fh, 0, false)
	s, _ := c.sess.Current()
	free := w.hold()
	shipped, waits, held := make(chan error, 1), make(chan error, 1), w.rep.held.Load()
	go func() { shipped <- c.flusher.flush(w.ctx, who) }()
	w.until(func() bool { return w.rep.held.Load() > held })
	w.ok(c.Rename(w.ctx, who, root, "f.tmp", root, "f", 0)) // by itself
	go func() { waits <- c.Fsync(w.ctx, who, ino, 0, false) }()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	free()
	for what, over := range map[string]chan error{"ship": shipped, "fsync": waits} {
		if err := <-over; !errs.Has(err, errs.IO) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if d, err := w.st.Lookup(root, "f"); err != nil || d.Ino != whole {
		t.Errorf("an emptied file is in the place of f: %v", err)
	}
	later, fh := w.file(c, "later")
	w.write(c, later, fh, 0, []byte("pending"))
	if err := c.flusher.flushIn(w.ctx, who, s); !errs.Has(err, errs.IO) {
		t.Errorf("who has waited since the lost session: %v", err)
	}
	w.ok(c.Fsync(w.ctx, who, later, fh, false))
	if a, err := w.st.GetAttr(later); err != nil || a.Size != 7 {
		t.Errorf("%+v %v", a, err)
	}
}

// A program that has stored into a mapping and ended knows of no error: who waits for
// it is told.
func TestSecureHearsOfMappedPages(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, []byte("content"))
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	from := clock.Now()
	c.SetKernel(kern{func(ino ids.Inode) { c.Write(w.ctx, who, ino, 0, 0, []byte("page"), vfs.WriteInfo{FromCache: true}) }})
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	if err := c.Secure(w.ctx, from); !errs.Has(err, errs.IO) {
		t.Errorf("a command that ends now is told %v", err)
	}
}

// A ship whose outcome nobody learnt: the volume says it.
func TestFateOfAShip(t *testing.T) {
	w := newWorld(t)
	a := w.manualClient(1)
	var files []lostfound.File
	a.cfg.SetAside = func(_ lostfound.Rest, fs []lostfound.File) { files = fs }
	for _, more := range []bool{false, true} {
		ino, fh := w.file(a, fmt.Sprint("f", more))
		w.write(a, ino, fh, 0, []byte("committed"))
		s, _ := a.sess.Current()
		taken := a.backlog.takeBatch()
		ops, err := a.flusher.pack(w.ctx, s, &taken, taken.Files)
		w.ok(err)
		_, _, _, err = a.sess.Apply(w.ctx, who, s, ops, session.Options{}) // and the answer is lost
		w.ok(err)
		want := Whole
		if more {
			w.write(a, ino, fh, 9, []byte(" not"))
			want = InPart
		}
		a.sess.Lose(s.Epoch, "a test")
		w.until(a.sess.Ready)
		if len(files) != 1 {
			t.Fatalf("%+v", files)
		}
		fate, err := a.Fate(w.ctx, &files[0])
		got := w.rebuild(a, &files[0])
		if fate != want || err != nil || !bytes.HasPrefix([]byte("committed not"), []byte(got)) || len(got) != int(files[0].Attr.Size) {
			t.Errorf("%s %v, want %s; %q", fate, err, want, got)
		}
	}
}

// gate is a port that can be shut: nobody answers then.
type gate struct {
	port
	shut atomic.Bool
	mute atomic.Bool // the next change is made, and the answer to it lost
}

func (g *gate) Call(ctx context.Context, to ids.Node, m string, req any, data []byte, resp any) ([]byte, error) {
	if g.shut.Load() {
		return nil, errs.Unavailable.Err()
	}
	if m == server.MethodApply && g.mute.CompareAndSwap(true, false) {
		if _, err := g.port.Call(ctx, to, m, req, data, resp); err != nil {
			return nil, err
		}
		return nil, errs.Unavailable.Err()
	}
	return g.port.Call(ctx, to, m, req, data, resp)
}

// A daemon that ends while nobody answers leaves what it could not ship.
func TestStopSetsAside(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	g := &gate{port: port{w.hub, 5}}
	var files []lostfound.File
	c := New(Config{Self: 5, Group: ids.RootGroup, Peers: g, Blocks: w.b, Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 },
		Log: slog.New(slog.DiscardHandler), SetAside: func(_ lostfound.Rest, fs []lostfound.File) { files = fs }})
	ctx, stop := context.WithCancel(w.ctx)
	over := make(chan struct{})
	go func() { defer close(over); c.Run(ctx) }()
	w.until(c.sess.Ready)
	ino, fh := w.file(c, "f")
	g.shut.Store(true)
	w.write(c, ino, fh, 0, []byte("late"))
	stop()
	<-over
	if len(files) != 1 || files[0].Path != "f" || w.rebuild(c, &files[0]) != "late" {
		t.Errorf("%+v", files)
	}
}

// A hole is punched at once. What is lost afterwards is still compared with the state
// that this node made.
func TestFateAfterAHole(t *testing.T) {
	w := newWorld(t)
	c := w.manualClient(1)
	var files []lostfound.File
	c.cfg.SetAside = func(_ lostfound.Rest, fs []lostfound.File) { files = fs }
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 0, make([]byte, 9000))
	w.ok(c.Fallocate(w.ctx, who, ino, fh, 0, 4096, 3))
	w.write(c, ino, fh, 0, []byte("lost"))
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	if fate, err := c.Fate(w.ctx, &files[0]); fate != Unchanged || err != nil {
		t.Errorf("%s %v", fate, err)
	}
}

// A program that is killed ends while there is no session: none is opened before the
// guests are gone.
func TestKilledCallersDoNotWaitForASession(t *testing.T) {
	w := newWorld(t)
	g := &gate{port: port{w.hub, 5}}
	c := New(Config{Self: 5, Group: ids.RootGroup, Peers: g, Blocks: w.b, Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 },
		Log: slog.New(slog.DiscardHandler)})
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	g.shut.Store(true)
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	ctx, kill := context.WithCancel(w.ctx)
	over := make(chan error, 1)
	go func() { _, err := c.Mkdir(ctx, who, ids.RootInode, "dir", 0o755); over <- err }()
	kill()
	select {
	case err := <-over:
		if !errs.Has(err, errs.Interrupted) {
			t.Error(err)
		}
	case <-time.After(5 * time.Second):
		t.Error("a killed program waits")
	}
}

// The leader has committed a change of names, and its answer does not arrive: the
// program is told once, and truly, not that the name is there or gone already.
func TestAnswerLost(t *testing.T) {
	w := newWorld(t)
	g := &gate{port: port{w.hub, 5}}
	c := New(Config{Self: 5, Group: ids.RootGroup, Peers: g, Blocks: w.b, Members: func() []ids.Node { return []ids.Node{1} }, Space: func() uint64 { return 1 << 40 },
		Log: slog.New(slog.DiscardHandler)})
	Serve(g, func(ids.Group) *Client { return c })
	go c.Run(w.ctx)
	w.until(c.sess.Ready)
	root := ids.RootInode
	old, _ := w.file(c, "old")
	for _, x := range []struct {
		what string
		do   func() error
	}{
		{"create", func() error {
			_, _, err := c.Create(w.ctx, who, root, "new", 0o644, syscall.O_RDWR|syscall.O_EXCL)
			return err
		}},
		{"mkdir", func() error { _, err := c.Mkdir(w.ctx, who, root, "dir", 0o755); return err }},
		{"link", func() error { _, err := c.Link(w.ctx, who, old, root, "second"); return err }},
		{"rename", func() error { return c.Rename(w.ctx, who, root, "old", root, "moved", meta.RenameNoReplace) }},
		{"unlink", func() error { return c.Unlink(w.ctx, who, root, "second") }},
		{"rmdir", func() error { return c.Rmdir(w.ctx, who, root, "dir") }},
	} {
		w.ok(c.flusher.settle(w.ctx, who)) // so that the next change is this one
		g.mute.Store(true)
		if err := cmp.Or(x.do(), c.flusher.settle(w.ctx, who)); err != nil || g.mute.Load() {
			t.Errorf("%s: %v; answer lost: %v", x.what, err, !g.mute.Load())
		}
	}
	if a, err := w.st.GetAttr(old); err != nil || a.Nlink != 1 {
		t.Errorf("%+v %v", a, err)
	}
}
