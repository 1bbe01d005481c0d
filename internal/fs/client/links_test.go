package client

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
)

// Another node gives a file a second name just before a program here takes the first away. A program
// that has the file can give it a third.
func TestLinkOfWhatAnotherHasLinked(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	other, _ := w.many(b, "other", 0)
	for i, c := range []struct{ shared, renames bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
		name := fmt.Sprint("d", i)
		maker := a.Client
		if c.shared { // so that the leader changes the names
			maker = b
		}
		_, inos := w.many(maker, name, 2)
		w.ok(maker.flusher.settle(w.ctx, who))
		path := filepath.Join(a.dir, name, "f000")
		fd, err := unix.Open(path, unix.O_PATH|unix.O_CLOEXEC, 0)
		w.ok(err)
		defer unix.Close(fd)
		link := func() {
			if _, err := b.Link(w.ctx, who, inos[0], other, name); err != nil {
				t.Error(err)
			}
		}
		a.unnaming.Store(&link)
		if c.renames {
			w.ok(unix.Rename(filepath.Join(a.dir, name, "f001"), path))
		} else {
			w.ok(unix.Unlink(path))
		}
		var has unix.Statx_t
		if w.ok(unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_NLINK, &has)); has.Nlink != 1 {
			t.Errorf("%+v: the kernel counts %d names", c, has.Nlink)
		}
		if err := unix.Linkat(fd, "", unix.AT_FDCWD, path+"again", unix.AT_EMPTY_PATH); err != nil {
			t.Errorf("%+v: %v", c, err)
		}
		var st syscall.Stat_t
		if w.ok(syscall.Fstat(fd, &st)); st.Nlink != 2 || ids.Inode(st.Ino) != inos[0] {
			t.Errorf("%+v: inode %d has %d names", c, st.Ino, st.Nlink)
		}
	}
}
