package journal

import (
	"slices"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// inlineBudget bounds the content that travels inside one log record. It spares a small ship the
	// round in which blocks are stored; but each node writes it several times, and moves it to a
	// block later. If there is more, all of it goes as blocks.
	inlineBudget = 128 << 10
	// MaxSynced replaces inlineBudget when a program waits for the flush, and then covers pieces of any size.
	MaxSynced = 512 << 10
	// maxSyncedCost bounds the rest of such a batch, so that it leaves as much of the record free as any other.
	maxSyncedCost = 60 << 10
	// SharedBlock is how large a block is that small pieces share: blocks cost each node memory, one by
	// one. But who reads a single small file reads its block, and that stays until the last one goes.
	SharedBlock = 128 << 10
	// maxPieces is how many pieces of one file go in one operation: with the content
	// that travels inside it is less than a record.
	maxPieces = 2500
	// recordHead is more than what a record holds besides its operations.
	recordHead = 1 << 10
)

// File is one file's share of what is shipped together.
type File struct {
	Ino ids.Inode
	*Pending
	Attr   meta.Attr // as programs have seen it when the share was taken
	Named  int64     // the time of its latest change of names here
	Ops    []meta.Op // that make it durable
	Inline int       // bytes of its content that travel inside them, by Pack
}

// Block is content that has no place in a log record. It has to be stored first.
type Block struct {
	Upload any // for the caller, of a block from Seal

	parts [][]byte // of its bytes, which belong to a Pending or to extents
	size  int
	index uint64         // in its file, of a block from Seal
	in    []*meta.Extent // that are in it
}

// Size returns the block's length.
func (b *Block) Size() int { return b.size }

// AppendTo appends the block's bytes to buf. They are available until its changes are committed or requeued.
func (b *Block) AppendTo(buf []byte) []byte {
	buf = slices.Grow(buf, b.size)
	for _, part := range b.parts {
		buf = append(buf, part...)
	}
	return buf
}

// Stored says under which name: the operations have it from then on.
func (b *Block) Stored(name ids.BlockName) {
	for _, e := range b.in {
		e.Block = &name
	}
}

// Pack adds to each file the operations that make its changes durable, and returns the
// blocks that have to be stored before. Small pieces of content travel inside the operations
// if all of them fit into inlineBudget. With allInline all content does; see Batch.FitsInline.
func Pack(files []*File, allInline bool) []*Block {
	var blocks []*Block
	shared, large := filler{most: SharedBlock, all: &blocks}, filler{most: ids.MaxBlock, all: &blocks}
	all, small := make([][]run, len(files)), 0
	for i, f := range files {
		all[i] = f.runs()
		for _, r := range all[i] {
			if r.n <= meta.MaxInline {
				small += r.n
			}
		}
	}
	for i, f := range files {
		a := &f.Attr
		f.Inline, f.Ops = 0, slices.Grow(f.Ops, 2) // mostly a write and its time
		if f.Cut != Uncut {
			f.Ops = append(f.Ops, meta.Op{Kind: meta.OpSetAttr, Ino: f.Ino, Mask: meta.SetSize, Size: f.Cut})
		}
		if f.Grown {
			es := make([]meta.Extent, 0, len(all[i])) // blocks point into it, so it grows only if there are none
			for _, r := range all[i] {
				if allInline || r.n <= meta.MaxInline && small <= inlineBudget {
					es, f.Inline = r.inline(es), f.Inline+r.n
					continue
				}
				es = append(es, meta.Extent{Off: r.lo, Len: uint32(r.n)})
				switch e, b := &es[len(es)-1], f.sealed[r.lo/ids.MaxBlock]; {
				case b != nil:
					b.in, blocks = []*meta.Extent{e}, append(blocks, b)
				case r.n > meta.MaxInline:
					large.add(r, e)
				default:
					shared.add(r, e)
				}
			}
			for part := range slices.Chunk(es, maxPieces) {
				f.Ops = append(f.Ops, meta.Op{Kind: meta.OpWrite, Ino: f.Ino, Extents: part, Size: a.Size})
			}
			if len(es) == 0 {
				f.Ops = append(f.Ops, meta.Op{Kind: meta.OpWrite, Ino: f.Ino, Size: a.Size})
			}
		}
		set := f.Set
		if f.Cut != Uncut || f.Grown {
			set |= meta.SetMtime // as programs here have seen it, to the nanosecond
		}
		if set != 0 {
			f.Ops = append(f.Ops, meta.Op{Kind: meta.OpSetAttr, Ino: f.Ino, Mask: set, Mode: a.Mode & 07777,
				Uid: a.Uid, Gid: a.Gid, Atime: a.Atime, Mtime: a.Mtime, Time: a.Ctime})
		}
	}
	return blocks
}

// filler puts pieces of content into blocks, one after the other.
type filler struct {
	most int       // bytes of a block
	open *Block    // nil: none yet
	all  *[]*Block // where new ones are listed
}

// add puts a run into a block, which e is to name.
func (f *filler) add(r run, e *meta.Extent) {
	if f.open == nil || f.open.size+r.n > f.most {
		f.open = &Block{}
		*f.all = append(*f.all, f.open)
	}
	b := f.open
	e.From, b.in = uint32(b.size), append(b.in, e)
	b.parts, b.size = append(b.parts, r.parts...), b.size+r.n
}

// Fold makes an operation that puts content which lies inside the metadata into a block, as
// much as fits: the same bytes in the same place of the file. It does so if more than most
// bytes lie there; else the block is nil. inside is how many do, but for pieces that take less
// there than the name of a block.
func Fold(ino ids.Inode, x Extents, most int) (op meta.Op, b *Block, inside int) {
	runs := x.inline()
	for _, r := range runs {
		inside += r.n
	}
	if inside <= most {
		return op, nil, inside
	}
	b = &Block{}
	var es []meta.Extent
	for _, r := range runs {
		if n := min(r.n, ids.MaxBlock-b.size); n > 0 && len(es) < maxPieces {
			es = append(es, meta.Extent{Off: r.lo, Len: uint32(n), From: uint32(b.size)})
			b.parts, b.size = append(b.parts, slices.Concat(r.parts...)[:n]), b.size+n
		}
	}
	for i := range es {
		b.in = append(b.in, &es[i])
	}
	return meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: es}, b, inside
}

// Runs returns what lies inside the metadata as one extent for each run of a block's length at most, but
// for those that take less there than the name of a block.
func (x Extents) Runs() (out []meta.Extent) {
	for _, r := range x.inline() {
		out = append(out, meta.Extent{Off: r.lo, Len: uint32(r.n), Data: slices.Concat(r.parts...)})
	}
	return out
}

// inline returns what lies inside the metadata, in runs of a block's length at most, but
// for those that take less there than the name of a block.
func (x Extents) inline() []run {
	var out []run
	for _, e := range x {
		if e.Data == nil {
			continue
		}
		if n := len(out); n == 0 || out[n-1].lo+uint64(out[n-1].n) != e.Off || out[n-1].n+len(e.Data) > ids.MaxBlock {
			out = append(out, run{lo: e.Off})
		}
		r := &out[len(out)-1]
		r.n += len(e.Data)
		r.parts = append(r.parts, e.Data)
	}
	return slices.DeleteFunc(out, func(r run) bool { return r.n < pieceCost })
}

// Records divides operations among log records: one, but for a flood of pages
// written back from mappings.
func Records(ops []meta.Op) [][]meta.Op {
	var out [][]meta.Op
	first, size := 0, 0
	for i := range ops {
		n := Cost(&ops[i])
		if i > first && (size+n > meta.MaxBatch-recordHead || i-first == meta.MaxOps) {
			out = append(out, ops[first:i])
			first, size = i, 0
		}
		size += n
	}
	return append(out, ops[first:])
}

// What things take in a log record at most, in bytes, beside names and content.
const (
	createCost  = 96                        // an operation that makes an inode
	setAttrCost = 80                        // one that sets attributes
	writeCost   = 48                        // one that writes, without its pieces
	otherCost   = 256                       // any other; the leader adds who has open what it removes
	fileCost    = 2*setAttrCost + writeCost // what is pending of a file: a cut, content, attributes
	pieceCost   = 96                        // a piece of content
)

// lockCost is charged to a change of locks for each lock of its file, because the volume goes through all of them. A
// record then has work for some tens of milliseconds at most.
const lockCost = 4

// Cost is an upper bound for what an operation takes in a log record, or more if it is expensive to apply.
func Cost(op *meta.Op) int {
	n := otherCost
	switch op.Kind {
	case meta.OpCreate:
		n = createCost
	case meta.OpSetAttr, meta.OpAccess:
		n = setAttrCost
	case meta.OpWrite:
		n = writeCost
	case meta.OpSetLock:
		n += lockCost * int(op.Len)
	}
	n += len(op.Name) + len(op.ToName) + len(op.Target) + len(op.Value)
	for i := range op.Extents {
		n += pieceCost + len(op.Extents[i].Data)
	}
	return n
}
