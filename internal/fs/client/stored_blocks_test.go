package client

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
)

// collect has the log count one more collection.
func (w *world) collect() {
	w.t.Helper()
	u, err := w.totals()
	w.ok(err)
	_, _, err = w.rep.Group.Propose(w.ctx, wire.MustMarshal(meta.Command{Collect: u.Collections + 1}))
	w.ok(err)
}

// Blocks that were stored long before their names come to the log are stored again, or made anew
// if they are gone: whatever is named is there, and nobody loses anything.
func TestStoredTooLongAgo(t *testing.T) {
	for _, gone := range []bool{false, true} {
		for _, made := range []bool{false, true} { // with the file itself, or in one that is there
			t.Run(fmt.Sprintf("gone=%v,made=%v", gone, made), func(t *testing.T) {
				w := newWorld(t)
				c, g := w.hasty()
				s := c.sess.ID()
				var ino ids.Inode
				var fh uint64
				if made {
					_, _ = w.file(c, "first") // so that the next one is made here
					e, o, err := c.Create(w.ctx, who, ids.RootInode, "f", 0o644, syscall.O_RDWR)
					w.ok(err)
					ino, fh = e.Attr.Ino, o.Handle
				} else {
					ino, fh = w.file(c, "f")
				}
				data := bytes.Repeat([]byte("0123456789abcdef"), 100_000)
				w.write(c, ino, fh, 0, data)
				did := false
				do := func() { // the blocks are stored, and the log has no name of them
					did = true
					w.collect()
					w.collect()
					if gone {
						w.b.m.Clear()
					}
				}
				g.do.Store(&do)
				w.ok(c.Fsync(w.ctx, who, ino, fh, false))
				w.same(c, ino, data)
				w.whole()
				if !did || c.sess.ID() != s {
					t.Error("nothing was tried, or the session was lost")
				}
			})
		}
	}
}

// A ship that takes several records says of each when its blocks were stored: that those of the first
// were stored again says nothing of the others.
func TestStoredTooLongAgoInParts(t *testing.T) {
	w := newWorld(t)
	c, g := w.hasty()
	ino, fh := w.file(c, "f")
	const pieces = 12_000 // take more than a record
	want := make([]byte, 3*ids.MaxBlock)
	first, last := want[:ids.MaxBlock], want[2*ids.MaxBlock:]
	copy(first, "first")
	copy(last, "last")
	did := false
	do := func() {
		did = true
		w.collect()
		w.collect()
		w.b.m.Delete(ids.BlockName(sha256.Sum256(last)))
	}
	g.do.Store(&do)
	in := c.inodes.get(ino)
	w.ok(c.writer.change(w.ctx, who, in, need{launder: true}, func(p *journal.Pending, _ *logEntry) error { // as pages of mappings are written back
		p.Write(0, first, false)
		for i := range pieces {
			at := ids.MaxBlock + 1 + 2*i
			want[at] = 1
			p.Write(uint64(at), want[at:][:1], false)
		}
		p.Write(2*ids.MaxBlock, last, false)
		in.attr.Size = uint64(len(want))
		return nil
	}))
	in.done()
	w.ok(c.Fsync(w.ctx, who, ino, fh, false))
	w.same(c, ino, want)
	w.whole()
	if !did {
		t.Error("nothing was tried")
	}
}

// What a program does with a name goes along with what is pending. That blocks of this are gone is
// nothing that the program hears of.
func TestStoredTooLongAgoWithName(t *testing.T) {
	w := newWorld(t)
	c, g := w.hasty()
	w.file(c, "a")
	w.file(c, "b")
	ino, fh := w.file(c, "f")
	data := bytes.Repeat([]byte("0123456789abcdef"), 10_000)
	w.write(c, ino, fh, 0, data)
	do := func() {
		w.collect()
		w.collect()
		w.b.m.Clear()
	}
	g.do.Store(&do)
	w.ok(c.Rename(w.ctx, who, ids.RootInode, "a", ids.RootInode, "b", meta.RenameExchange)) // which is the leader's to do
	w.same(c, ino, data)
	w.whole()
	if g.do.Load() != nil {
		t.Error("nothing was tried")
	}
}

// What lies under a file that may have changed in a mapping is needed here, though nothing is pending.
func TestBasesOfMappedFiles(t *testing.T) {
	w := newWoods(t)
	a := w.first(2)
	_, _ = w.written(a, strings.Repeat("committed", 70_000))
	n := 0
	w.ok(a.Bases(func(ids.BlockName) bool { n++; return true }))
	if n == 0 {
		t.Error("no block is needed")
	}
}

// far is a store at the end of a line so slow that a collection begins with each block that is sent.
type far struct {
	*blocks
	w  *world
	mu sync.Mutex
}

func (f *far) Put(ctx context.Context, d []byte) (ids.BlockName, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.w.collect()
	return f.blocks.Put(ctx, d)
}

// Who needs longer for what he ships than blocks outlive unnamed does get it through: what is there
// is not sent again.
func TestStoredTooLongAgoOverSlowLine(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, fh := w.file(c, "f")
	c.cfg.Blocks = &far{blocks: w.b, w: w}
	data := make([]byte, 4*ids.MaxBlock)
	for i := range 4 { // no two blocks are the same
		data[i*ids.MaxBlock] = byte(i)
	}
	w.write(c, ino, fh, 0, data)
	ctx, cancel := context.WithTimeout(w.ctx, 10*time.Second)
	defer cancel()
	w.ok(c.Fsync(ctx, who, ino, fh, false))
	w.same(c, ino, data)
	w.whole()
}

// whole fails unless every block that is named is there.
func (w *world) whole() {
	w.t.Helper()
	snap := w.host.State().NewSnapshot()
	defer snap.Close()
	n := 0
	w.ok(meta.NewView(snap, w.rep.Space()).WalkBlocks(func(b ids.BlockName, _ uint32) bool {
		if _, err := w.b.Get(w.ctx, b); err != nil {
			w.t.Errorf("block %x is named and gone", b[:4])
		}
		n++
		return true
	}))
	if n == 0 {
		w.t.Error("no block is named")
	}
}

// The log refuses names of blocks that may be gone, whoever asks, and remembers no such refusal.
func TestNamesComeTooLate(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	ino, _ := w.file(c, "f")
	b := ids.BlockName{1}
	w.collect()
	w.collect()
	propose := func(stored uint64) errs.Class {
		r, _, err := w.rep.Group.Propose(w.ctx, wire.MustMarshal(meta.Command{Session: c.sess.ID(), Seq: 1000, Rules: meta.Rules, Stored: stored,
			Ops: []meta.Op{{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Len: 5, Block: &b}}}}}))
		w.ok(err)
		return errs.Class(r.(*meta.Results).Err)
	}
	for _, is := range []struct {
		stored uint64
		want   errs.Class
	}{{0, errs.BlockTooOld}, {1, 0}, {0, 0}} { // at last it is the answer to the one before
		if got := propose(is.stored); got != is.want {
			t.Errorf("stored at %d: %v, want %v", is.stored, got, is.want)
		}
	}
}
