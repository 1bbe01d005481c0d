package txfs

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// Files get the time of the commit, in the order in which the command has changed them.
func TestFilesAreStampedAtTheCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		x := r.begin()
		const old = 12345
		change := func(name string, mtime int64) {
			time.Sleep(time.Second)
			e, o, err := x.view.Create(t.Context(), root, ids.RootInode, name, 0o644, syscall.O_WRONLY)
			check(t, err)
			time.Sleep(time.Second)
			_, err = x.view.Write(t.Context(), root, e.Attr.Ino, o.Handle, 0, []byte(name), vfs.WriteInfo{})
			check(t, err)
			x.view.Release(e.Attr.Ino, o.Handle, 0, false)
			if mtime != 0 {
				_, err = x.view.SetAttr(t.Context(), root, e.Attr.Ino, 0, vfs.SetAttr{Mask: meta.SetMtime, Mtime: mtime})
				check(t, err)
			}
		}
		change("source", 0)
		change("touched", time.Now().UnixNano()+1)
		change("unpacked", old)
		change("result", 0)
		time.Sleep(time.Minute)
		built := time.Now().UnixNano() // by a make outside, from the old source
		time.Sleep(time.Second)
		if !x.commit() {
			t.Fatal("a conflict without a rival")
		}
		mtime := func(name string) int64 {
			a, err := meta.NewView(r.db, space).Lookup(ids.RootInode, name)
			check(t, err)
			return a.Mtime
		}
		ascending := []int64{built, mtime("source"), mtime("touched"), mtime("result"), time.Now().UnixNano() + 1}
		for i := range ascending[1:] {
			if ascending[i] >= ascending[i+1] {
				t.Errorf("the build outside, the three files and the present: %v", ascending)
			}
		}
		if got := mtime("unpacked"); got != old {
			t.Errorf("a time that the command has set to %d is %d", old, got)
		}
	})
}
