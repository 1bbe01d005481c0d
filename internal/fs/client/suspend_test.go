package client

import (
	"testing"

	"github.com/unum-os/unum/internal/fs/server"
)

func TestReleasedLeasesNeedNoRecall(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	ino, fh := w.file(a, "f")
	w.write(a, ino, fh, 0, []byte("old"))
	w.ok(a.Fsync(w.ctx, who, ino, fh, false))
	a.Release(ino, fh, 0, false)
	w.until(func() bool {
		in := a.inodes.get(ino)
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.idle()
	})
	a.sweeper.releaseAll(w.ctx)

	recalls := func() int64 {
		return w.hub.calls(server.MethodRecall).Load() + w.hub.calls(server.MethodRecallMany).Load()
	}
	before := recalls()
	w.write(b, ino, w.open(b, ino), 0, []byte("new"))
	if n := recalls() - before; n != 0 {
		t.Errorf("%d recalls", n)
	}
	w.wantContent(a, ino, w.open(a, ino), "new")
}
