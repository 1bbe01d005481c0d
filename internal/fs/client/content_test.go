package client

import (
	"bytes"
	"context"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A program changes and syncs a file more often than the leader can tell where its content lies. Another
// on the same node reads it all the same, with those changes.
func TestReadBesideSyncs(t *testing.T) {
	t.Parallel()
	rnd := rand.New(rand.NewPCG(ownSeed(t), 0))
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		ino, fh := w.file(b, name)
		want := bytes.Repeat([]byte(name), 100_000)
		w.write(b, ino, fh, 0, want)
		w.ok(b.Fsync(w.ctx, who, ino, fh, false)) // or a takes the empty file if b is starved for a term
		_, err := a.Lookup(w.ctx, who, ids.RootInode, name)
		w.ok(err)
		fh = w.open(a, ino)
		change := func() {
			off := rnd.IntN(len(want))
			if rnd.IntN(4) == 0 {
				_, err := a.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(off + 1)})
				w.ok(err)
				want = want[:off+1]
			}
			data := bytes.Repeat([]byte{byte(rnd.Uint32())}, 1+rnd.IntN(50_000))
			w.write(a, ino, fh, uint64(off), data)
			want = append(want, make([]byte, max(0, off+len(data)-len(want)))...)
			copy(want[off:], data)
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
		}
		var asked atomic.Int32
		late := func(_ ids.Node, method string) error {
			if method == server.MethodExtents {
				asked.Add(1)
				change()
				change()
			}
			return nil
		}
		w.hub.late.Store(&late)
		ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
		got := make([]byte, 1<<20)
		n, err := a.Read(ctx, who, ino, fh, 0, got)
		cancel()
		a.Replied(vfs.OpRead, ino)
		w.hub.late.Store(nil)
		if err != nil || !bytes.Equal(got[:n], want) || asked.Load() == 0 {
			t.Fatalf("%d bytes of %d after %d questions: %v", n, len(want), asked.Load(), err)
		}
	}
}
