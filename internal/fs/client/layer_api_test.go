package client

import (
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The invalidation of an outage may still wait for a write when the session is back. The file counts as wanted only
// from when another node asks for it.
func TestOutageDoesNotCountAsWanted(t *testing.T) {
	t.Parallel()
	w := newWoods(t)
	a, b := w.tree(2), w.tree(3)
	a.root.SetKernel(kern{func(ids.Inode) {}})
	e, o, err := a.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
	w.ok(err)
	ino, in := e.Attr.Ino, a.root.inodes.get(e.Attr.Ino)
	w.ok(a.Settle(w.ctx))
	_, err = a.Write(w.ctx, who, ino, o.Handle, 0, []byte("x"), vfs.WriteInfo{})
	w.ok(err)
	in.mu.Lock()
	in.hold.Pages.SetPaged(true)
	in.mu.Unlock()
	go a.root.kernel.dropPages(in)
	w.until(func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.hold.Revoking()
	})
	if s := a.Standing(ino); s.Sure && s.Wanted != 0 {
		t.Errorf("nobody has asked for the file: %+v", s)
	}
	asked, done := clock.Now(), make(chan error, 1)
	go func() { _, err := b.GetAttr(w.ctx, who, ino); done <- err }()
	w.until(func() bool {
		s := a.Standing(ino)
		if s.Sure && s.Wanted > clock.Now().Sub(asked) {
			t.Fatalf("the wait includes the outage: %+v", s)
		}
		return s.Sure && s.Wanted > 0
	})
	a.Replied(vfs.OpWrite, ino)
	w.ok(<-done)
}
