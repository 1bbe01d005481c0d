package client

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Leases are recalled in batches. A removed file that is open elsewhere survives, and a file whose lease was
// taken in vain stays coherent.
func TestRemovalsRecallInBatches(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	const files = 100
	d, inos := w.many(a, "d", files+1)
	w.ok(a.flusher.settle(w.ctx, who))
	for _, ino := range inos {
		_, err := b.GetAttr(w.ctx, who, ino)
		w.ok(err)
	}
	open, err := b.Open(w.ctx, who, inos[50], syscall.O_RDONLY, false)
	w.ok(err)
	before := w.hub.calls(server.MethodRecall).Load()
	for i := range files {
		w.ok(a.Unlink(w.ctx, who, d, fmt.Sprintf("f%03d", i)))
	}
	if n := w.hub.calls(server.MethodRecall).Load() - before; n > files*3/4 {
		t.Errorf("%d single recalls for %d files", n, files)
	}
	w.ok(a.flusher.settle(w.ctx, who))
	buf := make([]byte, 10)
	if n, err := b.Read(w.ctx, who, inos[50], open.Handle, 0, buf); err != nil || string(buf[:n]) != "old" {
		t.Errorf("the open file has %q, %v", buf[:n], err)
	}
	b.Replied(vfs.OpRead, inos[50])
	if e, err := b.GetAttr(w.ctx, who, inos[60]); err == nil && e.Attr.Nlink != 0 {
		t.Error("a removed file still has a link")
	}
	o, err := a.Open(w.ctx, who, inos[files], syscall.O_WRONLY, false)
	w.ok(err)
	w.write(a, inos[files], o.Handle, 0, []byte("newer"))
	if e, err := b.GetAttr(w.ctx, who, inos[files]); err != nil || e.Attr.Size != 5 {
		t.Errorf("the remaining file has %d bytes, %v", e.Attr.Size, err)
	}
}

func TestRemovingOwnFilesStartsNoRun(t *testing.T) {
	var r removalRun
	for range 100 {
		r.note(7, true)
	}
	if n := r.note(8, false); n != 0 {
		t.Errorf("%d leases are requested for one shared file", n)
	}
}
