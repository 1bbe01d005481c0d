package client

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// isAway waits until the log says that a node is, or is not.
func (w *world) isAway(n ids.Node, is bool) {
	w.t.Helper()
	w.until(func() bool { return w.session(n, func(s meta.SessionInfo) bool { return (s.Away != nil) == is }) })
}

// session reports whether a node has a session, of which f is true.
func (w *world) session(n ids.Node, f func(meta.SessionInfo) bool) bool {
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	open, err := meta.NewView(snap, w.rep.Space()).Sessions()
	w.ok(err)
	return slices.ContainsFunc(open, func(s meta.SessionInfo) bool { return s.Node == n && f(s) })
}

// Three nodes are cut off for longer than their sessions last, and the leader changes
// meanwhile. Others are served, and get what they want of theirs. Programs there wait. When
// they are back, one goes on with all that it had open, changed and locked, though others
// have changed files that it had written before. Of the second a file was read that had
// changes pending, and of the third a lock was taken: those sessions are over.
func TestLateSessionGoesOn(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a := w.client(1)
	lock := meta.Lock{Kind: meta.LockPosix, Owner: 7, End: 10, Type: syscall.F_WRLCK}
	type node struct {
		*Client
		clean, dirty ids.Inode
		cfh, dfh     uint64
		session      ids.Session
		read         chan error
	}
	nodes := make([]*node, 5)
	for n := ids.Node(2); n <= 4; n++ {
		b := &node{Client: w.client(n), read: make(chan error, 1)}
		b.clean, b.cfh = w.file(b.Client, fmt.Sprint("clean", n))
		w.write(b.Client, b.clean, b.cfh, 0, []byte("old"))
		b.dirty, b.dfh = w.file(b.Client, fmt.Sprint("dirty", n))
		w.ok(b.SetLock(w.ctx, who, b.dirty, b.dfh, lock, false))
		w.ok(b.flusher.flush(w.ctx, who))
		nodes[n] = b
	}
	for _, b := range nodes[2:] { // when nobody makes names any more: that ships
		w.write(b.Client, b.dirty, b.dfh, 0, []byte("pending"))
		b.session = b.sess.ID()
	}
	w.file(w.client(5), "fifth")
	w.hub.away.Store(1<<2 | 1<<3 | 1<<4 | 1<<5)
	for _, b := range nodes[2:] {
		w.until(func() bool { return !b.sess.Ready() })
		go func() {
			_, err := b.Read(w.ctx, who, b.dirty, b.dfh, 0, make([]byte, 7))
			b.Replied(vfs.OpRead, b.dirty)
			b.read <- err
		}()
	}
	for n := range nodes[2:] {
		w.isAway(ids.Node(n+2), true)
	}
	w.isAway(5, true)
	fence := func(n ids.Node) error {
		_, err := port{w.hub, 1}.Call(w.ctx, 1, server.MethodFence, server.FenceRequest{Caller: server.Caller{Group: ids.RootGroup}, Node: n}, nil, nil)
		return err
	}
	w.ok(fence(5)) // a job that ran there is to begin again elsewhere
	w.until(func() bool { return !w.session(5, func(meta.SessionInfo) bool { return true }) })
	if err := fence(1); !errs.Has(err, errs.Busy) {
		t.Errorf("the end of a session that is renewed: %v", err)
	}
	began := time.Now()
	for _, b := range nodes[2:] {
		theirs := w.open(a, b.clean)
		w.write(a, b.clean, theirs, 0, []byte("new"))
	}
	var wg sync.WaitGroup
	defer func() { w.halt(); wg.Wait() }()
	w.halt()
	w.serve(&wg)
	w.file(a, "another")
	o, err := a.Open(w.ctx, who, nodes[3].dirty, syscall.O_RDONLY, false)
	w.ok(err)
	if n, err := a.Read(w.ctx, who, nodes[3].dirty, o.Handle, 0, make([]byte, 7)); n != 0 || err != nil {
		t.Errorf("%d bytes are read of a file whose content is pending elsewhere: %v", n, err)
	}
	a.Replied(vfs.OpRead, nodes[3].dirty)
	theirs := w.open(a, nodes[4].clean)
	w.ok(a.SetLock(w.ctx, who, nodes[4].dirty, theirs, lock, false))
	if d := time.Since(began); d > server.Term/2 {
		t.Errorf("others waited for %v", d)
	}
	for _, b := range nodes[2:] {
		if len(b.read) > 0 {
			t.Fatalf("a file was read without a session: %v", <-b.read)
		}
	}
	w.hub.away.Store(0)

	b := nodes[2]
	w.ok(<-b.read)
	w.isAway(2, false)
	if now := b.sess.ID(); now != b.session {
		t.Errorf("session %d, was %d", now, b.session)
	}
	w.ok(b.Fsync(w.ctx, who, b.dirty, b.dfh, false))
	if got := make([]byte, 3); true {
		_, err := b.Read(w.ctx, who, b.clean, b.cfh, 0, got)
		b.Replied(vfs.OpRead, b.clean)
		if string(got) != "new" || err != nil {
			t.Errorf("another has written new, and here is %s: %v", got, err)
		}
	}
	if e, err := a.Lookup(w.ctx, who, ids.RootInode, fmt.Sprint("dirty", ids.Node(2))); err != nil || e.Attr.Size != 7 {
		t.Errorf("what was pending is not there: %+v, %v", e.Attr, err)
	}
	if err := a.SetLock(w.ctx, who, b.dirty, theirs, lock, false); !errs.Has(err, errs.LockHeld) {
		t.Errorf("the lock of a session that goes on: %v", err)
	}
	for _, b := range nodes[3:] {
		w.until(func() bool { return b.sess.ID() != b.session && b.sess.Ready() })
		if err := b.Fsync(w.ctx, who, b.dirty, b.dfh, false); !errs.Has(err, errs.IO) {
			t.Errorf("a handle with changes that were lost: %v", err)
		}
	}
}

// A node is cut off while the answer to a request of its is on the way, and another while its
// request waits for a lease. What they hear when they are back is of a time that is over: the
// first does not use the lease that it was given then, and the second has lost nothing.
func TestLateAnswersAreVoid(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b, c, d := w.client(1), w.client(2), w.client(3), w.client(4)
	w.file(b, "b")
	w.file(c, "c")
	f, fh := w.file(a, "f")
	w.write(a, f, fh, 0, []byte("old"))
	g, _ := w.file(d, "g")
	_, err := a.Mknod(w.ctx, who, ids.RootInode, "removed", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	_, err = b.Lookup(w.ctx, who, ids.RootInode, "removed")
	w.ok(err)
	e := w.client(5) // it has only read f, and its kernel cannot empty that: a program waits for a page
	w.file(e, "e")
	_, err = e.Lookup(w.ctx, who, ids.RootInode, "f")
	w.ok(err)
	o, err := e.Open(w.ctx, who, f, syscall.O_RDONLY, false)
	w.ok(err)
	_, err = e.Read(w.ctx, who, f, o.Handle, 0, make([]byte, 3))
	w.ok(err)
	e.Replied(vfs.OpRead, f)
	session, reader, recalls := c.sess.ID(), e.sess.ID(), w.hub.calls(server.MethodRecall)
	held, given := make(chan struct{}), make(chan struct{})
	free := sync.OnceFunc(func() { close(held) })
	defer free()
	e.SetKernel(kern{f: func(ino ids.Inode) {
		if ino == f {
			<-held
		}
	}})
	h := w.client(6) // the answer to its last request is lost
	w.file(h, "h")
	var late, lost atomic.Bool
	slow := func(from ids.Node, m string) error {
		if m == server.MethodAcquire && late.CompareAndSwap(false, true) {
			close(given)
			<-held
		} else if m == server.MethodRecall && from == 4 {
			<-held
		} else if m == server.MethodApply && lost.CompareAndSwap(false, true) {
			w.hub.away.Store(1 << 6)
			return errs.Unavailable.Err()
		}
		return nil
	}
	w.hub.late.Store(&slow)
	made := make(chan func(), 1)
	go func() {
		at, o, err := h.Tmpfile(w.ctx, who, ids.RootInode, 0o600, syscall.O_RDWR)
		made <- func() {
			w.ok(err)
			w.write(h, at.Attr.Ino, o.Handle, 0, []byte("x"))
			w.ok(h.Fsync(w.ctx, who, at.Attr.Ino, o.Handle, false))
		}
	}()
	w.until(lost.Load)
	done := make(chan error, 2)
	get := func(c *Client, ino ids.Inode) { _, err := c.GetAttr(w.ctx, who, ino); done <- err }
	go get(b, f)
	<-given
	before := recalls.Load()
	go get(c, g)
	w.until(func() bool { return recalls.Load() > before })
	w.hub.away.Store(1<<2 | 1<<3 | 1<<5 | 1<<6)
	w.isAway(5, true)
	w.isAway(2, true)
	w.isAway(3, true)
	w.isAway(6, true)
	w.write(a, f, fh, 0, []byte("newer"))
	files := w.files()
	w.ok(a.Unlink(w.ctx, who, ids.RootInode, "removed"))
	if w.files() != files {
		t.Error("a file is gone that a node may have open")
	}
	w.hub.away.Store(0)
	w.until(func() bool { return b.sess.Ready() && c.sess.Ready() && e.sess.Ready() })
	if now := e.sess.ID(); now != reader {
		t.Errorf("session %d, which had only read, is now %d", reader, now)
	}
	free()
	(<-made)()                                           // the file without a name is there
	w.until(func() bool { return w.files() == files-1 }) // and nobody had the other one open
	w.ok(<-done)
	w.ok(<-done)
	if at, err := b.GetAttr(w.ctx, who, f); err != nil || at.Attr.Size != 5 {
		t.Errorf("a file of 5 bytes has %d: %v", at.Attr.Size, err)
	}
	if now := c.sess.ID(); now != session {
		t.Errorf("session %d is now %d", session, now)
	}
}
