package journal

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Blocks are stored when they are sealed, and the file changes on. The flush must commit its last bytes.
func TestSealedBlocksAgainstBytes(t *testing.T) {
	const size = (aheadFrom + 3) * ids.MaxBlock
	var used, dropped int
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 3))
		d, in := &disk{t: t, blocks: map[ids.BlockName][]byte{}}, Inode{Pending: NewPending()}
		var want []byte
		var sealed []*Block
		for i := range 12 {
			switch off := rng.IntN(size); rng.IntN(8) {
			case 0:
				want = want[:min(off, len(want))]
				in.Pending.Truncate(uint64(len(want)))
			case 1: // a flush fails
				if f := in.Cut(7, &meta.Attr{}); f != nil {
					Pack([]*File{f}, false)
					in.Pending = NewPending()
					b := bytes.Repeat([]byte{byte(100 + i)}, rng.IntN(2*ids.MaxBlock))
					want = overwrite(want, off, b)
					sealed = append(sealed, writeAndSeal(in.Pending, off, b)...)
					in.Requeue(f)
				}
			default:
				b := bytes.Repeat([]byte{byte(1 + i)}, 1+rng.IntN([]int{100, size - off}[rng.IntN(2)]))
				want = overwrite(want, off, b)
				sealed = append(sealed, writeAndSeal(in.Pending, off, b)...)
			}
		}
		in.Pending.Grown = true
		f := in.Cut(7, &meta.Attr{Size: uint64(len(want))})
		for _, b := range Pack([]*File{f}, false) {
			if d.store(b); b.Upload != nil {
				d.blocks[*b.in[0].Block] = b.Upload.([]byte)
				used++
			}
		}
		if d.do(f.Ops); !bytes.Equal(d.content, want) {
			t.Fatalf("seed %d: the committed bytes differ from the written ones", seed)
		}
		for _, b := range sealed {
			if !in.Sealed(b) {
				dropped++
			}
		}
	}
	if used == 0 || dropped == 0 {
		t.Errorf("%d sealed blocks were used, and %d dropped", used, dropped)
	}
}

func overwrite(content []byte, off int, b []byte) []byte {
	content = append(content, make([]byte, max(0, off+len(b)-len(content)))...)
	copy(content[off:], b)
	return content
}

// writeAndSeal keeps each sealed block's bytes in its Upload.
func writeAndSeal(p *Pending, off int, data []byte) []*Block {
	p.Write(uint64(off), data, false)
	blocks := p.Seal(uint64(off), uint64(off+len(data)))
	for _, b := range blocks {
		b.Upload = b.AppendTo(nil)
	}
	return blocks
}

func TestRewritingSealsOnce(t *testing.T) {
	const end = (aheadFrom + 1) * ids.MaxBlock
	p := NewPending()
	n := len(writeAndSeal(p, 0, make([]byte, end)))
	for range 3 {
		n += len(writeAndSeal(p, end-4096, make([]byte, 4096)))
	}
	if n != 1 {
		t.Errorf("%d blocks were sealed", n)
	}
}

// The largest and most scattered batch that may travel inline takes no more of its record than one with blocks may.
func TestInlineBatchFitsItsRecord(t *testing.T) {
	f := &File{Ino: 1 << 62, Pending: NewPending()}
	b := Batch{Files: []*File{f}}
	pieces := (maxSyncedCost-fileCost)/pieceCost - MaxSynced/chunkSize
	f.Write(0, make([]byte, MaxSynced-pieces), false)
	for i := range uint64(pieces) {
		f.Write(1<<49+2*i, []byte{1}, false)
	}
	if !b.FitsInline() || len(Pack(b.Files, true)) > 0 {
		t.Fatal("the batch needs blocks")
	}
	for _, e := range f.Ops[0].Extents {
		if len(e.Data) != int(e.Len) || e.Len > meta.MaxInline {
			t.Fatalf("an extent of %d bytes carries %d", e.Len, len(e.Data))
		}
	}
	if n, cost := len(wire.MustMarshal(meta.Command{Ops: f.Ops})), TotalCost(f.Ops); n > cost || cost > 576<<10 {
		t.Errorf("the record has %d bytes, and the cost %d", n, cost)
	}
	if f.Write(MaxSynced-uint64(pieces), []byte{1}, false); b.FitsInline() {
		t.Error("one more byte fits too")
	}
}
