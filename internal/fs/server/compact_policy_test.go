package server

import (
	"context"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// While space is ample, blocks are rewritten if they are half dead, or if over a third of the live bytes is dead. Once
// it is short, a twelfth stays.
func TestCompactionDependsOnSpace(t *testing.T) {
	const files, full = 40, ids.MaxBlock
	for name, c := range map[string]struct {
		punched, hole, copied int
	}{
		"little is dead":       {files, full / 5, 0},
		"much is dead":         {files, full * 3 / 8, 18 * full * 5 / 8},
		"some are mostly dead": {10, full * 3 / 4, 7 * full / 4},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newUpkeepRig(t)
				r.ample.Store(true)
				r.old(files, func() meta.Extent { return meta.Extent{Len: full, Block: r.block(full)} })
				r.run()
				var punches []meta.Op
				for i := range ids.Inode(c.punched) {
					punches = append(punches, meta.Op{Kind: meta.OpPunch, Ino: ids.RootInode + 1 + i, Len: uint64(c.hole)})
				}
				if r.run(punches...); r.copied != c.copied || r.totals().Dead > r.totals().Live/3 {
					t.Errorf("%d bytes were copied, want %d: %+v", r.copied, c.copied, r.totals())
				}
				entries := r.index
				if r.run(); r.index != entries {
					t.Errorf("a new leader has proposed %d commands", r.index-entries)
				}
				r.ample.Store(false)
				if r.run(); r.totals().Dead > r.totals().Live/12+r.totals().Live/64 {
					t.Errorf("when space is short: %+v", r.totals())
				}
			})
		})
	}
}

// In the steady state of random overwrites, compaction copies about one byte for each that is written, into full blocks.
func TestCompactionOfRandomOverwrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pages, round = 4096, ids.MaxBlock / page
		r, random := newUpkeepRig(t), rand.New(rand.NewPCG(1, 1))
		r.ample.Store(true)
		r.old(1, func() meta.Extent { return meta.Extent{Len: page, Block: r.block(page)} })
		order, copied, stored := random.Perm(pages), 0, 0
		for i := range 3 * pages / round {
			op, name := meta.Op{Kind: meta.OpWrite, Ino: ids.RootInode + 1}, r.block(ids.MaxBlock)
			for k := range round {
				at := random.IntN(pages)
				if i < pages/round {
					at = order[i*round+k]
				}
				op.Extents = append(op.Extents, meta.Extent{Off: uint64(at * page), Len: page, Block: name, From: uint32(k * page)})
			}
			before := len(r.sizes)
			if r.run(op); i >= 2*pages/round {
				copied, stored = copied+r.copied, stored+len(r.sizes)-before
			}
		}
		if totals := r.totals(); copied > pages*page*13/10 || totals.Dead > totals.Live/3 || copied < stored*ids.MaxBlock/4 {
			t.Errorf("%d bytes were copied into %d blocks, for %d written: %+v", copied, stored, pages*page, totals)
		}
	})
}

// When space becomes short, during a pass or long after it, the leader frees what it has tolerated without a further command.
func TestCompactionResumesByItself(t *testing.T) {
	for _, duringPass := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			const files, full = 40, ids.MaxBlock
			r := newUpkeepRig(t)
			r.ample.Store(true)
			r.old(files, func() meta.Extent { return meta.Extent{Len: full, Block: r.block(full)} })
			r.run()
			var punches []meta.Op
			for i := range ids.Inode(files) {
				punches = append(punches, meta.Op{Kind: meta.OpPunch, Ino: ids.RootInode + 1 + i, Len: full / 5})
			}
			punches[0].Len, r.fills = full*3/4, duringPass // only this block is worth copying at once
			r.lead(func(l *leadership) {
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				l.s.term, l.s.lead = l.term, l
				go l.s.runner.run(ctx, func() {})
				synctest.Wait()
				if _, err := l.proposer.propose(l.ctx, &meta.Command{Session: 1, Ops: punches}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Hour)
				if totals := r.totals(); !l.upkeep.idle() || totals.CompactionDue() == duringPass {
					t.Errorf("short during the pass: %v; after an hour: %+v", duringPass, totals)
				}
				r.ample.Store(false)
				time.Sleep(time.Minute)
				if totals := r.totals(); totals.CompactionDue() {
					t.Errorf("a minute after space has become short: %+v", totals)
				}
			})
		})
	}
}
