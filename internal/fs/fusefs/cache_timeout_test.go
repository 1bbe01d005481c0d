package fusefs

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A promised name costs no request until the promise is over, or taken back. Who works below
// the name, or has mounted something there, keeps that.
func TestPromisedNames(t *testing.T) {
	tree := newMemTree()
	tree.valid, tree.named, tree.alone = time.Minute, time.Minute, clock.Now()
	m, dir := up(t, tree, nil)
	if !m.ExpiresNames() {
		t.Skip("this kernel cannot expire names")
	}
	for _, d := range []string{"a", "a/b", "a/b/mnt"} {
		if err := os.Mkdir(filepath.Join(dir, d), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	var asked atomic.Int32
	tree.mu.Lock()
	tree.hook = func(_ context.Context, op, _ string, _ ids.Inode) error {
		if op == "lookup" {
			asked.Add(1)
		}
		return nil
	}
	tree.mu.Unlock()
	stat := func(want int32, when string) {
		t.Helper()
		asked.Store(0)
		var st unix.Stat_t
		if err := unix.Stat(filepath.Join(dir, "a/b"), &st); err != nil {
			t.Errorf("%s: %v", when, err)
		}
		if n := asked.Load(); n != want {
			t.Errorf("%s: %d names were asked for, want %d", when, n, want)
		}
	}
	stat(0, "promised when the directories were made below each other")
	t.Chdir(filepath.Join(dir, "a/b"))
	if err := unix.Mount("/proc", filepath.Join(dir, "a/b/mnt"), "", unix.MS_BIND, ""); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Unmount(filepath.Join(dir, "a/b/mnt"), unix.MNT_DETACH) })
	if err := m.ExpireName(ids.RootInode, "a"); err != nil {
		t.Fatal(err)
	}
	stat(1, "expired")
	stat(0, "promised again")
	if wd, err := unix.Getwd(); err != nil || wd != filepath.Join(dir, "a/b") {
		t.Errorf("the working directory is %q, %v", wd, err)
	}
	if _, err := os.Stat(filepath.Join(dir, "a/b/mnt/self")); err != nil {
		t.Errorf("what was mounted there: %v", err)
	}
	if err := m.ExpireName(ids.RootInode, "no such name"); err != nil {
		t.Error(err)
	}
	m.withdrawNames(ids.RootInode, "other", "a") // as after a reply that took long
	for end := time.Now().Add(10 * time.Second); ; time.Sleep(time.Millisecond) {
		asked.Store(0)
		os.Stat(filepath.Join(dir, "a"))
		if asked.Load() > 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatal("a late promise is not taken back")
		}
	}
	t.Chdir("/")
}

// counting counts a tree's operations of one kind.
func counting(tree *memTree, kind string) *atomic.Int32 {
	var n atomic.Int32
	tree.mu.Lock()
	defer tree.mu.Unlock()
	tree.hook = func(_ context.Context, op, _ string, _ ids.Inode) error {
		if op == kind {
			n.Add(1)
		}
		return nil
	}
	return &n
}

// That there is no such name is promised too, if the kernel can be told when there is.
func TestPromisedAbsence(t *testing.T) {
	tree := newMemTree()
	tree.valid, tree.named, tree.alone = time.Minute, time.Minute, clock.Now()
	m, dir := up(t, tree, nil)
	wait(t, "trial", m.absence.done)
	if !m.ExpiresAbsences() {
		t.Skip("this kernel goes on believing it")
	}
	asked := counting(tree, "lookup")
	file := filepath.Join(dir, "none")
	for i, want := range []int32{1, 1, 2} {
		if _, err := os.Lstat(file); !os.IsNotExist(err) {
			t.Fatal(err)
		}
		if n := asked.Load(); n != want {
			t.Errorf("after %d looks %d were asked for, want %d", i+1, n, want)
		}
		if i == 1 {
			if err := m.ExpireName(ids.RootInode, "none"); err != nil {
				t.Fatal(err)
			}
		}
	}
	if err := os.WriteFile(file, []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Lstat(file); err != nil {
		t.Errorf("it was made: %v", err)
	}
}

// others has the tree hold files that another node has made.
func others(t *testing.T, tree *memTree, names ...string) {
	t.Helper()
	for _, name := range names {
		e, err := tree.Mknod(t.Context(), vfs.Request{}, ids.RootInode, name, unix.S_IFREG|0o644, 0)
		if err != nil {
			t.Fatal(err)
		}
		tree.Replied(vfs.OpOther, e.Attr.Ino)
		tree.Forget(e.Attr.Ino, 1)
	}
}

// With a listing come names and attributes.
func TestListingBringsNames(t *testing.T) {
	tree := newMemTree()
	tree.valid, tree.named, tree.alone = time.Minute, time.Minute, clock.Now()
	names := []string{"a", "b", "c"}
	others(t, tree, names...)
	_, dir := up(t, tree, nil)
	if es, err := os.ReadDir(dir); err != nil || len(es) != 3 {
		t.Errorf("%d entries, %v", len(es), err)
	}
	asked := counting(tree, "lookup")
	for _, name := range names {
		if st, err := os.Lstat(filepath.Join(dir, name)); err != nil || st.Mode() != 0o644 {
			t.Error(st, err)
		}
	}
	if n := asked.Load(); n != 0 {
		t.Errorf("%d names were asked for", n)
	}
}

// A directory that Warm lists needs no further question for what is in it.
func TestWarm(t *testing.T) {
	tree := newMemTree()
	tree.valid, tree.named, tree.alone = time.Minute, time.Minute, clock.Now()
	others(t, tree, "a", "b")
	m, dir := up(t, tree, nil)
	if err := m.Warm([]ids.Inode{ids.RootInode}, 2); err != nil {
		t.Fatal(err)
	}
	asked := counting(tree, "lookup")
	for _, name := range []string{"a", "b"} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err != nil {
			t.Error(err)
		}
	}
	if n := asked.Load(); n != 0 {
		t.Errorf("%d names were asked for", n)
	}
}
