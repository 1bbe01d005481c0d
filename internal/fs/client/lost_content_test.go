package client

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/meta"
)

// The content under lost changes is restored after compaction has moved it. It is reported as missing if its new
// blocks are lost too, or if the file has changed.
func TestLostBaseAfterCompaction(t *testing.T) {
	t.Parallel()
	w, r := newWorld(t), rand.New(rand.NewPCG(4, 4))
	c := w.manualClient(1)
	var f lostfound.File
	c.cfg.SetAside = func(_ lostfound.Rest, files []lostfound.File) { f = files[0] }
	const blocks, keep = 4, 64 << 10
	ino, fh := w.file(c, "image")
	model := randomBytes(r, blocks*ids.MaxBlock)
	w.write(c, ino, fh, 0, model)
	for off := 0; off < len(model); off += ids.MaxBlock {
		w.ok(c.Fallocate(w.ctx, who, ino, fh, uint64(off+keep), ids.MaxBlock-keep, punchHole))
		clear(model[off+keep : off+ids.MaxBlock])
	}
	w.same(c, ino, model)
	w.write(c, ino, fh, 10, []byte("lost"))
	s, _ := c.sess.Current()
	c.sess.Lose(s.Epoch, "a test")
	w.until(c.sess.Ready)
	if !f.Known {
		t.Fatal("the extents were not set aside")
	}
	w.same(c, ino, model) // caches the extents that are about to be outdated

	defer w.compacting(&compactable{blocks: w.b, during: func() {}})()
	w.until(func() bool { return w.named() == blocks*keep })
	w.sweep()
	restore := func() (got []byte, missing int) {
		got = make([]byte, len(model))
		base := LostBase{File: f, Get: w.b.Get, Committed: c.Committed}
		for _, e := range f.Committed {
			w.ok(base.Read(w.ctx, e, func(part meta.Extent, data []byte) error {
				missing += int(part.Len) - copy(got[part.Off:], data)
				return nil
			}))
		}
		return got, missing
	}
	if got, missing := restore(); missing != 0 || !bytes.Equal(got, model) {
		t.Errorf("the restored content differs; %d bytes are missing", missing)
	}
	w.b.m.Clear()
	if _, missing := restore(); missing != blocks*keep {
		t.Errorf("without blocks, %d bytes are missing", missing)
	}
	fh = w.open(c, ino)
	w.write(c, ino, fh, 0, randomBytes(r, len(model)))
	if _, missing := restore(); missing != blocks*keep {
		t.Errorf("after an overwrite, %d bytes are missing", missing)
	}
}
