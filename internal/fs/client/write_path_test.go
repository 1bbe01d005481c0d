package client

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// lateBlocks delays the leader's folds, so that changes overtake them.
type lateBlocks struct {
	*blocks
	folds atomic.Int64
}

func (b *lateBlocks) PutWhole(ctx context.Context, data []byte) (ids.BlockName, error) {
	time.Sleep(time.Duration(b.folds.Add(1)%4) * 2 * time.Millisecond)
	return b.blocks.PutWhole(ctx, data)
}

// snapshotContent reads a file of a snapshot from the leader's state.
func (w *world) snapshotContent(s meta.Snapshot, ino ids.Inode) []byte {
	w.t.Helper()
	state := w.host.State().NewSnapshot()
	defer state.Close()
	v := meta.NewView(state, w.rep.Space()).At(s)
	a, err := v.GetAttr(ino)
	w.ok(err)
	extents, _, err := v.Extents(ino, 0, math.MaxInt, math.MaxInt)
	w.ok(err)
	content := make([]byte, a.Size)
	for _, e := range extents {
		if e.Block != nil {
			block, err := w.b.Get(w.ctx, *e.Block)
			w.ok(err)
			e.Data = block[e.From:][:e.Len]
		}
		copy(content[e.Off:], e.Data)
	}
	return content
}

// Synced writes, blocks that are stored ahead and the leader's folds race with overwrites, truncations, holes, snapshots,
// collections and changes of the leader. The writer, another node and the snapshots keep the bytes of a plain file.
func TestWritePathAgainstBytes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	const hot = 3 * ids.MaxBlock // most changes go to the start of a block that is stored ahead
	w := newWorld(t)
	late := &lateBlocks{blocks: w.b}
	stop := w.eager(late, 4<<10)
	defer func() { stop() }()
	writer, reader := w.client(1), w.client(2)
	writer.flusher.foldAt = foldAt / 32
	ino, fh := w.file(writer, "f")
	f, random := testFile{w, writer, ino, fh}, rand.New(rand.NewPCG(testenv.Seed(t), 0))
	var want []byte
	grow := func(size int) { want = append(want, make([]byte, max(0, size-len(want)))...) }
	write := func(off, n int) {
		data := noise(byte(random.Uint32()), n)
		w.ok(f.write(off, data))
		grow(off + n)
		copy(want[off:], data)
	}
	snapshots := map[meta.Snapshot][]byte{}
	for i := 1; i <= 400; i++ {
		off, n := hot+random.IntN(300<<10), 1+random.IntN(60<<10)
		switch k := random.IntN(100); {
		case i%150 == 0:
			stop()
			stop = w.eager(late, 4<<10)
		case i%70 == 0:
			var r server.SnapshotReply
			_, err := port{w.hub, 1}.Call(w.ctx, 1, server.MethodSnapshot, server.SnapshotRequest{Caller: server.Caller{Group: ids.RootGroup}, Name: fmt.Sprint("s", i), Time: int64(i)}, nil, &r)
			w.ok(err)
			snapshots[r.Snapshot] = slices.Clone(want)
		case k < 60:
			write(off, n)
			w.ok(f.sync())
		case k < 72:
			write(off, n)
		case k < 76:
			write(hot, ids.MaxBlock)
		case k < 81:
			_, err := writer.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize, Size: uint64(off)})
			w.ok(err)
			grow(off)
			want = want[:off]
		case k < 86:
			w.ok(writer.Fallocate(w.ctx, who, ino, fh, uint64(off), uint64(n), 3))
			clear(want[min(off, len(want)):min(off+n, len(want))])
		case k < 89:
			w.sweep()
		case k < 97:
			w.same(writer, ino, want)
		default:
			w.same(reader, ino, want)
		}
	}
	w.same(writer, ino, want)
	w.same(reader, ino, want)
	for s, content := range snapshots {
		if !bytes.Equal(w.snapshotContent(s, ino), content) {
			t.Errorf("snapshot %s has changed", s.Name)
		}
	}
	w.until(func() bool { return late.folds.Load() > 0 })
}
