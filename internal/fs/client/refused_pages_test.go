package client

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/fs/lostfound"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A program writes to a mapping beyond the quota, and ends without a call that could fail.
func TestRefusedPagesAreSetAside(t *testing.T) {
	const page, quota, size = 4096, 16 << 10, 256 << 10
	w := newWorld(t)
	c := w.client(1)
	saved, told := make(chan lostfound.File, 9), make(chan string, 9)
	c.cfg.Quota = volumeQuota(quota)
	c.cfg.SetAside = func(_ lostfound.Rest, files []lostfound.File) { saved <- files[0] }
	c.cfg.Tell = func(_ uint32, text string) { told <- text }
	f, err := os.Create(filepath.Join(w.mount(c).dir, "f"))
	w.ok(err)
	want := append(bytes.Repeat([]byte("o"), page), bytes.Repeat([]byte("n"), size-page)...)
	_, err = f.Write(want[:page])
	w.ok(err)
	w.ok(f.Truncate(size))
	w.ok(f.Sync())
	program := w.puppet(f)
	w.ok(f.Close())
	program.do("store", 3, page, size-page, 'n')
	program.kill()

	w.until(func() bool { return len(saved) > 0 })
	file, got := <-saved, make([]byte, size)
	for _, e := range append(file.Committed, file.Changed...) {
		if e.Block != nil {
			b, err := w.b.Get(w.ctx, *e.Block)
			w.ok(err)
			e.Data = b[e.From:][:e.Len]
		}
		copy(got[e.Off:], e.Data)
	}
	if !file.Known || file.Attr.Size != size || !bytes.Equal(got, want) || len(saved) > 0 {
		t.Errorf("%s is not saved whole: %d new bytes", file.Path, bytes.Count(got, []byte("n")))
	}
	if len(told) != 1 || !strings.Contains(<-told, "f: writes through a memory mapping were refused") {
		t.Error("the user has no notice")
	}
}

// Pages beyond the memory for them are saved in parts, none of which passes for the whole file. Newer data replaces them.
func TestRefusedPagesInParts(t *testing.T) {
	t.Parallel()
	const piece = 64 << 10
	w := newWorld(t)
	c := w.client(1)
	var saved []lostfound.File
	c.cfg.SetAside = func(_ lostfound.Rest, files []lostfound.File) { saved = append(saved, files...) }
	c.cfg.totals.refused.limit = piece
	ino, fh := w.file(c, "f")
	w.write(c, ino, fh, 4*piece, []byte("end"))
	c.cfg.Space = func() uint64 { return 0 }
	for i := range uint64(3) {
		if _, err := c.Write(w.ctx, who, ino, fh, i*piece, make([]byte, piece), vfs.WriteInfo{FromCache: true}); err == nil {
			t.Fatal("a page was accepted")
		}
	}
	c.cfg.Space = func() uint64 { return 1 << 40 }
	w.write(c, ino, fh, 2*piece, make([]byte, piece/2))
	c.Release(ino, fh, 0, false)
	if len(saved) != 2 {
		t.Fatalf("%d parts", len(saved))
	}
	for i, want := range []int{2 * piece, piece / 2} {
		got := 0
		for _, e := range saved[i].Changed {
			got += len(e.Data)
		}
		if _, whole, err := c.Committed(w.ctx, &saved[i]); got != want || whole || err != nil {
			t.Errorf("part %d has %d bytes, want %d; whole: %v, %v", i, got, want, whole, err)
		}
	}
}
