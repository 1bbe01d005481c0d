package client

import (
	"errors"
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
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

// Between the kernel's lookup of a name and its removal, another node moves the inode away. The kernel must not
// take that inode for the one that has lost the name.
func TestInodeMovedBeforeItsNameIsRemoved(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	for _, c := range []struct {
		name            string
		isDir, refilled bool // refilled: the other node also puts a new inode under the name
		remove          func(spare, path string) error
	}{
		{"unlink", false, true, func(_, path string) error { return unix.Unlink(path) }},
		{"replace", false, true, unix.Rename},
		{"replace-vacated", false, false, unix.Rename},
		{"rmdir", true, true, func(_, path string) error { return unix.Rmdir(path) }},
		{"replace-directory", true, true, unix.Rename},
		{"replace-vacated-directory", true, false, unix.Rename},
	} {
		parent, _ := w.many(b, c.name, 0)
		create := func(name string) (err error) {
			if c.isDir {
				_, err = b.Mkdir(w.ctx, who, parent, name, 0o755)
			} else {
				_, err = b.Mknod(w.ctx, who, parent, name, 0o644, 0)
			}
			return err
		}
		w.ok(errors.Join(create("spare"), create("target")))
		at := func(name string) string { return filepath.Join(a.dir, c.name, name) }
		fd, err := unix.Open(at("target"), unix.O_PATH|unix.O_CLOEXEC, 0)
		w.ok(err)
		defer unix.Close(fd)
		a.unnaming.Store(new(func() {
			err := b.Rename(w.ctx, who, parent, "target", parent, "moved", 0)
			if c.refilled {
				err = errors.Join(err, create("target"))
			}
			// With valid attributes in the kernel, the check of permissions for link does not correct the count by chance.
			if err := errors.Join(err, unix.Fstat(fd, new(unix.Stat_t))); err != nil {
				t.Error(err)
			}
		}))
		w.ok(c.remove(at("spare"), at("target")))
		var has unix.Statx_t
		if w.ok(unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_NLINK, &has)); has.Nlink == 0 {
			t.Errorf("%s: the kernel takes the moved inode for deleted", c.name)
		}
		if c.isDir {
			err = unix.Mkdirat(fd, "new", 0o755)
		} else {
			err = unix.Linkat(fd, "", unix.AT_FDCWD, at("new"), unix.AT_EMPTY_PATH)
		}
		if err != nil {
			t.Errorf("%s: the moved inode cannot be used: %v", c.name, err)
		}
		var st unix.Stat_t
		if w.ok(unix.Fstat(fd, &st)); !c.isDir && st.Nlink != 2 {
			t.Errorf("%s: the moved and linked file has %d names", c.name, st.Nlink)
		}
	}
}

// The kernel repeats a call only once after ESTALE, so a directory that is really gone must not cause that error.
func TestDirectoryRecreatedBeforeEachRmdir(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	w.many(b, "d", 0)
	var recreate func()
	recreate = func() {
		a.unnaming.Store(&recreate)
		removed := b.Rmdir(w.ctx, who, ids.RootInode, "d")
		if _, err := b.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755); err != nil || removed != nil {
			t.Error(removed, err)
		}
	}
	a.unnaming.Store(&recreate)
	w.ok(unix.Rmdir(filepath.Join(a.dir, "d")))
	if _, err := b.Lookup(w.ctx, who, ids.RootInode, "d"); !errs.Has(err, errs.NotFound) {
		t.Errorf("after rmdir, a lookup gives %v", err)
	}
}
