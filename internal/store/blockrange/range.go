package blockrange

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// LongExtent is the length from which a sequential reader fetches an extent's whole block from another node.
// Disk images have shorter extents, which are scattered over many blocks.
const LongExtent = 128 << 10

// Range is a request for a part of a block.
type Range struct {
	Name ids.BlockName
	From uint32
	Dst  []byte // to be filled
	// Expected is how many bytes of the block are likely to be read now or soon. It is 0 for a random read.
	Expected uint32
}

// Most reports whether the reader needs so much of a block of that size that it should get all of it.
func (r *Range) Most(size int) bool { return max(len(r.Dst), int(r.Expected)) >= size-size/4 }

// Cut returns the range's bytes, given its whole block. It fails with class Corrupt if the block is too short.
func (r *Range) Cut(block []byte) ([]byte, error) {
	end := int(r.From) + len(r.Dst)
	if end > len(block) {
		return nil, errs.E(errs.Corrupt, "read", "", "block %x has %d bytes, but the metadata refers to %d", r.Name[:4], len(block), end)
	}
	return block[r.From:end], nil
}

// Fill copies the range's bytes from its whole block. It fails like Cut.
func (r *Range) Fill(block []byte) error {
	part, err := r.Cut(block)
	copy(r.Dst, part)
	return err
}

// Getter returns whole blocks.
type Getter interface {
	Get(ctx context.Context, name ids.BlockName) ([]byte, error)
}

// Reader is a Getter that can also read parts of blocks.
type Reader interface {
	// ReadRanges fills the ranges with verified bytes, and does not touch them after it has returned. Its errors are
	// those of Get and Cut, and come with the index of a range that could not be read.
	ReadRanges(ctx context.Context, ranges []Range) (failed int, err error)
}

// Read is Reader.ReadRanges for any source of blocks.
func Read(ctx context.Context, source Getter, ranges []Range) (failed int, err error) {
	if r, ok := source.(Reader); ok {
		return r.ReadRanges(ctx, ranges)
	}
	for i := range ranges {
		block, err := source.Get(ctx, ranges[i].Name)
		if err == nil {
			err = ranges[i].Fill(block)
		}
		if err != nil {
			return i, err
		}
	}
	return 0, nil
}

// ReadOne is Read for one range.
func ReadOne(ctx context.Context, source Getter, r Range) error {
	_, err := Read(ctx, source, []Range{r})
	return err
}
