package inproc_test

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/gateway/sharefs/sharefstest"
)

var errOtherVolume = errors.New("another volume")

// newTree returns a tree with the directories a/b/c and kept/x, a link a/link to kept, and a volume with a directory x.
func newTree(t *testing.T) (files *inproc.Tree, resolve func(path string, otherVolume error) (meta.Attr, error)) {
	c := sharefstest.NewCluster(t, 1)
	c.AddVolume(sharefstest.Root, "volume")
	files = c.Nodes[0].Files
	resolve = func(path string, otherVolume error) (meta.Attr, error) {
		return files.Resolve(t.Context(), meta.Attr{Ino: ids.RootInode}, strings.Split(path, "/"), otherVolume)
	}
	for _, path := range []string{"a/b/c", "kept/x", "volume/x"} {
		var levels []inproc.Level
		for name := range strings.SplitSeq(path, "/") {
			levels = append(levels, inproc.Level{Name: name, Mode: 0o755})
		}
		if _, _, err := files.OwnedDir(t.Context(), "/unum", true, levels...); err != nil {
			t.Fatal(err)
		}
	}
	a, err := resolve("a", nil)
	if err == nil {
		_, err = files.Add(t.Context(), a.Ino, "link", syscall.S_IFLNK|0o777, "../kept")
	}
	if err != nil {
		t.Fatal(err)
	}
	return files, resolve
}

func TestResolve(t *testing.T) {
	_, resolve := newTree(t)
	for path, found := range map[string]bool{"a/b/c": true, "a/link": true, "volume/x": true, "a/link/x": false, "a/../kept": false, "a/none": false} {
		if _, err := resolve(path, nil); (err == nil) != found {
			t.Errorf("%s: %v", path, err)
		}
	}
	if _, err := resolve("volume/x", errOtherVolume); err != errOtherVolume {
		t.Errorf("into another volume: %v", err)
	}
}

func TestOwnedDir(t *testing.T) {
	files, resolve := newTree(t)
	top, user := inproc.Level{Name: "a"}, inproc.Level{Name: "7", Mode: 0o700, UID: 7, GID: 8}
	if _, _, err := files.OwnedDir(t.Context(), "/unum", false, top, user); !errs.Has(err, errs.NotFound) {
		t.Errorf("without create: %v", err)
	}
	parent, dir, err := files.OwnedDir(t.Context(), "/unum", true, top, user)
	above, _ := resolve("a", nil)
	if a, _ := resolve("a/7", nil); err != nil || parent != above.Ino || a.Ino != dir || a.Mode != syscall.S_IFDIR|0o700 || a.Uid != 7 || a.Gid != 8 {
		t.Errorf("created %+v: %v", a, err)
	}
	for _, name := range []string{"7", "link"} {
		_, _, err := files.OwnedDir(t.Context(), "/unum", true, top, inproc.Level{Name: name})
		if !errs.Has(err, errs.Permission) || !strings.HasPrefix(err.Error(), "/unum/a/"+name+":") {
			t.Errorf("%s as root's directory: %v", name, err)
		}
	}
}

func TestRemoveAll(t *testing.T) {
	files, resolve := newTree(t)
	upTo := func(limit int) inproc.Removal {
		return inproc.Removal{OtherVolume: errOtherVolume, NameInErrors: true, Enter: func(_ meta.Attr, depth int) (bool, error) { return depth < limit, nil }}
	}
	if err := files.RemoveAll(t.Context(), ids.RootInode, "a", upTo(1)); !errs.Has(err, errs.NotEmpty) || !strings.HasPrefix(err.Error(), "b:") {
		t.Errorf("with a directory that is not entered: %v", err)
	}
	for range 2 { // the second call finds nothing
		if err := files.RemoveAll(t.Context(), ids.RootInode, "a", upTo(2)); err != nil {
			t.Error(err)
		}
	}
	if _, err := resolve("kept/x", nil); err != nil {
		t.Errorf("the target of a link: %v", err)
	}
	if err := files.Empty(t.Context(), ids.RootInode, upTo(9)); err != errOtherVolume {
		t.Errorf("with another volume: %v", err)
	}
	names, _ := files.List(t.Context(), ids.RootInode)
	if _, err := resolve("volume/x", nil); err != nil || fmt.Sprint(names) != "[volume]" {
		t.Errorf("%q is left; the other volume's content: %v", names, err)
	}
}
