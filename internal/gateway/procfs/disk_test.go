package procfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/posixtest"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/hostfs"
	"github.com/unum-os/unum/internal/fs/router"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// line is an endpoint to one other node, n1, without a network.
type line struct {
	handlers map[string]func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)
	peer     func(ids.Node, bool)
	down     atomic.Bool
}

func (l *line) Handle(method string, h func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)) {
	l.handlers[method] = h
}
func (l *line) Bulk(...string)                {}
func (*line) Keep(func() []ids.Node)          {}
func (l *line) OnPeer(f func(ids.Node, bool)) { l.peer = f }

func (l *line) Call(ctx context.Context, _ ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if l.down.Load() {
		return nil, errs.Unavailable.Err()
	}
	b, err := wire.Marshal(req)
	if err != nil {
		return nil, err
	}
	r, out, err := l.handlers[method](ctx, 2, b, data)
	if err != nil {
		return nil, err
	}
	return out, wire.Unmarshal(wire.MustMarshal(r), resp)
}

// disks mounts a tree in which n1 has this machine's disk, and returns where that is.
func disks(t *testing.T) (fs string, l *line, tree *hostfs.Tree) {
	t.Helper()
	l = &line{handlers: map[string]func(context.Context, ids.Node, []byte, []byte) (any, []byte, error){}}
	var grant hostfs.Access
	s, err := hostfs.NewServer(hostfs.ServerConfig{RPC: l, Root: "/", Access: func() hostfs.Access { return grant },
		Keep: func(g hostfs.Access) error { grant = g; return nil }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	cfg, _, below := computer()
	tree = hostfs.New(hostfs.Config{RPC: l, Down: func(n ids.Node) bool { return n != 1 }, First: router.Disks})
	cfg.Disks = tree
	return up(t, routed(cfg, below)) + "/@/nodes/n1/fs", l, tree
}

// Files of another node's disk do what files do.
func TestDiskPosix(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	fs, _, _ := disks(t)
	checks := maps.Clone(posixtest.All)
	for _, not := range []string{
		"FcntlFlockSetLk", "FcntlFlockLocksFile", // there are no locks
		"OpenSymlinkRace", // what is replaced twice while it is opened may be stale
	} {
		delete(checks, not)
	}
	for _, name := range slices.Sorted(maps.Keys(checks)) {
		t.Run(name, func(t *testing.T) { checks[name](t, fs+t.TempDir()) })
	}
}

// as runs a command as user 1234 of a group.
func as(gid uint32, name string, args ...string) (string, error) {
	cmd := exec.Command(name, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1234, Gid: gid}}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// dirOf returns the inode of a directory of n1's disk.
func dirOf(t *testing.T, tree *hostfs.Tree, path string) ids.Inode {
	t.Helper()
	at := router.Disks + 1
	for name := range strings.SplitSeq(strings.Trim(path, "/"), "/") {
		e, err := tree.Lookup(t.Context(), vfs.Request{}, at, name)
		if err != nil {
			t.Fatal(err)
		}
		at = e.Attr.Ino
	}
	return at
}

// Whose disk is seen by whom, and what is no part of it.
func TestDisk(t *testing.T) {
	fs, l, tree := disks(t)
	d := t.TempDir()
	for p := d; p != os.TempDir() && p != "/"; p = filepath.Dir(p) {
		if err := os.Chmod(p, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	write := func(name, data string, mode os.FileMode) {
		t.Helper()
		if err := os.WriteFile(fs+d+name, []byte(data), mode); err != nil {
			t.Fatal(err)
		}
	}
	write("/a", "one", 0o640)
	write("/b", "two", 0o644)
	if got, err := os.ReadFile(d + "/a"); err != nil || string(got) != "one" {
		t.Fatalf("%q, %v", got, err)
	}
	if err := os.WriteFile(d+"/a", []byte("three"), 0); err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile(fs + d + "/a"); err != nil || string(got) != "three" {
		t.Errorf("%q, %v", got, err)
	}

	// Root alone, then a group; there owners and modes decide.
	if out, err := as(77, "cat", fs+d+"/b"); err == nil || !strings.Contains(out, "Permission denied") {
		t.Errorf("without a grant: %s, %v", out, err)
	}
	if err := errors.Join(os.Chown(fs, -1, 77), os.Chmod(fs, 0o777)); err != nil {
		t.Fatal(err)
	}
	if fi, err := os.Stat(fs); err != nil || fi.Mode().Perm() != 0o755 || fi.Sys().(*syscall.Stat_t).Gid != 77 {
		t.Errorf("granted: %v, %v", fi, err)
	}
	if err := os.Chmod(fs, 0o750); err != nil {
		t.Fatal(err)
	}
	if out, err := as(77, "cat", fs+d+"/b"); err != nil || out != "two" {
		t.Errorf("the group: %s, %v", out, err)
	}
	if n, err := unix.Listxattr(fs+"/proc", nil); n != 0 || err != nil {
		t.Errorf("attributes of what is foreign: %d bytes, %v", n, err)
	}
	if out, err := as(77, "ls", fs+"/proc", fs+"/sys"); err != nil {
		t.Errorf("the group, where there are no access lists: %s, %v", out, err)
	}
	for _, v := range []struct {
		gid  uint32
		file string
	}{{77, "/a"}, {78, "/b"}} {
		if out, err := as(v.gid, "cat", fs+d+v.file); err == nil {
			t.Errorf("group %d reads %s: %s", v.gid, v.file, out)
		}
	}
	write("/his", "", 0o644)
	if err := errors.Join(os.Chmod(d, 0o777), os.Chown(d+"/his", 1234, 77)); err != nil {
		t.Fatal(err)
	}
	for _, change := range []string{"echo x >>his", "echo x >c", "mkdir c", "ln -s a c", "ln his c", "mkfifo c", "rm -f b", "mv b c", "chmod 600 his",
		"truncate -s 0 his", "touch -d @1 his"} {
		if out, err := as(77, "sh", "-c", "cd "+fs+d+" && "+change); err == nil || !strings.Contains(out, "Read-only file system") {
			t.Errorf("the group does %s: %s, %v", change, out, err)
		}
	}
	// What root makes is of his group at the time, unless the directory says otherwise.
	root := exec.Command("sh", "-c", "umask 027; cd "+fs+d+"; echo x >c; mkdir dir2; ln -s x link; chmod 2755 dir2; echo x >dir2/c; mkfifo dir2/p")
	root.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: 88}}
	if out, err := root.CombinedOutput(); err != nil {
		t.Errorf("%s, %v", out, err)
	}
	var st unix.Stat_t
	for name, mode := range map[string]uint32{"/c": unix.S_IFREG | 0o640, "/link": unix.S_IFLNK | 0o777, "/dir2": unix.S_IFDIR | 0o2755,
		"/dir2/c": unix.S_IFREG | 0o640, "/dir2/p": unix.S_IFIFO | 0o640} {
		if err := unix.Lstat(d+name, &st); err != nil || st.Uid != 0 || st.Gid != 88 || st.Mode != mode {
			t.Errorf("%s, made by root: %+v, %v", name, st, err)
		}
	}
	// What is there by now is not opened as if it was new.
	at := dirOf(t, tree, d)
	if _, _, err := tree.Create(t.Context(), vfs.Request{}, at, "a", 0o600, unix.O_RDWR); !errs.Has(err, errs.Stale) {
		t.Errorf("made by another meanwhile: %v", err)
	}
	he := vfs.Request{Uid: 1234, Gid: 77}
	for _, err := range []error{tree.SetXattr(t.Context(), he, at, "user.x", nil, 0), tree.RemoveXattr(t.Context(), he, at, "user.x")} {
		if !errors.Is(err, unix.EROFS) {
			t.Errorf("the group changes attributes: %v", err)
		}
	}
	if err := os.Chown(fs, 1234, -1); !errors.Is(err, unix.EPERM) {
		t.Errorf("another owner of the disk: %v", err)
	}

	// What is not kept there: the kernel's own, and this mount.
	for _, at := range []string{"/proc", "/sys", strings.TrimSuffix(fs, "/@/nodes/n1/fs")} {
		if got, err := os.ReadDir(fs + at); err != nil || len(got) != 0 {
			t.Errorf("%s has %v, %v", at, got, err)
		}
		if _, err := os.Stat(fs + at + "/@"); !errors.Is(err, unix.ENOENT) {
			t.Errorf("%s: %v", at, err)
		}
		if err := os.Mkdir(fs+at+"/d", 0o755); !errors.Is(err, unix.EPERM) {
			t.Errorf("%s: %v", at, err)
		}
	}
	if err := unix.Stat(fs+"/dev/null", &st); err == nil && st.Rdev != 0 {
		t.Errorf("/dev/null is device %x", st.Rdev)
	}
	if err := unix.Mknod(fs+d+"/null", unix.S_IFCHR|0o666, int(unix.Mkdev(1, 3))); !errors.Is(err, unix.EPERM) {
		t.Errorf("mknod: %v", err)
	}

	// A file lives on without its name, what takes its place is another, and a directory
	// may be moved under who is in it.
	f, err := os.OpenFile(fs+d+"/a", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_APPEND); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(d+"/a", []byte("three and"), 0); err != nil { // this kernel has another end in mind
		t.Error(err)
	}
	if err := os.Remove(fs + d + "/a"); err != nil {
		t.Fatal(err)
	}
	write("/a", "another", 0o600)
	if _, err := f.WriteString(" four"); err != nil {
		t.Error(err)
	}
	buf := make([]byte, 20)
	if n, _ := f.ReadAt(buf, 0); string(buf[:n]) != "three and four" {
		t.Errorf("the removed file has %q", buf[:n])
	}
	if fi, err := f.Stat(); err != nil || fi.Size() != 14 || fi.Sys().(*syscall.Stat_t).Nlink != 0 {
		t.Errorf("the removed file: %v, %v", fi, err)
	}
	if err := os.Mkdir(fs+d+"/dir", 0o755); err != nil {
		t.Fatal(err)
	}
	in, err := unix.Open(fs+d+"/dir", unix.O_PATH, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(in)
	if err := os.Rename(fs+d+"/dir", fs+d+"/moved"); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(unix.Fstat(in, &st), unix.Mkdirat(in, "below", 0o755)); err != nil {
		t.Errorf("in what was moved: %v", err)
	}
	if _, err := os.Stat(d + "/moved/below"); err != nil {
		t.Error(err)
	}

	// The connection breaks: what was open is stale, the names are there.
	l.peer(2, false)
	if _, err := f.ReadAt(buf, 0); !errors.Is(err, unix.ESTALE) {
		t.Errorf("open when the connection broke: %v", err)
	}
	if got, err := os.ReadFile(fs + d + "/a"); err != nil || string(got) != "another" {
		t.Errorf("%q, %v", got, err)
	}
	l.down.Store(true)
	for _, name := range []string{fs, fs + d + "/a"} {
		if _, err := os.Stat(name); !errors.Is(err, unix.EHOSTDOWN) {
			t.Errorf("of a dead node: %v", err)
		}
	}
	l.down.Store(false)

	// The next process knows the disks and nothing that was on them.
	next := hostfs.New(hostfs.Config{RPC: l, Down: func(ids.Node) bool { return false }, First: router.Disks})
	e, err := tree.Lookup(t.Context(), vfs.Request{}, router.Disks+1, "etc")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := next.GetAttr(t.Context(), vfs.Request{}, router.Disks+1); err != nil {
		t.Error(err)
	}
	if _, err := next.GetAttr(t.Context(), vfs.Request{}, e.Attr.Ino); !errs.Has(err, errs.Stale) {
		t.Errorf("an inode of before: %v", err)
	}
	next.Forget(e.Attr.Ino, 1)
	if e2, err := next.Lookup(t.Context(), vfs.Request{}, router.Disks+1, "etc"); err != nil || e2.Attr.Ino == e.Attr.Ino {
		t.Errorf("the same number again: %v, %v", e2, err)
	}
}

// A program gives rights to who runs it only if it does so on its own node.
func TestDiskPrograms(t *testing.T) {
	fs, _, _ := disks(t)
	for _, nosuid := range []uintptr{0, unix.MS_NOSUID} {
		d := t.TempDir()
		if err := unix.Mount("tmpfs", d, "tmpfs", nosuid, ""); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { unix.Unmount(d, unix.MNT_DETACH) })
		rights := make([]byte, 20)
		rights[3], rights[4] = 2, 1 // revision 2, chown
		if err := errors.Join(os.WriteFile(d+"/su", nil, 0o755), unix.Setxattr(d+"/su", "security.capability", rights, 0),
			os.Chmod(d+"/su", 0o755|os.ModeSetuid|os.ModeSetgid)); err != nil {
			t.Fatal(err)
		}
		fi, err := os.Stat(fs + d + "/su")
		if err != nil {
			t.Fatal(err)
		}
		_, err = unix.Getxattr(fs+d+"/su", "security.capability", rights)
		gives := nosuid == 0
		if got := fi.Mode()&(os.ModeSetuid|os.ModeSetgid) != 0; got != gives || (err == nil) != gives {
			t.Errorf("mounted with %d: %v, %v", nosuid, fi, err)
		}
	}
}

// A directory of more names than go into one answer is read to its end, and again, and
// removed while it is read.
func TestDiskManyNames(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	fs, _, _ := disks(t)
	d := t.TempDir()
	const many = 5000
	for i := range many {
		if err := os.WriteFile(fmt.Sprint(d, "/", i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.Open(fs + d)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for _, first := range []int{4500, many} { // then from the beginning
		seen := map[string]bool{}
		names, err := f.Readdirnames(first)
		for _, name := range names {
			seen[name] = true
		}
		if err != nil || len(seen) != first {
			t.Errorf("%d names, want %d: %v", len(seen), first, err)
		}
		if _, err := f.Seek(0, io.SeekStart); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.RemoveAll(fs + d); err != nil {
		t.Error(err)
	}
}
