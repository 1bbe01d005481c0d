package node

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A file that is written over again and again in small pieces, each synced, as a database's log is, names no more
// in the end than a few times its size: all else is the collector's.
func TestRewritingDoesNotGrow(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	n, _ := founded(t)
	const size, rounds = 4 << 20, 12
	e, o, err := n.fs.tree.Create(ctx, vfs.Request{}, ids.Volume(0).Root(), "log", 0o644, 2)
	if err != nil {
		t.Fatal(err)
	}
	ino := e.Attr.Ino
	defer n.fs.tree.Release(ino, o.Handle, 0, false)
	random := rand.NewChaCha8([32]byte{})
	rng := rand.New(random)
	for round := range rounds {
		for off := 0; off < size; {
			piece := make([]byte, min(512<<rng.IntN(12)+rng.IntN(512), size-off)) // some travel in the log, some in blocks
			random.Read(piece)
			if _, err := n.fs.tree.Write(ctx, vfs.Request{}, ino, o.Handle, uint64(off), piece, vfs.WriteInfo{}); err != nil {
				t.Fatal(err)
			}
			n.fs.tree.Replied(vfs.OpWrite, ino)
			if err := n.fs.tree.Fsync(ctx, vfs.Request{}, ino, o.Handle, true); err != nil {
				t.Fatal(err)
			}
			off += len(piece)
		}
		named, seen := 0, map[ids.BlockName]bool{}
		if err := n.replicas.WalkBlocks(func(_ ids.Volume, name ids.BlockName) bool {
			b, err := n.store.blocks.Get(ctx, name)
			if err != nil {
				t.Error(err)
			}
			if !seen[name] {
				seen[name], named = true, named+len(b)
			}
			return true
		}); err != nil {
			t.Fatal(err)
		}
		if named == 0 || named > 3*size {
			t.Fatalf("round %d: a file of %d bytes names %d in %d blocks", round, size, named, len(seen))
		}
	}
}
