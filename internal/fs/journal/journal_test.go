package journal

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// disk is a volume with one file, as plain bytes.
type disk struct {
	t       *testing.T
	content []byte
	mode    uint32
	blocks  map[ids.BlockName][]byte
}

// grow sees to it that the file has a size at least.
func (d *disk) grow(size uint64) {
	if n := int(size) - len(d.content); n > 0 {
		d.content = append(d.content, make([]byte, n)...)
	}
}

// store stores blocks, and says so.
func (d *disk) store(blocks ...*Block) {
	for _, b := range blocks {
		if b.Size() > ids.MaxBlock {
			d.t.Fatalf("a block of %d bytes", b.Size())
		}
		name := ids.BlockName{byte(len(d.blocks)), byte(len(d.blocks) >> 8)}
		d.blocks[name] = b.AppendTo(nil)
		b.Stored(name)
	}
}

// bytes returns those of an extent.
func (d *disk) bytes(e *meta.Extent) []byte {
	if e.Block != nil {
		return d.blocks[*e.Block][e.From:][:e.Len]
	}
	return e.Data[:e.Len]
}

// do does what operations say.
func (d *disk) do(ops []meta.Op) {
	for i := range ops {
		op := &ops[i]
		if op.Kind == meta.OpSetAttr && op.Mask&meta.SetSize != 0 {
			d.content = d.content[:min(uint64(len(d.content)), op.Size)]
			d.grow(op.Size)
		}
		if op.Kind == meta.OpSetAttr && op.Mask&meta.SetMode != 0 {
			d.mode = op.Mode
		}
		if op.Kind == meta.OpWrite {
			d.grow(op.Size)
		}
		for j := range op.Extents {
			e := &op.Extents[j]
			d.grow(e.End())
			copy(d.content[e.Off:], d.bytes(e))
		}
	}
}

// node has what one knows of the file.
type node struct {
	base     Extents
	shipping *File
	pending  *Pending
	log      [][]byte // entries of what is not committed
	cut      int      // how many of them are being shipped
}

// alter changes what is pending, and has that outlive the process.
func (n *node) alter(c Change, mode uint32, size int) {
	entry := make([]byte, ChangeHead+len(c.Data))
	copy(entry[ChangeHead:], c.Data)
	c.Data = entry[ChangeHead:]
	n.pending.Redo(&c)
	c.Grown, c.Set, c.Attr = n.pending.Grown, n.pending.Set, meta.Attr{Mode: mode, Size: uint64(size)}
	c.Encode(entry)
	n.log = append(n.log, entry)
}

// restart returns what the next process makes of the entries.
func (n *node) restart(t *testing.T, mode uint32, size int) *node {
	next := &node{base: n.base, pending: NewPending(), log: n.log}
	for i, b := range n.log {
		_, c, err := Decode(b)
		if err != nil {
			t.Fatal(err)
		}
		if next.pending.Redo(&c); i == len(n.log)-1 && (c.Attr.Mode != mode || c.Attr.Size != uint64(size)) {
			t.Fatalf("mode %o, size %d, want %o, %d", c.Attr.Mode, c.Attr.Size, mode, size)
		}
	}
	return next
}

// reads returns what a program reads.
func (n *node) reads(d *disk, off, end int) []byte {
	var older *Pending
	if n.shipping != nil {
		older = n.shipping.Pending
	}
	out := make([]byte, end-off)
	below, over := Over(older, n.pending, uint64(off), uint64(end))
	for i := n.base.From(uint64(off)); uint64(off) < below && i < len(n.base) && n.base[i].Off < below; i++ {
		e := n.base[i].Part(uint64(off), below)
		copy(out[e.Off-uint64(off):], d.bytes(&e))
	}
	for _, p := range over {
		copy(out[p.Off-uint64(off):], p.Data)
	}
	return out
}

// A program writes, cuts, grows and punches a file while its changes are shipped, in vain at
// times, and folded, and the daemon is killed. It reads what it would of plain bytes, and the volume has in the end what
// it had seen when the changes were taken.
func TestFileAgainstBytes(t *testing.T) {
	const size = ids.MaxBlock + 3*chunkSize
	var folds, vain, blocks, inline, kills int
	for seed := range uint64(24) {
		rng := rand.New(rand.NewPCG(seed, 1))
		d := &disk{t: t, blocks: map[ids.BlockName][]byte{}}
		n := &node{pending: NewPending()}
		var want, taken []byte
		var mode, takenMode uint32
		end := func(ok bool) {
			s := n.shipping
			if n.shipping = nil; !ok {
				s.Merge(n.pending)
				n.pending = s.Pending
				vain++
				return
			}
			n.log = n.log[n.cut:]
			d.do(s.Ops)
			n.base = n.base.After(s.Ops)
			if !bytes.Equal(d.content, taken) || d.mode != takenMode {
				t.Fatalf("seed %d: the volume has not what was seen when it was shipped", seed)
			}
		}
		begin := func() {
			s := &File{Ino: 7, Pending: n.pending, Attr: meta.Attr{Size: uint64(len(want)), Mode: mode}}
			n.cut = len(n.log)
			n.shipping, n.pending, taken, takenMode = s, NewPending(), bytes.Clone(want), mode
			if op, b, _ := Fold(7, n.base.Below(s.Cut).Inside(), 20<<10); b != nil {
				d.store(b)
				s.Ops = append(s.Ops, op)
				folds++
			}
			bs := Pack([]*File{s}, (&Batch{Files: []*File{s}}).FitsInline() && rng.IntN(2) == 0)
			d.store(bs...)
			blocks, inline = blocks+len(bs), inline+s.Inline
		}
		for i := range 400 {
			k := rng.IntN(20)
			if seed%4 > 0 && k < 10 { // hardly any content
				k = 13 * (k % 2)
			}
			switch {
			case k == 0:
				mode = uint32(rng.IntN(0o1000))
				n.alter(Change{Cut: Uncut, Set: meta.SetMode}, mode, len(want))
			case k < 12: // a little, or a lot
				off := rng.IntN(size)
				b := bytes.Repeat([]byte{byte(1 + i%255)}, 1+rng.IntN([]int{100, 5000, 2 * chunkSize, size - off}[rng.IntN(31)/10]))
				want = append(want, make([]byte, max(0, off+len(b)-len(want)))...)
				copy(want[off:], b)
				n.alter(Change{Cut: Uncut, Off: uint64(off), Data: b}, mode, len(want))
			case k == 12:
				cut := rng.IntN(len(want) + 1)
				want = want[:cut:cut]
				n.alter(Change{Cut: uint64(cut), Grown: true}, mode, cut)
			case k == 13:
				want = append(want, make([]byte, rng.IntN(5000))...)
				n.alter(Change{Cut: Uncut, Grown: true}, mode, len(want))
			case k == 14 && n.shipping == nil && n.pending.Empty(): // a hole is made when nothing is pending
				lo := rng.IntN(len(want) + 1)
				hi := lo + rng.IntN(len(want)-lo+1)
				clear(want[lo:hi])
				clear(d.content[lo:hi])
				n.base = n.base.Without(uint64(lo), uint64(hi))
			case k < 17 && n.shipping == nil:
				begin()
				if rng.IntN(2) == 0 { // nothing comes between
					end(true)
				}
			case k == 19 && rng.IntN(3) == 0:
				n = n.restart(t, mode, len(want))
				kills++
			case k >= 17 && n.shipping != nil:
				end(rng.IntN(3) > 0)
			}
			pieces, set := 0, 0
			for _, c := range n.pending.chunks {
				for _, s := range c.spans {
					pieces, set = pieces+1, set+int(s.hi-s.lo)
				}
			}
			if pieces != n.pending.pieces || set != n.pending.Bytes() {
				t.Fatalf("seed %d, step %d: %d pieces of %d bytes, counted %d of %d", seed, i, pieces, set, n.pending.pieces, n.pending.Bytes())
			}
			off := rng.IntN(len(want) + 1)
			to := min(len(want), off+rng.IntN(200_000))
			if !bytes.Equal(n.reads(d, off, to), want[off:to]) {
				t.Fatalf("seed %d, step %d: bytes %d to %d are not what was written", seed, i, off, to)
			}
		}
	}
	if folds == 0 || vain == 0 || blocks == 0 || inline == 0 || kills == 0 {
		t.Errorf("%d folds, %d ships in vain, %d blocks, %d bytes inline, killed %d times", folds, vain, blocks, inline, kills)
	}
}
