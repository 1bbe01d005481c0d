package journal

import "github.com/unum-os/unum/internal/base/ids"

// aheadFrom is the index of a file's first block that may be stored ahead of its flush. Smaller files gain little, and
// are often removed again before they are flushed.
const aheadFrom = 2

// Seal returns the blocks that a write of [off, end) has completed, so that they can be stored ahead of the flush.
// Pack uses such a block unless its bytes change again. Each range is offered only once, so that rewriting a page does
// not store a block each time.
func (p *Pending) Seal(off, end uint64) (blocks []*Block) {
	for i := max(off/ids.MaxBlock, aheadFrom); (i+1)*ids.MaxBlock <= end; i++ {
		if _, offered := p.sealed[i]; offered {
			continue
		}
		if b := p.wholeBlock(i); b != nil {
			if p.sealed == nil {
				p.sealed = map[uint64]*Block{}
			}
			p.sealed[i], blocks = b, append(blocks, b)
		}
	}
	return blocks
}

// wholeBlock returns the block with an index, or nil unless all its bytes are pending.
func (p *Pending) wholeBlock(index uint64) *Block {
	var parts [][]byte
	for off := index * ids.MaxBlock; off < (index+1)*ids.MaxBlock; off += chunkSize {
		c := p.chunks[off/chunkSize]
		if c == nil || c.spans[0] != (span{off, off + chunkSize}) {
			return nil
		}
		parts = append(parts, c.buf[:chunkSize])
	}
	return &Block{parts: parts, size: ids.MaxBlock, index: index}
}

// unseal gives up the sealed block with an index, if there is one.
func (p *Pending) unseal(index uint64) {
	if p.sealed[index] != nil {
		p.sealed[index] = nil
	}
}

// Sealed reports whether a block from Seal still has uncommitted bytes of the inode. Otherwise its memory may have
// been reused.
func (n *Inode) Sealed(b *Block) bool {
	return n.Pending != nil && n.Pending.sealed[b.index] == b || n.Flushing != nil && n.Flushing.sealed[b.index] == b
}
