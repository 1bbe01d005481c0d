package fusefs

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// mappedFile is a mounted file that another process has mapped. Its tree blocks the given operations.
type mappedFile struct {
	*mapping
	m        *Mount
	tree     *memTree
	path     string
	node     ids.Inode
	blockers map[string]*blocker
}

func newMappedFile(t *testing.T, blocked ...string) *mappedFile {
	f := &mappedFile{tree: newMemTree(), blockers: map[string]*blocker{}}
	f.tree.valid = time.Minute
	var dir string
	f.m, dir = up(t, f.tree, nil)
	if features := f.m.features(); !features.CopiesPages { // so that the wait runs on every kernel
		features.CopiesPages = true
		f.m.offered.Store(&features)
	}
	f.path = filepath.Join(dir, "f")
	must(t, os.WriteFile(f.path, make([]byte, 8192), 0o644))
	f.node = NodeOf(unix.AT_FDCWD, f.path)
	f.mapping = newMapping(t, f.path)
	f.do("store stored")
	for _, op := range blocked {
		f.blockers[op] = newBlocker(op)
	}
	f.tree.mu.Lock()
	defer f.tree.mu.Unlock()
	f.tree.hook = func(ctx context.Context, op, name string, ino ids.Inode) error {
		if b := f.blockers[op]; b != nil {
			return b.hook(ctx, op, name, ino)
		}
		return nil
	}
	return f
}

// background runs a program, and returns a channel that is closed when the program has ended.
func background(t *testing.T, name string, args ...string) <-chan struct{} {
	cmd := exec.Command(name, args...)
	must(t, cmd.Start())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if err := cmd.Wait(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}()
	return ended
}

func (f *mappedFile) content() string {
	f.tree.mu.Lock()
	defer f.tree.mu.Unlock()
	data := f.tree.nodes[f.node].data
	return string(data[min(4096, len(data)):min(4102, len(data))])
}

// collect invalidates the file and waits for its pages, as before a lease is released. The channel is closed afterwards.
func (f *mappedFile) collect(t *testing.T) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if _, err := f.m.InvalidateInode(f.node, 0, 0); err != nil {
			t.Error(err)
		}
		if err := f.m.AwaitWriteBacks(t.Context(), f.node); err != nil {
			t.Error(err)
		}
		if got := f.content(); got != "stored" {
			t.Errorf("the wait has ended, but the tree has %q", got)
		}
	}()
	return done
}

// allowToEnd gives work that must not end yet the time to do so.
func allowToEnd(done <-chan struct{}) {
	select {
	case <-done:
	case <-time.After(200 * time.Millisecond):
	}
}

func TestWaitCoversAPageOnItsWay(t *testing.T) {
	f := newMappedFile(t, "write")
	f.do("start")
	wait(t, "write-back", f.blockers["write"].entered)
	done := f.collect(t)
	allowToEnd(done)
	close(f.blockers["write"].release)
	wait(t, "end of the wait", done)
}

func TestWaitCoversAPageBehindATruncation(t *testing.T) {
	f := newMappedFile(t, "setattr")
	truncated := background(t, "truncate", "-s", "9000", f.path)
	wait(t, "truncation", f.blockers["setattr"].entered)
	f.do("start")
	done := f.collect(t)
	allowToEnd(done)
	close(f.blockers["setattr"].release)
	wait(t, "end of the wait", done)
	wait(t, "end of the truncation", truncated)
}

// The holder of the inode's lock may be waiting for the node that waits for the pages.
func TestWaitNeedsNeitherTheInodeLockNorTheTree(t *testing.T) {
	f := newMappedFile(t, "write", "unlink")
	name := filepath.Join(filepath.Dir(f.path), "blocked")
	must(t, os.Link(f.path, name))
	changed := background(t, "rm", name)
	wait(t, "removal", f.blockers["unlink"].entered)
	f.do("start")
	wait(t, "write-back", f.blockers["write"].entered)
	f.tree.mu.Lock()
	blocking := f.tree.hook
	f.tree.hook = func(ctx context.Context, op, name string, ino ids.Inode) error {
		t.Errorf("the wait has caused the call %s", op)
		return blocking(ctx, op, name, ino)
	}
	f.tree.mu.Unlock()
	done := f.collect(t)
	allowToEnd(done)
	close(f.blockers["write"].release)
	wait(t, "end of the wait", done)
	f.tree.mu.Lock()
	f.tree.hook = nil
	f.tree.mu.Unlock()
	close(f.blockers["unlink"].release)
	wait(t, "end of the change", changed)
}

func TestPageOnItsWayDoesNotUndoATruncatingOpen(t *testing.T) {
	f := newMappedFile(t, "write")
	f.do("start")
	wait(t, "write-back", f.blockers["write"].entered)
	emptied := background(t, "sh", "-c", `: > "$0"`, f.path)
	allowToEnd(emptied)
	close(f.blockers["write"].release)
	wait(t, "end of the truncation", emptied)
	must(t, f.m.AwaitWriteBacks(t.Context(), f.node))
	if got := f.content(); got != "" {
		t.Errorf("the emptied file has %q", got)
	}
}

// Kernels without FOPEN_NOFLUSH would make the daemon's close wait for the request, and a killed daemon could not end.
func TestWaitOpensNoFileThatARequestHasLocked(t *testing.T) {
	f := newMappedFile(t, "setattr")
	changed := background(t, "chmod", "600", f.path)
	wait(t, "change of mode", f.blockers["setattr"].entered)
	opens, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	must(t, err)
	defer unix.Close(opens)
	_, err = unix.InotifyAddWatch(opens, f.path, unix.IN_OPEN)
	must(t, err)
	wait(t, "end of the wait", f.collect(t))
	if _, err := unix.Read(opens, make([]byte, 256)); err != unix.EAGAIN {
		t.Errorf("the file was opened: %v", err)
	}
	close(f.blockers["setattr"].release)
	wait(t, "end of the change", changed)
}

// A program's F_SETLEASE keeps the daemon from opening the file, and so from finding pages that the kernel holds back.
func TestReaderOfAllPagesWaitsForAProgramsLease(t *testing.T) {
	f := newMappedFile(t)
	if got := f.do("lease"); got != "done" {
		t.Fatal(got)
	}
	must(t, f.m.AwaitWriteBacks(t.Context(), f.node))
	if err := f.m.AwaitWriteBacks(vfs.WithAllPages(t.Context()), f.node); !errs.Has(err, errs.Timeout) {
		t.Errorf("under the lease: %v", err)
	}
	f.do("unlease")
	must(t, f.m.AwaitWriteBacks(vfs.WithAllPages(t.Context()), f.node))
}

// For most callers, AwaitWriteBacks only logs a failure of this step.
func TestKernelConfirmsWriteBacks(t *testing.T) {
	f := newMappedFile(t)
	for _, node := range []ids.Inode{f.node, ids.RootInode, 999} {
		result := make(chan error, 1)
		f.m.confirmWrittenBack(node, result)
		if err := <-result; err != nil {
			t.Errorf("inode %d: %v", node, err)
		}
	}
	if f.do("sync"); f.content() != "stored" { // newer kernels write the page back in the name of the confirming thread
		t.Errorf("the tree has %q", f.content())
	}
	s, end := f.m.withoutTree()
	defer end()
	fd, _, err := f.m.openScripted(s, f.node)
	must(t, err)
	defer unix.Close(fd)
	must(t, awaitCopies(fd, confirmByReadBelow))
}

func TestSyncWaitsForPages(t *testing.T) {
	f := newMappedFile(t, "write")
	done := make(chan struct{})
	go func() {
		defer close(done)
		if f.m.Sync(); f.content() != "stored" {
			t.Errorf("Sync has returned, but the tree has %q", f.content())
		}
	}()
	wait(t, "write-back", f.blockers["write"].entered)
	allowToEnd(done)
	close(f.blockers["write"].release)
	wait(t, "end of Sync", done)
}
