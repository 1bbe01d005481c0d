package archive

import (
	"fmt"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
)

func TestCheckUserQuotas(t *testing.T) {
	const ana = 7
	write := func(w *world, ino ids.Inode, size int) {
		w.op(meta.Op{Kind: meta.OpWrite, Ino: ino, Extents: []meta.Extent{w.block(0, size)}})
	}
	create := func(w *world, dir ids.Inode, name string, size int) ids.Inode {
		ino := w.op(meta.Op{Kind: meta.OpCreate, Parent: dir, Name: name, Mode: unix.S_IFREG | 0o644, Uid: ana})
		write(w, ino, size)
		return ino
	}
	remove := func(w *world, _ ids.Inode) { w.op(meta.Op{Kind: meta.OpUnlink, Parent: vol.Root(), Name: "a"}) }
	replace := func(w *world, a ids.Inode) { // by a file with two names in a new directory
		remove(w, a)
		dir := w.op(meta.Op{Kind: meta.OpCreate, Parent: vol.Root(), Name: "d", Mode: unix.S_IFDIR | 0o755, Uid: ana})
		w.op(meta.Op{Kind: meta.OpLink, Ino: create(w, dir, "new", 400), Parent: dir, Name: "same"})
	}
	// In the snapshot, ana has two files with 1,500 bytes.
	for _, c := range []struct {
		what   string
		change func(w *world, a ids.Inode)
		limit  quota.Amount
		want   string
	}{
		{"removed", remove, quota.Amount{Bytes: 1500, Files: 2}, ""},
		{"removed, too large", remove, quota.Amount{Bytes: 1499}, "user 7 may have up to 1500 bytes"},
		{"removed, too many", remove, quota.Amount{Files: 1}, "up to 2 files"},
		{"replaced", replace, quota.Amount{Bytes: 1500, Files: 2}, ""},
		{"replaced, too large", replace, quota.Amount{Bytes: 1499}, "up to 1500 bytes"},
		{"only additions to undo, above the quota", func(w *world, _ ids.Inode) { create(w, vol.Root(), "new", 1) }, quota.Amount{Bytes: 1, Files: 1}, ""},
		{"overwritten, above the quota", func(w *world, a ids.Inode) { write(w, a, 1000) }, quota.Amount{Bytes: 1499}, "up to 1500 bytes"},
		{"truncated", func(w *world, a ids.Inode) { w.op(meta.Op{Kind: meta.OpSetAttr, Ino: a, Mask: meta.SetSize}) }, quota.Amount{Bytes: 1499}, "up to 1500 bytes"},
		{"given away", func(w *world, a ids.Inode) { w.op(meta.Op{Kind: meta.OpSetAttr, Ino: a, Mask: meta.SetUid}) }, quota.Amount{Files: 1}, "up to 2 files"},
	} {
		w := newWorld(t)
		a := create(w, vol.Root(), "a", 1000)
		create(w, vol.Root(), "b", 500)
		to := w.snapshot("to")
		c.change(w, a)
		from := w.snapshot("from")
		for reads := range 30 {
			w.reads = func() int { return reads }
			err := CheckUserQuotas(t.Context(), w.source(), to, from, quota.Limits{User: c.limit}, func(uid uint32) string { return fmt.Sprint(uid) })
			if c.want == "" && err != nil || c.want != "" && (!errs.Has(err, errs.Quota) || !strings.Contains(err.Error(), c.want)) {
				t.Fatalf("%s, with views that fail after %d reads: %v, want %q", c.what, reads, err, c.want)
			}
		}
	}
}
