package archive

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// lossyBlocks has lost some of a world's blocks.
type lossyBlocks struct {
	*world
	lost map[ids.BlockName]bool
}

func (b lossyBlocks) Borrow(ctx context.Context, name ids.BlockName, once bool) ([]byte, func(), error) {
	if b.lost[name] {
		return nil, nil, errs.IO.Err()
	}
	return b.world.Borrow(ctx, name, once)
}

// Blocks are lost and return while files change. After each interrupted update, the receiver has exactly the files
// that FindLost has not named.
func TestUpdatesWithGaps(t *testing.T) {
	first, omitted := testenv.Seed(t), 0
	for seed := range uint64(testenv.Pick(6, 20, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r, w, m := rand.New(rand.NewPCG(first, seed)), newWorld(t), newReplica(t)
			inos := []ids.Inode{vol.Root()}
			var since *meta.Snapshot
			var gaps Gaps
			for round := range 10 {
				file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: fmt.Sprint("round", round), Mode: unix.S_IFREG | 0o644})
				w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: 5000, Extents: []meta.Extent{w.block(0, 5000)}})
				inos = append(inos, file)
				for range r.IntN(3) * r.IntN(40) {
					w.change(r, &inos)
				}
				s, src, blocks := w.snapshot(fmt.Sprint(round)), w.source(), lossyBlocks{w, map[ids.BlockName]bool{}}
				for _, name := range slices.SortedFunc(maps.Keys(w.blocks), func(a, b ids.BlockName) int { return bytes.Compare(a[:], b[:]) }) {
					blocks.lost[name] = r.IntN(2) == 0
				}
				m.saved = Position{}
				src.Blocks, src.From, src.Gaps = blocks, &m.saved, Gaps{Then: gaps.Now}
				want := w.wanted(s)
				gaps = src.Gaps
				if err := FindLost(t.Context(), src, s, since, func(ino ids.Inode, path string) error {
					gaps.Now, omitted = append(gaps.Now, ino), omitted+1
					delete(want, path)
					return nil
				}); err != nil {
					t.Fatal(err)
				}
				slices.Sort(gaps.Now)
				src.Gaps = gaps
				for _, share := range []float64{r.Float64(), 1} {
					var b bytes.Buffer
					if err := Send(t.Context(), &b, src, s, since); err != nil {
						t.Fatalf("round %d: %v", round, err)
					}
					err := m.apply(b.Bytes()[:max(unit, int(share*float64(b.Len())))], false, m.save)
					if err != nil && (share == 1 || !strings.Contains(err.Error(), "ends too early")) {
						t.Fatalf("round %d, from %+v: %v", round, m.saved, err)
					}
				}
				w.same(fmt.Sprint("round ", round), want, m.files())
				since = &s
			}
		})
	}
	if omitted == 0 {
		t.Error("no file was lost")
	}
}

func TestUnreachableFileIsNotLost(t *testing.T) {
	w := newWorld(t)
	file := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "f", Mode: unix.S_IFREG | 0o644})
	w.op(meta.Op{Kind: meta.OpWrite, Ino: file, Size: 5000, Extents: []meta.Extent{w.block(0, 5000)}})
	w.fail = errs.Unavailable.Err()
	if err := FindLost(t.Context(), w.source(), w.snapshot("s"), nil, func(ids.Inode, string) error { return nil }); !errs.Has(err, errs.Unavailable) {
		t.Errorf("got %v", err)
	}
}
