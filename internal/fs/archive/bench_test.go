package archive

import (
	"fmt"
	"io"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// BenchmarkSend sends a volume of 20,000 small files, whole, and when one of them has changed.
func BenchmarkSend(b *testing.B) {
	w := newWorld(b)
	const files, dirs = 20000, 200
	var last ids.Inode
	for d := range dirs {
		dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: fmt.Sprint(d), Mode: unix.S_IFDIR | 0o755})
		for f := range files / dirs {
			last = w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: fmt.Sprint(f), Mode: unix.S_IFREG | 0o644})
			w.op(meta.Op{Kind: meta.OpWrite, Ino: last, Extents: []meta.Extent{{Len: 1000, Data: make([]byte, 1000)}}})
		}
	}
	one := w.snapshot("one")
	w.op(meta.Op{Kind: meta.OpWrite, Ino: last, Extents: []meta.Extent{{Len: 1, Data: []byte("x")}}})
	two := w.snapshot("two")
	for name, since := range map[string]*meta.Snapshot{"whole": nil, "changes": &one} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				if err := Send(b.Context(), io.Discard, w.source(), two, since); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
