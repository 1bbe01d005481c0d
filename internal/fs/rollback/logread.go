package rollback

import (
	"bufio"
	"context"
	"fmt"
	"io"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// history is what a log says.
type history struct {
	log    ids.Inode
	whole  int64 // how many of its bytes are
	broken bool  // there are more
	doubt  string

	inodes map[ids.Inode]*past
	order  []*past // as the job has come to them
	names  map[place]*named
	places []place // likewise; some are in names no more, or twice here
	held   []entry
	kin    []ids.Inode
	begun  *entry // the latest
	anew   map[ids.Inode]ids.Inode

	outputs map[ids.Inode]bool
}

func newHistory(log ids.Inode) *history {
	return &history{log: log, inodes: map[ids.Inode]*past{}, names: map[place]*named{}, anew: map[ids.Inode]ids.Inode{},
		outputs: map[ids.Inode]bool{}}
}

// past is what an inode was. Of one that was born it has only the number and the path.
type past struct {
	entry
	pieces []piece
}

func (p *past) born() bool { return p.Kind == kindBorn }

// piece is where in the log some content is.
type piece struct {
	span
	at   int64
	size int
}

// complete reports whether the log has all of a file's content.
func (p *past) complete() bool {
	has := chunks{}
	for _, x := range p.pieces {
		has.add(x.from, x.to)
	}
	for off := uint64(0); isFile(p.Attr) && off < p.Attr.Size; off += chunk {
		if !has.has(off) {
			return false
		}
	}
	return true
}

// named is what became of a name.
type named struct {
	path  string
	was   ids.Inode
	left  ids.Inode // by the job
	meant *entry    // after that, and it is not known whether it was done
	done  bool      // something was
}

// allows reports whether the job may have left the name leading to an inode that the log knows.
func (n *named) allows(ino ids.Inode) bool {
	return ino == n.left || n.meant != nil && !n.meant.New && ino == n.meant.Ino
}

// file is a log as a reader.
type file struct {
	ctx context.Context
	t   *Tree
	ino ids.Inode
}

func (f file) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.t.direct.ReadAt(f.ctx, f.ino, p, off)
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// read reads a log as far as it is whole. Class NotFound: it is gone.
func (t *Tree) read(ctx context.Context, log ids.Inode) (*history, error) {
	a, err := t.alive(ctx, log)
	if err != nil {
		return nil, err
	}
	if a.Ino == 0 {
		return nil, errs.E(errs.NotFound, "", "", "the checkpoint's log is missing")
	}
	h := newHistory(log)
	r := bufio.NewReaderSize(io.NewSectionReader(file{ctx, t, log}, 0, int64(a.Size)), int(min(a.Size, maxEntry)))
	for {
		e, size, err := decode(r)
		switch {
		case err == io.EOF:
			return h, nil
		case errs.Has(err, errs.Corrupt):
			h.broken = true
			h.doubts("the checkpoint's log is damaged at byte %d: %v", h.whole, err)
			return h, nil
		case err != nil:
			return nil, err
		}
		t.take(h, &e, size)
		h.whole += int64(size)
	}
}

// doubts notes a doubt, if it is the first.
func (h *history) doubts(f string, a ...any) {
	if h.doubt == "" {
		h.doubt = fmt.Sprintf(f, a...)
	}
}

// learn notes what an inode was, unless that is known.
func (h *history) learn(e *entry) {
	if h.inodes[e.Ino] == nil {
		h.inodes[e.Ino] = &past{entry: *e}
		h.order = append(h.order, h.inodes[e.Ino])
	}
}

// take adds the next entry to a history.
func (t *Tree) take(h *history, e *entry, size int) {
	switch e.Kind {
	case kindInode, kindBorn:
		h.learn(e)
	case kindPiece:
		if p := h.inodes[e.Ino]; p != nil && !p.born() {
			p.pieces = append(p.pieces, piece{span{e.Off, e.Off + uint64(e.Len)}, h.whole, size})
		}
	case kindName:
		n := h.names[*e.At]
		if n == nil {
			n = &named{path: e.Path, was: e.Was, left: e.Was}
			h.names[*e.At], h.places = n, append(h.places, *e.At)
		}
		if e.Was == 0 && !n.allows(0) { // the job knows no better, and will be refused
			n.meant = e
			return
		}
		if !n.allows(e.Was) {
			h.doubts("%s was made or replaced by another process", t.shown(e.Path, e.Was))
		}
		n.done = n.done || n.left != e.Was
		n.left, n.meant = e.Was, e
	case kindDone, kindVoid:
		t.conclude(h, e)
	case kindHeld:
		h.held = append(h.held, *e)
	case kindOutput:
		h.outputs[e.Ino] = true
	case kindKin:
		h.kin = append(h.kin, e.Ino)
	case kindBegun:
		h.begun = e
	case kindAnew:
		h.anew[e.Was] = e.Ino
	}
}

// conclude takes the outcome of what was meant for a name.
func (t *Tree) conclude(h *history, e *entry) {
	n := h.names[*e.At]
	if n == nil || n.meant == nil {
		return
	}
	meant := n.meant
	if n.meant = nil; e.Kind == kindVoid {
		if !n.done {
			delete(h.names, *e.At)
		}
		return
	}
	if meant.Was != n.left {
		h.doubts("%s was removed or renamed by another process", t.shown(meant.Path, n.left))
	}
	if n.left, n.done = meant.Ino, true; meant.New {
		n.left = e.Ino
	}
}
