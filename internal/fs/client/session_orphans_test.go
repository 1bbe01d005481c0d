package client

import (
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
)

// A removed file is kept for a silent session, which may have it open. If the session resumes before the removal
// commits, the leader must still free the file, and only after its last close.
func TestSessionResumesDuringRemoval(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	b := w.client(2)
	w.file(b, "b")
	var removals []func() error
	var open ids.Inode
	for i, name := range []string{"closed", "open"} { // two nodes and directories, so that the removals overlap
		a := w.client(ids.Node(3 + i))
		d, err := a.Mkdir(w.ctx, who, ids.RootInode, name, 0o755)
		w.ok(err)
		f, err := a.Mknod(w.ctx, who, d.Attr.Ino, "f", syscall.S_IFREG|0o644, 0)
		w.ok(err)
		_, err = b.Lookup(w.ctx, who, d.Attr.Ino, "f")
		w.ok(err)
		open = f.Attr.Ino
		removals = append(removals, func() error { return a.Unlink(w.ctx, who, d.Attr.Ino, "f") })
	}
	o, err := b.Open(w.ctx, who, open, syscall.O_RDONLY, false)
	w.ok(err)
	files, session := w.files(), b.sess.ID()
	w.hub.away.Store(1 << 2)
	w.isAway(2, true)

	free := sync.OnceFunc(w.hold())
	defer free()
	done := make(chan error, len(removals))
	for _, remove := range removals {
		go func() { done <- remove() }()
	}
	w.until(func() bool { return w.rep.held.Load() == int64(len(removals)) })
	w.hub.away.Store(0)
	w.isAway(2, false)
	w.until(b.sess.Ready)
	free()
	for range removals {
		w.ok(<-done)
	}

	w.until(func() bool { return w.files() == files-1 })
	_, err = w.st.GetAttr(open)
	w.ok(err)
	b.Release(open, o.Handle, 0, false)
	w.until(func() bool { return w.files() == files-2 })
	if now := b.sess.ID(); now != session {
		t.Errorf("session %d is now %d", session, now)
	}
}

// The limit on files that are kept for a silent session counts files, not their names.
func TestSilentSessionKeepsFileWithManyLinks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	f, _ := w.file(b, "0")
	for i := range meta.MaxTaken {
		_, err := b.Link(w.ctx, who, f, ids.RootInode, fmt.Sprint(i+1))
		w.ok(err)
	}
	w.ok(b.flusher.settle(w.ctx, who))
	w.hub.away.Store(1 << 2)
	w.isAway(2, true)
	for i := range meta.MaxTaken + 1 {
		w.ok(a.Unlink(w.ctx, who, ids.RootInode, fmt.Sprint(i)))
	}
	w.ok(a.flusher.settle(w.ctx, who))
	if _, err := w.st.GetAttr(f); err != nil {
		t.Errorf("an open file was freed: %v", err)
	}
}

// A session that falls silent while the leader asks whether it has an unnamed file open has not said no.
func TestSilenceDoesNotCloseUnnamedFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	b := w.client(2)
	w.file(b, "b")
	var created, recalled atomic.Bool
	proposals := make(chan struct{})
	free := sync.OnceFunc(func() { w.rep.hold.Store(nil); close(proposals) })
	defer free()
	loseReply := func(_ ids.Node, m string) error {
		switch {
		case m == server.MethodApply && created.CompareAndSwap(false, true):
		case m == server.MethodRecall && created.Load() && recalled.CompareAndSwap(false, true):
			w.rep.hold.Store(&proposals) // the log would refuse to drop the file while the session is silent
		default:
			return nil
		}
		w.hub.away.Store(1 << 2)
		return errs.Unavailable.Err()
	}
	w.hub.late.Store(&loseReply)
	var f ids.Inode
	done := make(chan error, 1)
	go func() {
		e, _, err := b.Tmpfile(w.ctx, who, ids.RootInode, 0o600, syscall.O_RDWR)
		f = e.Attr.Ino
		done <- err
	}()
	for _, lost := range []*atomic.Bool{&created, &recalled} {
		w.until(lost.Load)
		w.isAway(2, true)
		w.hub.away.Store(0)
		w.isAway(2, false)
	}
	free()
	w.ok(<-done)
	w.file(b, "later")
	if _, err := w.st.GetAttr(f); err != nil {
		t.Errorf("an open file was freed: %v", err)
	}
}
