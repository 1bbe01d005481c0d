package hostfs

import (
	"bytes"
	"context"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Each case acts between the kernel's read of a file of a block and a half, and its write-back of the first block.
func TestWriteBackNoticesOthersChanges(t *testing.T) {
	type rig struct {
		ctx   context.Context
		v     *view
		ino   ids.Inode
		fh    uint64
		local *os.File
	}
	page := func(first byte) []byte { return append([]byte{first}, bytes.Repeat([]byte{'.'}, sumBlock-1)...) }
	writeHere := func(r rig, off uint64, data []byte, w vfs.WriteInfo) error {
		_, err := r.v.Write(r.ctx, vfs.Request{}, r.ino, r.fh, off, data, w)
		return err
	}
	writeThere := func(off int64, text string) func(rig) error {
		return func(r rig) error { _, err := r.local.WriteAt([]byte(text), off); return err }
	}
	for name, c := range map[string]struct {
		act  func(rig) error
		want uint64
	}{
		"nothing":                       {func(rig) error { return nil }, 0},
		"another's write to the block":  {writeThere(100, "x"), 1},
		"another's write to the next":   {writeThere(sumBlock, "x"), 0},
		"another's equal write":         {writeThere(0, "m"), 0},
		"another's truncation":          {func(r rig) error { return r.local.Truncate(10) }, 1},
		"the view's write":              {func(r rig) error { return writeHere(r, 100, []byte("x"), vfs.WriteInfo{}) }, 0},
		"the view's earlier write-back": {func(r rig) error { return writeHere(r, 0, page('e'), vfs.WriteInfo{FromCache: true}) }, 0},
		"the view's write-back at the end": {func(r rig) error {
			return writeHere(r, sumBlock, page('e')[:sumBlock/2], vfs.WriteInfo{FromCache: true})
		}, 0},
		"the view's truncation": {func(r rig) error {
			var set vfs.SetAttr
			set.Mask, set.Size = meta.SetSize, 10
			_, err := r.v.SetAttr(r.ctx, vfs.Request{}, r.ino, r.fh, set)
			return err
		}, 0},
		"the view's hole": {func(r rig) error {
			return r.v.Fallocate(r.ctx, vfs.Request{}, r.ino, r.fh, 10, 10, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE)
		}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			must := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			s, dir := serve(t)
			v := newView(New(Config{RPC: &lossy{s: s}, Down: func(ids.Node) bool { return false }}), 1, Person{}, nil, (*fusefs.Memory)(nil).Log(0))
			v.kernel = idleKernel{}
			defer v.close()
			e, o, err := v.Create(t.Context(), vfs.Request{}, ids.RootInode, "array", 0o600, unix.O_RDWR)
			must(err)
			v.files[o.Handle].cached = true // as if the file were watched
			local, err := os.OpenFile(dir+"/array", os.O_RDWR, 0)
			must(err)
			defer local.Close()
			_, err = local.Write(bytes.Repeat([]byte{'.'}, sumBlock*3/2))
			must(err)
			r := rig{t.Context(), v, e.Attr.Ino, o.Handle, local}
			_, err = v.Read(r.ctx, vfs.Request{}, r.ino, r.fh, 0, make([]byte, 2*sumBlock))
			must(err)
			must(c.act(r))
			must(writeHere(r, 0, page('m'), vfs.WriteInfo{FromCache: true}))
			if got := v.overwrites.Load(); got != c.want {
				t.Errorf("%d overwrites, want %d", got, c.want)
			}
			if v.Release(r.ino, r.fh, 0, false); len(v.sums) != 0 {
				t.Error("the checksums outlive the handle")
			}
		})
	}
}
