package server

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"math"
	"math/bits"
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// surveyBlocks is how many blocks a survey holds in memory, about 140 bytes each. A volume with more is
	// surveyed in several ranges of names.
	surveyBlocks = 1 << 18
	// surveyRefs is about how many extents a pass holds in memory, about 130 bytes each.
	surveyRefs = 1 << 18
	// surveyPage is the granularity, in bytes, at which a survey sees that extents overlap in a block.
	surveyPage = 4096
	// deadPart is the dead bytes that compaction leaves in blocks: 1/deadPart of the live bytes. With the slack of
	// the segments and of compactPart, disk use stays below 1.3 times the live data.
	deadPart = 12
)

// nameRange is the block names whose first eight bytes lie in [lo, hi].
type nameRange struct{ lo, hi uint64 }

var allNames = nameRange{0, math.MaxUint64}

func (r nameRange) has(n *ids.BlockName) bool {
	k := binary.BigEndian.Uint64(n[:])
	return r.lo <= k && k <= r.hi
}

// next returns all names after r, if there are any.
func (r nameRange) next() (nameRange, bool) {
	return nameRange{r.hi + 1, math.MaxUint64}, r.hi < math.MaxUint64
}

// use says how much of a block the files and snapshots name.
type use struct {
	name  ids.BlockName
	size  uint32 // the block's, at least
	named uint32 // sum of the extents' lengths, up to ids.MaxBlock
	refs  uint32 // number of extents
	pages [ids.MaxBlock / surveyPage / 64]uint64
}

func (u *use) add(e *meta.Extent) {
	u.size, u.named = max(u.size, e.From+e.Len), min(u.named+e.Len, ids.MaxBlock)
	u.refs++
	for p := e.From / surveyPage; p*surveyPage < min(e.From+e.Len, ids.MaxBlock); p++ {
		u.pages[p/64] |= 1 << (p % 64)
	}
}

// live is an upper bound of the bytes that extents name, so rewriting a block never takes more space than it frees.
func (u *use) live() uint32 {
	pages := 0
	for _, w := range u.pages {
		pages += bits.OnesCount64(w)
	}
	return min(u.named, uint32(pages)*surveyPage, u.size)
}

// survey returns the use of the blocks in r, which it narrows until they are at most most.
func survey(ctx context.Context, v meta.View, r *nameRange, most int) ([]*use, error) {
	uses := map[ids.BlockName]*use{}
	err := v.WalkExtents(func(_ ids.Inode, e *meta.Extent) bool {
		if !r.has(e.Block) {
			return ctx.Err() == nil
		}
		u := uses[*e.Block]
		if u == nil {
			u = &use{name: *e.Block}
			uses[u.name] = u
		}
		u.add(e)
		for len(uses) > most && r.lo < r.hi {
			r.hi -= max((r.hi-r.lo)/4, 1)
			maps.DeleteFunc(uses, func(_ ids.BlockName, u *use) bool { return !r.has(&u.name) })
		}
		return ctx.Err() == nil
	})
	return slices.Collect(maps.Values(uses)), cmp.Or(err, context.Cause(ctx))
}

// emptiest returns the blocks to rewrite, the emptiest first: just enough to bring the dead bytes down to deadPart.
func emptiest(uses []*use) []*use {
	var live, dead uint64
	for _, u := range uses {
		live, dead = live+uint64(u.live()), dead+uint64(u.size-u.live())
	}
	uses = slices.DeleteFunc(uses, func(u *use) bool { return u.live() == u.size })
	slices.SortFunc(uses, func(a, b *use) int {
		return cmp.Compare(uint64(a.live())*uint64(b.size), uint64(b.live())*uint64(a.size))
	})
	n := 0
	for ; dead > live/deadPart; n++ {
		dead -= uint64(uses[n].size - uses[n].live())
	}
	return uses[:n]
}

// references returns a move, without its destination, for each extent that names one of the blocks.
func references(ctx context.Context, v meta.View, blocks []*use) (map[ids.BlockName][]meta.Move, error) {
	refs := make(map[ids.BlockName][]meta.Move, len(blocks))
	for _, u := range blocks {
		refs[u.name] = nil
	}
	err := v.WalkExtents(func(ino ids.Inode, e *meta.Extent) bool {
		if moves, wanted := refs[*e.Block]; wanted {
			refs[*e.Block] = append(moves, meta.Move{Ino: ino, Old: *e})
		}
		return ctx.Err() == nil
	})
	return refs, cmp.Or(err, context.Cause(ctx))
}
