package server

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/kv"
	"github.com/unum-os/unum/internal/fs/meta"
)

const page = 4096

// foldRig is an upkeepRig whose blocks have content, and whose disks and log take time.
type foldRig struct {
	*upkeepRig
	l       *leadership
	content sync.Map // ids.BlockName to []byte
	down    atomic.Bool
	random  *rand.Rand
	models  map[ids.Inode][]byte

	beforeFold func() // runs once, when a fold is proposed
}

// withFoldRig runs f under a new leader.
func withFoldRig(t *testing.T, f func(r *foldRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &foldRig{upkeepRig: newUpkeepRig(t), random: rand.New(rand.NewPCG(testenv.Seed(t), 0)), models: map[ids.Inode][]byte{}}
		r.elect()
		defer r.depose()
		f(r)
	})
}

func (r *foldRig) elect() {
	r.fails = -1
	r.l = startChores(r, r.db, struct{ Blocks }{r}) // without compaction
}

func (r *foldRig) depose() {
	r.l.end(nil)
	r.l.drain()
}

func (r *foldRig) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	if c, _ := meta.DecodeCommand(cmd); len(c.Fold) > 0 && r.beforeFold != nil {
		r.beforeFold()
		r.beforeFold = nil
	}
	time.Sleep(time.Millisecond)
	return r.upkeepRig.Propose(ctx, cmd)
}

func (r *foldRig) PutWhole(_ context.Context, data []byte) (ids.BlockName, error) {
	if time.Sleep(3500 * time.Microsecond); r.down.Load() {
		return ids.BlockName{}, errs.Unavailable.Err()
	}
	name := ids.BlockName(sha256.Sum256(data))
	r.content.Store(name, slices.Clone(data))
	return name, nil
}

func (r *foldRig) do(op meta.Op) ids.Inode {
	r.t.Helper()
	op.Time = time.Now().UnixNano()
	res, err := r.l.proposer.propose(r.l.ctx, &meta.Command{Session: 1, Ops: []meta.Op{op}})
	if err != nil || res.Ops[0].Err != 0 {
		r.t.Fatalf("%+v: %v", res, err)
	}
	return res.Ops[0].Ino
}

func (r *foldRig) create(size int) ids.Inode {
	ino := r.do(meta.Op{Kind: meta.OpCreate, Parent: ids.RootInode, Name: fmt.Sprint(len(r.models)), Mode: 0o100644})
	r.do(meta.Op{Kind: meta.OpWrite, Ino: ino, Size: uint64(size)})
	r.models[ino] = make([]byte, size)
	return ino
}

// change writes n random bytes to the model at each offset, and returns the operation that does the same.
func (r *foldRig) change(ino ids.Inode, n int, offsets ...int) meta.Op {
	op := meta.Op{Kind: meta.OpWrite, Ino: ino}
	for _, off := range offsets {
		model := append(r.models[ino], make([]byte, max(0, off+n-len(r.models[ino])))...)
		rand.NewChaCha8(sha256.Sum256(fmt.Append(nil, r.random.Uint64()))).Read(model[off : off+n])
		for part := range slices.Chunk(slices.Clone(model[off:off+n]), meta.MaxInline) {
			op.Extents, off = append(op.Extents, meta.Extent{Off: uint64(off), Len: uint32(len(part)), Data: part}), off+len(part)
		}
		r.models[ino] = model
	}
	return op
}

// check compares the files with their models, and returns their inline bytes and their extents.
func (r *foldRig) check() (inline, extents int) {
	r.t.Helper()
	for ino, model := range r.models {
		es, _, err := meta.NewView(r.db, upkeepSpace).Extents(ino, 0, math.MaxInt, math.MaxInt)
		got := make([]byte, len(model))
		for _, e := range es {
			if inline, extents = inline+len(e.Data), extents+1; e.Block != nil {
				block, _ := r.content.Load(*e.Block)
				e.Data = block.([]byte)[e.From:][:e.Len]
			}
			copy(got[e.Off:], e.Data)
		}
		if err != nil || !bytes.Equal(got, model) {
			r.t.Fatalf("inode %d differs from its model: %v", ino, err)
		}
	}
	return inline, extents
}

// Inline data reaches blocks while the writer never pauses, and whatever it overwrites meanwhile stays overwritten.
func TestBusyFilesAreFolded(t *testing.T) {
	const size = 8 << 20
	for name, c := range map[string]struct {
		writes, extents int
		start           int
		write           func(r *foldRig, ino ids.Inode, i int)
	}{
		"disk image": {200, size / page, size, func(r *foldRig, ino ids.Inode, _ int) {
			offsets := make([]int, 16)
			for i := range offsets {
				offsets[i] = r.random.IntN(size/page) * page
			}
			r.do(r.change(ino, page, offsets...))
		}},
		"log that rewrites its last page": {300, 200, size * 2, func(r *foldRig, ino ids.Inode, i int) { r.do(r.change(ino, 10*page, i*8*page)) }},
		"appends":                         {24, 200, 0, func(r *foldRig, ino ids.Inode, i int) { r.do(r.change(ino, 512<<10, i*512<<10)) }},
		"many files":                      {40, 200, 0, func(r *foldRig, _ ids.Inode, _ int) { r.do(r.change(r.create(0), 300<<10, 0)) }},
		"overlaps and holes": {400, math.MaxInt, size, func(r *foldRig, ino ids.Inode, i int) {
			off, n := r.random.IntN(1<<20), 1+r.random.IntN(100_000)
			if i%5 > 0 {
				r.do(r.change(ino, n, off))
				return
			}
			clear(r.models[ino][off : off+n])
			r.do(meta.Op{Kind: meta.OpPunch, Ino: ino, Off: uint64(off), Len: uint64(n)})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withFoldRig(t, func(r *foldRig) {
				ino, folded := r.create(c.start), uint64(0)
				for i := range c.writes {
					c.write(r, ino, i)
					if now := r.l.count.folded.Load(); now != folded {
						folded = now
						r.check()
					}
				}
				if inline, extents := r.check(); folded == 0 || inline > 5<<20 || extents > c.extents || !r.l.upkeep.inline.keepsUp() {
					t.Errorf("%d bytes were moved, and %d are inline, in %d extents", folded, inline, extents)
				}
			})
		})
	}
}

// A small file that is overwritten again and again, as SQLite's log is, stays inline until it is idle.
func TestRecurringOverwritesStayInline(t *testing.T) {
	withFoldRig(t, func(r *foldRig) {
		const size = 1 << 20
		ino := r.create(0)
		for i := range 32 {
			r.do(r.change(ino, size/4, i%4*size/4))
		}
		if inline, _ := r.check(); inline != size || r.l.count.folded.Load() > 0 {
			t.Errorf("%d bytes are inline", inline)
		}
		time.Sleep(3 * foldAfter)
		if inline, _ := r.check(); inline > 0 {
			t.Errorf("%d bytes of an idle file are inline", inline)
		}
	})
}

// A change that passes the gate unseen, as a transaction's does, is not undone, and only postpones the fold.
func TestFoldAfterUnseenChange(t *testing.T) {
	withFoldRig(t, func(r *foldRig) {
		ino := r.create(8 << 20)
		r.beforeFold = func() {
			r.upkeepRig.Propose(t.Context(), wire.MustMarshal(meta.Command{Rules: meta.Rules, Session: 1, Ops: []meta.Op{r.change(ino, page, 0)}}))
		}
		for i := range 4 {
			r.do(r.change(ino, 512<<10, i*512<<10))
		}
		time.Sleep(2 * choreRetry)
		synctest.Wait()
		if inline, _ := r.check(); inline > 0 || r.beforeFold != nil {
			t.Errorf("%d bytes are inline", inline)
		}
	})
}

// While blocks cannot be stored, the leader says so once the backlog is large. It catches up afterwards.
func TestFoldBacklog(t *testing.T) {
	withFoldRig(t, func(r *foldRig) {
		ino, q := r.create(8<<20), r.l.upkeep.inline
		r.down.Store(true)
		written := 0
		for ; q.keepsUp() && written < 64<<20; written += 512 << 10 {
			r.do(r.change(ino, 512<<10, written%(8<<20)))
		}
		r.down.Store(false)
		time.Sleep(2 * choreRetry)
		if inline, _ := r.check(); written != 32<<20 || inline > 0 || !q.keepsUp() {
			t.Errorf("it stopped keeping up after %d bytes, and %d are still inline", written, inline)
		}
	})
}

// Moving the inline data of a file reads as many keys whatever its size, while it is busy and when it has become idle.
// A new leader finds what its predecessor has left.
func TestFoldFollowsWrites(t *testing.T) {
	var read []uint64
	for _, extents := range []int{2000, 20_000} {
		withFoldRig(t, func(r *foldRig) {
			ino := r.create(extents * page)
			zeros, _ := r.PutWhole(t.Context(), make([]byte, page))
			for first := 0; first < extents; first += 1000 {
				op := meta.Op{Kind: meta.OpWrite, Ino: ino}
				for i := first; i < first+1000; i++ {
					op.Extents = append(op.Extents, meta.Extent{Off: uint64(i * page), Len: page, Block: &zeros})
				}
				r.do(op)
			}
			write := func(pages int) {
				for i := range pages {
					r.do(r.change(ino, page, (2*i+1)*page))
				}
			}
			before := kv.KeysRead()
			write(600)
			time.Sleep(3 * foldAfter)
			read = append(read, kv.KeysRead()-before)
			if inline, _ := r.check(); inline > 0 {
				t.Errorf("%d bytes of an idle file are inline", inline)
			}

			write(40)
			r.depose()
			r.elect()
			write(10)
			time.Sleep(3 * foldAfter)
			if inline, _ := r.check(); inline > 0 {
				t.Errorf("%d bytes are inline after a change of leaders", inline)
			}
		})
	}
	if read[1] > read[0]*11/10 {
		t.Errorf("%d keys were read for the small file, and %d for the large one", read[0], read[1])
	}
}
