package archive

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// oneBlock counts the reads of a block until a reader lets the cache keep it.
type oneBlock struct {
	data   []byte
	cached bool
	reads  int
}

func (b *oneBlock) Borrow(_ context.Context, _ ids.BlockName, once bool) ([]byte, func(), error) {
	if !b.cached {
		b.reads, b.cached = b.reads+1, !once
	}
	return b.data, func() {}, nil
}

func TestSmallFilesShareReads(t *testing.T) {
	const files = 3 * aheadFiles
	w, block, name := newWorld(t), &oneBlock{}, ids.BlockName{1}
	for i := range uint32(files) {
		block.data = fmt.Appendf(block.data, "<%03d>", i)
		ino := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: fmt.Sprintf("file%03d", i), Mode: unix.S_IFREG | 0o644})
		w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{{Len: 5, Block: &name, From: 5 * i}}})
	}
	src, views := w.source(), 0
	src.Blocks, src.Look = block, func(f func(meta.View) error) error { views++; return w.source().Look(f) }
	var out bytes.Buffer
	if err := Send(t.Context(), &out, src, w.snapshot("now"), nil); err != nil {
		t.Fatal(err)
	}
	if views > 10 || block.reads > 2 {
		t.Errorf("%d files took %d views, and %d reads of their block", files, views, block.reads)
	}
	rest := out.Bytes()
	for i := range files {
		for _, format := range []string{"file%03d", "<%03d>"} {
			want, found := fmt.Appendf(nil, format, i), false
			if _, rest, found = bytes.Cut(rest, want); !found {
				t.Fatalf("%s is missing or out of order", want)
			}
		}
	}
}
