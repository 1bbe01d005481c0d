package server

import (
	"math/bits"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// surveyBlocks is how many blocks are surveyed at a time.
	surveyBlocks = 1024
	// surveyRefs is about how many extents a pass holds in memory, about 130 bytes each. A block with more is rewritten
	// in several passes.
	surveyRefs = 1 << 18
	// surveyPage is the granularity, in bytes, at which a survey sees that extents overlap in a block.
	surveyPage = 4096
)

// use says how much of a block the files and snapshots name.
type use struct {
	name  ids.BlockName
	size  uint32 // the block's, at least
	named uint32 // sum of the extents' lengths, up to ids.MaxBlock
	pages [ids.MaxBlock / surveyPage / 64]uint64
}

func (u *use) add(e *meta.Extent) {
	u.size, u.named = max(u.size, e.From+e.Len), min(u.named+e.Len, ids.MaxBlock)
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

// survey returns the use of a block of at least size bytes, and up to limit moves, without their destination, for its
// extents. It stops as soon as the block is known to be full, as one is that a transaction has pinned.
func survey(v meta.View, name ids.BlockName, size uint32, limit int) (source, error) {
	s := source{use: &use{name: name, size: size}}
	err := v.BlockExtents(name, func(ino ids.Inode, e meta.Extent) bool {
		if ino == 0 {
			e.From, e.Len = 0, max(e.Len, s.size)
		} else if len(s.moves) < limit {
			s.moves = append(s.moves, meta.Move{Ino: ino, Old: e})
		}
		s.add(&e)
		return s.live() < s.size
	})
	return s, err
}
