package client

import (
	"context"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// all has many operations done, as many in a record as it takes.
func (w *world) all(c *Client, ops []meta.Op) {
	w.t.Helper()
	for len(ops) > 0 {
		n := min(len(ops), meta.MaxOps)
		s, err := c.sess.Await(w.ctx)
		w.ok(err)
		r, _, _, err := c.sess.Apply(w.ctx, who, s, ops[:n], session.Options{})
		w.ok(err)
		for i := range r.Results {
			w.ok(result(ops[i].Kind, &r.Results[i]))
		}
		ops = ops[n:]
	}
}

// many is how much of something there is in the tests below: some, or lots in the
// long run.
func many(some, lots int) int {
	if testenv.Runs(testenv.Torture) {
		return lots
	}
	return some
}

// TestLargeDirectory: many names in one directory, of few files; in the long run
// one of them has as many as a file can have.
func TestLargeDirectory(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	many := many(5_000, 100_000)
	var inos []ids.Inode
	for _, n := range []string{"x", "y"} {
		e, err := a.Mknod(w.ctx, who, ids.RootInode, n, syscall.S_IFREG|0o644, 0)
		w.ok(err)
		inos = append(inos, e.Attr.Ino)
	}
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	name := func(i int) string { return fmt.Sprintf("%06d", i) }
	var ops, gone []meta.Op
	for i := range many {
		ino := inos[0]
		if i >= meta.MaxLink-1 {
			ino = inos[1]
		}
		ops = append(ops, meta.Op{Kind: meta.OpLink, Ino: ino, Parent: d.Attr.Ino, Name: name(i)})
		gone = append(gone, meta.Op{Kind: meta.OpUnlink, Parent: d.Attr.Ino, Name: name(i)})
	}
	w.ok(a.flusher.settle(w.ctx, who))
	w.all(a, ops)
	if many > meta.MaxLink {
		if _, err := a.Link(w.ctx, who, inos[0], ids.RootInode, "z"); errs.Errno(err) != syscall.EMLINK {
			t.Errorf("one name too many: %v", err)
		}
	}
	list := func() (n int) {
		t.Helper()
		start := time.Now()
		o, err := b.OpenDir(w.ctx, who, d.Attr.Ino, 0)
		w.ok(err)
		defer b.ReleaseDir(d.Attr.Ino, o.Handle)
		for cookie, end := uint64(0), false; !end; { // in pieces, as the kernel asks
			end = true
			w.ok(b.ReadDir(w.ctx, who, d.Attr.Ino, o.Handle, cookie, false, func(e meta.Dirent, next uint64, _ *vfs.Entry) bool {
				if cookie = next; e.Name != name(n) {
					t.Fatalf("entry %d is %q", n, e.Name)
				}
				n++
				end = false
				return n%500 != 0
			}))
		}
		t.Logf("%d entries listed in %v", n, time.Since(start))
		return n
	}
	if n := list(); n != many {
		t.Errorf("%d entries are listed", n)
	}
	for i := 0; i < many; i += 999 {
		e, err := b.Lookup(w.ctx, who, d.Attr.Ino, name(i))
		w.ok(err)
		b.Forget(e.Attr.Ino, 1)
	}
	if err := a.Rmdir(w.ctx, who, ids.RootInode, "d"); !errs.Has(err, errs.NotEmpty) {
		t.Errorf("removal of a full directory: %v", err)
	}
	w.all(a, gone)
	if n := list(); n != 0 {
		t.Errorf("%d entries are left", n)
	}
	w.ok(a.Rmdir(w.ctx, who, ids.RootInode, "d"))
}

// TestRenameChurn: a file goes up and down a deep tree, many times, and a directory
// with it, by another node.
func TestRenameChurn(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	const depth = 100
	dirs := []ids.Inode{ids.RootInode}
	for range depth {
		d, err := a.Mkdir(w.ctx, who, dirs[len(dirs)-1], "d", 0o755)
		w.ok(err)
		dirs = append(dirs, d.Attr.Ino)
	}
	e, err := a.Mknod(w.ctx, who, ids.RootInode, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	moved, err := a.Mkdir(w.ctx, who, ids.RootInode, "m", 0o755)
	w.ok(err)
	at := 0
	for range many(250, 50_000) { // two renames each
		to := (at + 37) % len(dirs)
		w.ok(a.Rename(w.ctx, who, dirs[at], "f", dirs[to], "f", 0))
		w.ok(b.Rename(w.ctx, who, dirs[at], "m", dirs[to], "m", 0))
		at = to
	}
	for _, c := range []*Client{a, b} {
		f, err := c.Lookup(w.ctx, who, dirs[at], "f")
		w.ok(err)
		m, err := c.Lookup(w.ctx, who, dirs[at], "m")
		w.ok(err)
		if f.Attr.Ino != e.Attr.Ino || f.Attr.Nlink != 1 || m.Attr.Parent != dirs[at] || m.Attr.Ino != moved.Attr.Ino {
			t.Errorf("%+v, %+v are at %d", f.Attr, m.Attr, at)
		}
		for i, d := range dirs {
			if _, err := c.Lookup(w.ctx, who, d, "f"); i != at && !errs.Has(err, errs.NotFound) {
				t.Errorf("it is left at depth %d: %v", i, err)
			}
		}
	}
	// Below itself, at once and by another node's doing.
	if err := b.Rename(w.ctx, who, ids.RootInode, "d", dirs[depth], "x", 0); errs.Errno(err) != syscall.EINVAL {
		t.Errorf("a directory into itself: %v", err)
	}
	if _, err := a.Lookup(w.ctx, who, ids.RootInode, strings.Repeat("n", 256)); errs.Errno(err) != syscall.ENAMETOOLONG {
		t.Errorf("a name of 256 bytes: %v", err)
	}
}

// TestClassesOfNames: what the state machine answers, as programs see it.
func TestClassesOfNames(t *testing.T) {
	for _, c := range []struct {
		kind  meta.OpKind
		class errs.Class
		want  syscall.Errno
	}{
		{meta.OpLink, errs.TooLarge, syscall.EMLINK}, {meta.OpCreate, errs.TooLarge, syscall.EMLINK}, {meta.OpRename, errs.Loop, syscall.EINVAL},
		{meta.OpWrite, errs.TooLarge, syscall.EFBIG}, {meta.OpLink, errs.Exists, syscall.EEXIST}, {meta.OpLink, 0, 0},
	} {
		if got := errs.Errno(result(c.kind, &meta.Result{Err: uint8(c.class)})); got != c.want {
			t.Errorf("operation %d, %v: %v, want %v", c.kind, c.class, got, c.want)
		}
	}
}

// TestAttributesAreOneAnswer: what an inode has of extended attributes fits a message.
func TestAttributesAreOneAnswer(t *testing.T) {
	w := newWorld(t)
	a := w.client(1)
	ino, fh := w.file(a, "f")
	for i := 0; ; i++ {
		w.write(a, ino, fh, 0, []byte(fmt.Sprintf("%02d", i))) // goes along, and is not refused with it
		err := a.SetXattr(w.ctx, who, ino, fmt.Sprint("user.", i), make([]byte, meta.MaxXattr), 0)
		if errs.Has(err, errs.NoSpace) {
			w.ok(a.Fsync(w.ctx, who, ino, fh, false))
			got := make([]byte, 2)
			if _, err := a.Read(w.ctx, who, ino, fh, 0, got); err != nil || string(got) != fmt.Sprintf("%02d", i) {
				t.Errorf("what was pending is %q: %v", got, err)
			}
			a.Replied(vfs.OpRead, ino)
			break
		}
		w.ok(err)
		if i == 80 {
			t.Fatal("none is refused")
		}
	}
	w.ok(a.SetXattr(w.ctx, who, ino, "user.0", make([]byte, meta.MaxXattr), 0)) // instead of the one there
}

// TestNoQuestionForNoAttributes: the kernel asks for access lists on every path; where
// there are none, the lease has said so.
func TestNoQuestionForNoAttributes(t *testing.T) {
	w := newWorld(t)
	a, b := w.client(1), w.client(2)
	var asked atomic.Int32
	w.hub.mu.Lock()
	leader := w.hub.h[1][server.MethodXattrs]
	w.hub.h[1][server.MethodXattrs] = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		asked.Add(1)
		return leader(ctx, from, req, data)
	}
	w.hub.mu.Unlock()
	d, err := a.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	f, err := a.Mknod(w.ctx, who, d.Attr.Ino, "f", syscall.S_IFREG|0o644, 0)
	w.ok(err)
	list := func() { // two directories that another has just changed, without a lease, and a file with one
		t.Helper()
		for _, ino := range []ids.Inode{ids.RootInode, d.Attr.Ino, f.Attr.Ino} {
			_, err := b.Lookup(w.ctx, who, d.Attr.Ino, "f")
			w.ok(err)
			if _, err := b.GetXattr(w.ctx, who, ino, meta.AccessList); !errs.Has(err, errs.NoData) {
				t.Errorf("inode %d: %v", ino, err)
			}
		}
	}
	_, err = b.Lookup(w.ctx, who, ids.RootInode, "d")
	w.ok(err)
	list()
	if n := asked.Load(); n != 0 {
		t.Errorf("%d questions for what is not there", n)
	}
	w.ok(a.SetXattr(w.ctx, who, f.Attr.Ino, "user.x", []byte("x"), 0))
	list()
	list()
	if n := asked.Load(); n != 1 {
		t.Errorf("%d questions for one file's attributes", n)
	}
}

// answered reports whether the leader may forget all answers.
func (c *Client) answered() bool {
	return c.sess.InFlight() == 0
}

// The answer to a change of names is forgotten, also if no program on the mount had asked
// for it: a leader takes no more changes from who keeps it remembering.
func TestAnswersAreForgotten(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	_, err := c.Mkdir(w.ctx, who, ids.RootInode, "d", 0o755)
	w.ok(err)
	w.until(c.answered)
}

// Programs may ask for any number of names that are not there, and use any number that
// are soon gone: what is cached of a directory does not grow with them.
func TestMissingNamesAreFew(t *testing.T) {
	w := newWorld(t)
	c := w.client(1)
	d := c.inodes.get(ids.RootInode)
	known := func() int {
		d.mu.Lock()
		defer d.mu.Unlock()
		return len(d.names.entries)
	}
	w.file(c, "f")
	most := 0
	for i := range maxMissing + 10 {
		if _, err := c.Lookup(w.ctx, who, ids.RootInode, fmt.Sprint(i)); !errs.Has(err, errs.NotFound) {
			t.Fatal(err)
		}
		most = max(most, known())
	}
	if most > maxMissing+1 {
		t.Errorf("%d names were known", most)
	}
	if _, err := c.Lookup(w.ctx, who, ids.RootInode, "f"); err != nil {
		t.Error(err)
	}
	w.names(c, ids.RootInode)
	for i := range 3 {
		name := fmt.Sprint(i)
		_, err := c.Mknod(w.ctx, who, ids.RootInode, name, syscall.S_IFREG|0o644, 0)
		w.ok(err)
		w.ok(c.Unlink(w.ctx, who, ids.RootInode, name))
	}
	if n := known(); n != 1 {
		t.Errorf("%d names are known of a directory with one", n)
	}
}

// TestStickyGoesByWhatIsThere: in a directory with the sticky bit each removes and renames only
// what is his own, also if another node has put another's file there when the kernel has just
// judged.
func TestStickyGoesByWhatIsThere(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	w := newWorld(t)
	a, b := w.mount(w.client(1)), w.client(2)
	dir, err := b.Mkdir(w.ctx, who, ids.RootInode, "d", 0o1777)
	w.ok(err)
	user := vfs.Request{Uid: 1000, Gid: 1000}
	put := func(by vfs.Request, name string) {
		_, err := b.Mknod(w.ctx, by, dir.Attr.Ino, name, syscall.S_IFREG|0o600, 0)
		w.ok(err)
	}
	fd, err := unix.Open(filepath.Join(a.dir, "d"), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	w.ok(err)
	defer unix.Close(fd)
	as := func(uid int, do func() error) error {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer unix.SetfsuidRetUid(0)
		if _, err := unix.SetfsuidRetUid(uid); err != nil {
			return err
		}
		return do()
	}
	for name, do := range map[string]func() error{
		"removed":  func() error { return unix.Unlinkat(fd, "removed", 0) },
		"moved":    func() error { return unix.Renameat(fd, "moved", fd, "moved2") },
		"replaced": func() error { return unix.Renameat(fd, "own", fd, "replaced") },
	} {
		put(user, name)
		if name == "replaced" {
			put(user, "own")
		}
		var once sync.Once
		swap := func(looked string) {
			if looked == name {
				once.Do(func() {
					w.ok(b.Unlink(w.ctx, who, dir.Attr.Ino, name))
					put(who, name)
				})
			}
		}
		a.found.Store(&swap)
		if err := as(1000, do); err != unix.EPERM {
			t.Errorf("another's file is %s: %v", name, err)
		}
		a.found.Store(nil)
		if e, err := b.Lookup(w.ctx, who, dir.Attr.Ino, name); err != nil || e.Attr.Uid != 0 {
			t.Errorf("%s: %+v, %v", name, e.Attr, err)
		}
	}
}
