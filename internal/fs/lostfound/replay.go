package lostfound

import (
	"cmp"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// tree is the state that a journal's records lead to.
type tree struct {
	names   map[binding]ids.Inode
	nodes   map[ids.Inode]*node
	content bool // the nodes get their pieces, which count does not need
}

type binding struct {
	dir  ids.Inode
	name string
}

type node struct {
	File
	written uint64  // bytes
	pieces  []piece // later ones over earlier ones
}

// piece is the range of a file that remains of a Write or a Stored, or zeros if size is 0.
type piece struct {
	from, to  uint64
	off       uint64 // of the Write in the file
	at        int64  // of its data in the journal or the block
	size, sum uint32
	block     *ids.BlockName
}

// read returns all data of a piece's record.
func (n *node) read(p piece, f io.ReaderAt, v Visitor) ([]byte, error) {
	if p.block != nil {
		if v.Block == nil {
			return nil, nil
		}
		data, err := v.Block(n.Attr.Ino.Volume(), *p.block)
		if err != nil || int64(len(data)) < p.at+int64(p.size) {
			return nil, cmp.Or(err, damaged("a block is shorter than its extent"))
		}
		return data[p.at:][:p.size], nil
	}
	data := make([]byte, p.size)
	if got, err := f.ReadAt(data, p.at); got < len(data) {
		return nil, err
	}
	if crc32.Checksum(data, castagnoli) != p.sum {
		return nil, damaged("checksum mismatch at byte %d", p.at)
	}
	return data, nil
}

func newTree(content bool) *tree {
	return &tree{names: map[binding]ids.Inode{}, nodes: map[ids.Inode]*node{}, content: content}
}

// replay also returns where the intact records end.
func replay(f io.ReaderAt, length int64, content bool) (*tree, int64, error) {
	t := newTree(content)
	end, err := readRecords(f, length, t.apply)
	maps.DeleteFunc(t.nodes, func(_ ids.Inode, n *node) bool { return !n.Content || n.Attr.Nlink == 0 })
	return t, end, err
}

func (t *tree) apply(r *Record, data int64) {
	switch n := t.nodes[r.Ino]; {
	case r.Kind == Bind && r.Ino == 0:
		delete(t.names, binding{r.Dir, string(r.Name)})
	case r.Kind == Bind:
		t.names[binding{r.Dir, string(r.Name)}] = r.Ino
	case r.Kind == Create:
		t.nodes[r.Ino] = &node{File: File{Attr: *r.Attr, Content: true, Target: r.Value}}
	case r.Kind == Base:
		t.nodes[r.Ino] = &node{File: File{Attr: *r.Attr, Cut: r.Attr.Size}}
	case n != nil:
		if n.apply(r, data); !t.content {
			n.pieces = n.pieces[:0]
		}
	}
}

func (n *node) apply(r *Record, data int64) {
	switch r.Kind {
	case SetAttr:
		if r.Attr.Size < n.Attr.Size {
			n.remove(r.Attr.Size, n.Attr.Size)
		}
		r.Attr.Version = n.Attr.Version
		n.Attr, n.Cut = *r.Attr, min(n.Cut, r.Attr.Size)
	case Write:
		n.written += r.Len
		n.pieces = append(n.pieces, piece{r.Off, r.Off + r.Len, r.Off, data, uint32(r.Len), r.Sum, nil})
		n.Attr.Size, n.Attr.Mtime, n.Content, n.Unfinished = max(n.Attr.Size, r.Off+r.Len), r.Time, true, true
	case Stored:
		n.written += r.Len
		n.pieces = append(n.pieces, piece{r.Off, r.Off + r.Len, r.Off, int64(r.From), uint32(r.Len), 0, r.Block})
	case Punch:
		if n.remove(r.Off, r.Off+r.Len); r.Off < n.Cut {
			n.pieces = append(n.pieces, piece{from: r.Off, to: min(r.Off+r.Len, n.Cut)})
		}
	case SetXattr:
		if n.Xattrs == nil {
			n.Xattrs = map[string][]byte{}
		}
		n.Xattrs[string(r.Name)] = r.Value
	case RemoveXattr:
		delete(n.Xattrs, string(r.Name))
	case Close:
		n.Unfinished = false
	}
}

// remove cuts a range out of the pieces.
func (n *node) remove(from, to uint64) {
	if !slices.ContainsFunc(n.pieces, func(p piece) bool { return p.from < to && from < p.to }) {
		return
	}
	var rest []piece
	for _, p := range n.pieces {
		before, after := p, p
		if before.to = min(p.to, from); before.from < before.to {
			rest = append(rest, before)
		}
		if after.from = max(p.from, to); after.from < after.to {
			rest = append(rest, after)
		}
	}
	n.pieces = rest
}

func (t *tree) count() (files int, bytes int64) {
	for _, n := range t.nodes {
		bytes += int64(min(n.written, n.Attr.Size))
	}
	return len(t.nodes), bytes
}

// sorted gives the nodes their paths, and returns them with each directory before its entries.
func (t *tree) sorted() []*node {
	parents := map[ids.Inode]binding{}
	for b, ino := range t.names {
		parents[ino] = b
	}
	for b, ino := range t.names {
		n := t.nodes[ino]
		if n == nil {
			continue
		}
		path := b.name
		for up, ok := parents[b.dir]; ok && len(path) < syscall.PathMax; up, ok = parents[up.dir] {
			path = up.name + "/" + path
		}
		if len(path) < syscall.PathMax {
			n.Links = append(n.Links, path)
		}
	}
	for _, n := range t.nodes {
		if slices.Sort(n.Links); len(n.Links) > 0 {
			n.Path, n.Links = n.Links[0], n.Links[1:]
		}
	}
	return slices.SortedFunc(maps.Values(t.nodes), func(a, b *node) int {
		return cmp.Or(strings.Compare(a.Path, b.Path), cmp.Compare(a.Attr.Ino, b.Attr.Ino))
	})
}

func (t *tree) visit(f io.ReaderAt, v Visitor) error {
	for _, n := range t.sorted() {
		intact := n.pieces[:0] // damage costs only its own file
		for _, p := range n.pieces {
			if _, err := n.read(p, f, v); err == nil {
				intact = append(intact, p)
			} else if p.block != nil && !errs.Has(err, errs.IO) && !errs.Has(err, errs.Corrupt) { // its holders may return
				return err
			}
		}
		n.pieces, n.Known, n.Unfinished = intact, n.Cut == 0, n.Unfinished || len(intact) < len(n.pieces)
		if err := v.File(n.File); err != nil {
			return err
		}
		if err := n.visitPieces(f, v); err != nil {
			return err
		}
	}
	return nil
}

// visitPieces joins consecutive pieces, up to the size of a block.
func (n *node) visitPieces(f io.ReaderAt, v Visitor) error {
	var e meta.Extent
	for _, p := range n.pieces {
		if p.block != nil && v.Block == nil {
			if err := v.Piece(meta.Extent{Off: p.from, Len: uint32(p.to - p.from)}, true); err != nil {
				return err
			}
			continue
		}
		data, err := n.read(p, f, v)
		if err != nil {
			return err
		}
		for off := p.from; off < p.to; off = e.End() {
			if e.Len > 0 && (e.End() != off || e.Len == ids.MaxBlock) {
				if err := v.Piece(e, true); err != nil {
					return err
				}
				e = meta.Extent{}
			}
			size := min(p.to-off, uint64(ids.MaxBlock-e.Len))
			if e.Data = append(e.Data, make([]byte, size)...); p.size != 0 {
				copy(e.Data[e.Len:], data[off-p.off:])
			}
			e.Off, e.Len = off-uint64(e.Len), uint32(len(e.Data))
		}
	}
	if e.Len == 0 {
		return nil
	}
	return v.Piece(e, true)
}
