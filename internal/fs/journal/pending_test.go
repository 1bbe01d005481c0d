package journal

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Random writes, cuts and merges against a plain copy; the counts kept on the
// way are those that counting anew gives.
func TestPendingAgainstBytes(t *testing.T) {
	const size = 3 * ids.MaxBlock
	rng := rand.New(rand.NewPCG(1, 2))
	for round := range 200 {
		parts := [2]*Pending{NewPending(), NewPending()} // older, newer
		var want, set [size]byte
		for i := range 60 {
			p := parts[min(i/30, 1)]
			lo := rng.IntN(size)
			if rng.IntN(10) == 0 {
				p.Truncate(uint64(lo))
				p.Grown = true
				clear(want[lo:])
				clear(set[lo:])
				continue
			}
			n := min(1+rng.IntN(5000), size-lo)
			b := bytes.Repeat([]byte{byte(1 + rng.IntN(255))}, n)
			p.Write(uint64(lo), b, false)
			copy(want[lo:], b)
			copy(set[lo:], bytes.Repeat([]byte{1}, n))
		}
		p := parts[0]
		p.Merge(parts[1])
		var got, gotSet [size]byte
		pieces, total := 0, 0
		for _, r := range p.runs() {
			pieces += len(r.parts)
			total += r.n
			at := r.lo
			for _, b := range r.parts {
				at += uint64(copy(got[at:], b))
			}
			for i := r.lo; i < at; i++ {
				gotSet[i] = 1
			}
		}
		if got != want {
			t.Fatalf("round %d: what is shipped differs", round)
		}
		clear(got[:])
		for _, x := range p.patches(nil, 0, size) {
			copy(got[x.Off:], x.Data)
		}
		if got != want || gotSet != set {
			t.Fatalf("round %d: content differs", round)
		}
		if pieces != p.pieces || total != p.bytes {
			t.Fatalf("round %d: %d pieces of %d bytes, counted %d of %d", round, pieces, total, p.pieces, p.bytes)
		}
	}
}

// What is written here and there in a large file does not take memory for all of it.
func TestPendingMemory(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 6))
	p, page := NewPending(), make([]byte, 4096)
	for p.Cost() < 256<<10 {
		p.Write(uint64(rng.IntN(1<<19))*4096, page, false)
	}
	taken := 0
	for _, c := range p.chunks {
		taken += cap(c.buf)
	}
	if taken > 2*p.bytes {
		t.Errorf("%d bytes take %d", p.bytes, taken)
	}
}

// However much is pending, each record of it can be proposed, and all of it is
// in the records, in order.
func TestRecordsFit(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	name := ids.BlockName{1, 2, 3}
	for range 30 {
		var ops []meta.Op
		inline := 0
		for range 1 + rng.IntN(9000) {
			op := meta.Op{Kind: meta.OpWrite, Ino: 1 << 60, Size: 1 << 60, Time: 1 << 60}
			for range rng.IntN(40) * rng.IntN(2) {
				e := meta.Extent{Off: 1 << 60, Len: 1 << 30, From: 1 << 30, Block: &name}
				if n := rng.IntN(meta.MaxInline); inline+n < inlineBudget {
					e = meta.Extent{Off: 1 << 60, Len: uint32(n), Data: make([]byte, n)}
					inline += n
				}
				op.Extents = append(op.Extents, e)
			}
			ops = append(ops, op)
		}
		n := 0
		for _, part := range Records(ops) {
			b, err := wire.Marshal(&meta.Command{Session: 1 << 60, Seq: 1 << 60, Acked: 1 << 60, Ops: part})
			if err != nil {
				t.Fatal(err)
			}
			if len(b) > meta.MaxBatch || len(part) > meta.MaxOps || len(part) == 0 {
				t.Fatalf("a record of %d operations, %d bytes", len(part), len(b))
			}
			for i := range part {
				if &part[i] != &ops[n] {
					t.Fatal("out of order")
				}
				n++
			}
		}
		if n != len(ops) {
			t.Fatalf("%d of %d operations", n, len(ops))
		}
	}
}

// No operation takes more in a record than it is said to, and a file's no more than what was pending of it.
func TestCostIsABound(t *testing.T) {
	const most, half = 1<<64 - 1, 1<<32 - 1
	p := NewPending()
	p.Truncate(1 << 49)
	p.Write(1<<49, make([]byte, meta.MaxInline+1), false)
	p.Set = 255
	f := &File{Ino: most, Pending: p, Attr: meta.Attr{Mode: half, Uid: half, Gid: half, Size: most, Atime: -1 << 62, Mtime: -1 << 62, Ctime: 1 << 62}}
	for _, b := range Pack([]*File{f}, false) {
		b.Stored(ids.BlockName{1})
	}
	sum := 0
	for i := range f.Ops {
		sum += Cost(&f.Ops[i])
	}
	if sum > p.Cost() {
		t.Errorf("%d were pending, and take %d", p.Cost(), sum)
	}
	long := strings.Repeat("n", meta.MaxName)
	for _, op := range append(f.Ops,
		meta.Op{Kind: meta.OpCreate, Ino: most, Parent: most, Name: long, Mode: half, Uid: half, Gid: half, Rdev: half, Target: long, Umask: half, Time: 1 << 62},
		meta.Op{Kind: meta.OpSetAttr, Ino: most, Mask: 255, Mode: half, Uid: half, Gid: half, Size: most, Atime: 1 << 62, Mtime: 1 << 62, Time: 1 << 62},
		meta.Op{Kind: meta.OpRename, Ino: most, Parent: most, Name: long, ToParent: most, ToName: long, ToIno: most, Flags: 1, Time: 1 << 62, Keep: slices.Repeat([]ids.Session{most}, 20)},
		meta.Op{Kind: meta.OpSetLock, Ino: most, Time: 1 << 62, Lock: &meta.Lock{Kind: 1, Session: most, Owner: most, Start: most, End: most, Type: 2, Pid: half}},
	) {
		if n := len(wire.MustMarshal(op)); n > Cost(&op) {
			t.Errorf("operation %d takes %d, not %d", op.Kind, n, Cost(&op))
		}
	}
}
