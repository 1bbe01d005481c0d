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
	Data []byte
	in   []*meta.Extent // that are in it
}

// Stored says under which name: the operations have it from then on.
func (b *Block) Stored(name ids.BlockName) {
	for _, e := range b.in {
		e.Block = &name
	}
}

// Pack adds to each file the operations that make its changes durable, and returns the
// blocks that have to be stored before. Small pieces of content travel inside the operations
// if all of them fit into inlineBudget.
func Pack(files []*File) []*Block {
	var blocks []*Block
	shared, large := filler{most: SharedBlock, all: &blocks}, filler{most: ids.MaxBlock, all: &blocks}
	all := make([][]run, len(files))
	for i, f := range files {
		all[i] = f.runs()
		for _, r := range all[i] {
			if r.n <= meta.MaxInline {
				shared.left += r.n
			} else {
				large.left += r.n
			}
		}
	}
	inline := shared.left <= inlineBudget
	for i, f := range files {
		a := &f.Attr
		f.Inline, f.Ops = 0, slices.Grow(f.Ops, 2) // mostly a write and its time
		if f.Cut != Uncut {
			f.Ops = append(f.Ops, meta.Op{Kind: meta.OpSetAttr, Ino: f.Ino, Mask: meta.SetSize, Size: f.Cut})
		}
		if f.Grown {
			runs := all[i]
			es := make([]meta.Extent, len(runs))
			for i, r := range runs {
				es[i] = meta.Extent{Off: r.lo, Len: uint32(r.n)}
				switch {
				case r.n > meta.MaxInline:
					large.add(r, &es[i])
				case !inline:
					shared.add(r, &es[i])
				default:
					es[i].Data = slices.Concat(r.parts...)
					f.Inline += r.n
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
	left int       // that are still to come
	open *Block    // nil: none yet
	all  *[]*Block // where new ones are listed
}

// add puts a run into a block, which e is to name.
func (f *filler) add(r run, e *meta.Extent) {
	if f.open == nil || len(f.open.Data)+r.n > f.most {
		f.open = &Block{Data: make([]byte, 0, min(f.most, f.left))}
		*f.all = append(*f.all, f.open)
	}
	b := f.open
	e.From, b.in, f.left = uint32(len(b.Data)), append(b.in, e), f.left-r.n
	for _, part := range r.parts {
		b.Data = append(b.Data, part...) // a copy: a slow disk may read it after the chunk has changed
	}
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
		if n := min(r.n, ids.MaxBlock-len(b.Data)); n > 0 && len(es) < maxPieces {
			es = append(es, meta.Extent{Off: r.lo, Len: uint32(n), From: uint32(len(b.Data))})
			b.Data = append(b.Data, slices.Concat(r.parts...)[:n]...)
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

// Cost is an upper bound for what an operation takes in a log record.
func Cost(op *meta.Op) int {
	n := otherCost
	switch op.Kind {
	case meta.OpCreate:
		n = createCost
	case meta.OpSetAttr, meta.OpAccess:
		n = setAttrCost
	case meta.OpWrite:
		n = writeCost
	}
	n += len(op.Name) + len(op.ToName) + len(op.Target) + len(op.Value)
	for i := range op.Extents {
		n += pieceCost + len(op.Extents[i].Data)
	}
	return n
}
