package fusefs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func sameNode(node ids.Inode) ids.Inode { return node }

func (t *memTree) files() Files {
	return Files{Inode: sameNode, IsOpen: func(node ids.Inode) bool {
		t.mu.Lock()
		defer t.mu.Unlock()
		return slices.Contains(slices.Collect(maps.Values(t.handles)), node)
	}}
}

// replayRig is a mount with a watch on its root. Changes to its tree stand for those of another node.
type replayRig struct {
	*testing.T
	m       *Mount
	tree    *memTree
	dir     string
	inotify int
}

func newReplayRig(t *testing.T, script string) *replayRig {
	r := &replayRig{T: t, tree: newMemTree()}
	r.m, r.dir = up(t, r.tree, nil)
	r.sh(script)
	var err error
	r.inotify, err = unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	r.ok(err)
	t.Cleanup(func() { unix.Close(r.inotify) })
	_, err = unix.InotifyAddWatch(r.inotify, r.dir, unix.IN_CREATE|unix.IN_DELETE|unix.IN_MOVE|unix.IN_MODIFY|unix.IN_ATTRIB|unix.IN_CLOSE_WRITE)
	r.ok(err)
	return r
}

func (r *replayRig) ok(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *replayRig) sh(script string) {
	r.Helper()
	if out, err := exec.Command("sh", "-ec", "cd "+r.dir+"; "+script).CombinedOutput(); err != nil {
		r.Fatalf("%s: %v: %s", script, err, out)
	}
}

func (r *replayRig) node(name string) ids.Inode { return NodeOf(unix.AT_FDCWD, r.dir+"/"+name) }

func (r *replayRig) open(name string) (link string) {
	fd, err := unix.Open(r.dir+"/"+name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	r.ok(err)
	r.Cleanup(func() { unix.Close(fd) })
	return fmt.Sprint("/proc/self/fd/", fd)
}

func (r *replayRig) mount(source, name string) {
	r.ok(unix.Mount(source, r.dir+"/"+name, "", unix.MS_BIND, ""))
	fd, err := unix.Open(r.dir+"/"+name, unix.O_PATH|unix.O_CLOEXEC, 0)
	r.ok(err)
	r.Cleanup(func() {
		if err := unix.Unmount(fmt.Sprint("/proc/self/fd/", fd), unix.MNT_DETACH); err != nil {
			r.Errorf("the mount on %s is gone: %v", name, err)
		}
		unix.Close(fd)
	})
}

// move renames in the tree only, and returns the event.
func (r *replayRig) move(from, to string, node ids.Inode) Event {
	r.ok(r.tree.Rename(r.Context(), vfs.Request{}, ids.RootInode, from, ids.RootInode, to, 0))
	return Event{Event: change.Event{Kind: change.Move, Ino: node, Dir: ids.RootInode, Name: from, ToDir: ids.RootInode, ToName: to}, Target: ids.RootInode}
}

func inRoot(kind change.Kind, name string, node ids.Inode) Event {
	return Event{Event: change.Event{Kind: kind, Ino: node, Dir: ids.RootInode, Name: name}}
}

// raise returns what the watch reports.
func (r *replayRig) raise(e Event) string {
	r.Helper()
	r.ok(r.m.Replay(r.Context(), r.tree.files(), func(p *Replayer) error { return p.Raise(e) }))
	kinds := map[uint32]string{unix.IN_CREATE: "CREATE", unix.IN_DELETE: "DELETE", unix.IN_MOVED_FROM: "FROM", unix.IN_MOVED_TO: "TO",
		unix.IN_MODIFY: "MODIFY", unix.IN_ATTRIB: "ATTRIB", unix.IN_CLOSE_WRITE: "CLOSE"}
	var got []string
	b := make([]byte, 4096)
	n, _ := unix.Read(r.inotify, b)
	for b = b[:max(n, 0)]; len(b) > 0; {
		e := (*unix.InotifyEvent)(unsafe.Pointer(&b[0]))
		got = append(got, kinds[e.Mask&^unix.IN_ISDIR]+":"+unix.ByteSliceToString(b[unix.SizeofInotifyEvent:][:e.Len]))
		b = b[unix.SizeofInotifyEvent+e.Len:]
	}
	return strings.Join(got, " ")
}

func (r *replayRig) raises(e Event, want string) {
	r.Helper()
	if got := r.raise(e); got != want {
		r.Errorf("the watch reports %q, want %q", got, want)
	}
}

func TestReplayRenamesAnOpenFile(t *testing.T) {
	r := newReplayRig(t, "touch log")
	link := r.open("log")
	r.raises(r.move("log", "log.1", r.node("log")), "FROM:log TO:log.1")
	if path, err := os.Readlink(link); path != r.dir+"/log.1" {
		t.Errorf("the open file is %q, %v", path, err)
	}
}

func TestReplayKeepsMountsUnderOldNames(t *testing.T) {
	r := newReplayRig(t, "touch file; mkdir dir dir/m")
	file, gone := r.node("file"), inRoot(change.Remove, "dir", r.node("dir")) // as a comparison sees a move out of sight
	gone.IsDir = true
	r.mount("/etc/passwd", "file")
	r.mount(t.TempDir(), "dir/m")
	r.move("dir", "elsewhere", gone.Ino)
	r.raises(gone, "ATTRIB:dir")
	if got := r.raise(r.move("file", "new", file)); !strings.HasPrefix(got, "ATTRIB:file") {
		t.Errorf("the watch reports %q", got)
	}
}

func TestReplayClosesNoOtherFile(t *testing.T) {
	r := newReplayRig(t, "touch old a")
	r.open("a")
	r.raises(inRoot(change.Close, "a", r.node("old")), "ATTRIB:a")
	r.raises(inRoot(change.Close, "a", r.node("a")), "CLOSE:a")
}

// Looking a file up does not put it in use, whether or not the kernel can prune.
func TestReplayOfCachedFiles(t *testing.T) {
	r := newReplayRig(t, "for f in created linked moved other replaced; do mknod $f p; done; mkdir far; ln linked far/link")
	cacheNames := func(d time.Duration) { r.tree.mu.Lock(); r.tree.named = d; r.tree.mu.Unlock() }
	cacheNames(250 * time.Millisecond)
	r.raises(inRoot(change.Create, "created", r.node("created")), "CREATE:created")
	cacheNames(0)
	r.raises(inRoot(change.Close, "replaced", r.node("other")), "CLOSE:replaced")

	moved := r.move("moved", "arrived", r.node("moved"))
	r.node("arrived")
	r.raises(moved, "FROM:moved TO:arrived")

	removed := inRoot(change.Remove, "linked", r.node("linked"))
	removed.Linked = true
	r.ok(r.tree.Unlink(r.Context(), vfs.Request{}, ids.RootInode, "linked"))
	r.raises(removed, "DELETE:linked")
	r.sh("test -p created -a -p arrived -a -p replaced -a -p far/link")
}

func TestReplayKeepsTheNamesOfFilesInUse(t *testing.T) {
	r := newReplayRig(t, "for f in source target; do mknod $f p; done; touch open")
	link := r.open("open")
	r.mount("/etc/passwd", "target")
	elsewhere := t.TempDir() + "/file"
	r.ok(os.WriteFile(elsewhere, nil, 0o600))
	source := r.node("source")
	r.ok(unix.Mount(r.dir+"/source", elsewhere, "", unix.MS_BIND, ""))
	defer unix.Unmount(elsewhere, unix.MNT_DETACH)
	for _, name := range []string{"open", "source", "target"} {
		r.raises(inRoot(change.Create, name, source), "ATTRIB:"+name)
	}
	if path, err := os.Readlink(link); path != r.dir+"/open" {
		t.Errorf("the open file is %q, %v", path, err)
	}
}

func TestReplayLetsProgramsStart(t *testing.T) {
	r := newReplayRig(t, "echo '#!/bin/sh' > prog; chmod +x prog")
	r.open("prog")
	e := inRoot(change.Close, "prog", r.node("prog"))
	r.raises(e, "CLOSE:prog")
	ended := make(chan error, 1)
	go func() {
		out, err := exec.Command("sh", "-ec", "for i in $(seq 80); do "+r.dir+"/prog; done").CombinedOutput()
		if err != nil {
			err = fmt.Errorf("%w: %s", err, out)
		}
		ended <- err
	}()
	for len(ended) == 0 {
		r.raise(e)
	}
	r.ok(<-ended)
}

func TestReplayLeavesAnOpenDirectoryInPlace(t *testing.T) {
	r := newReplayRig(t, "mkdir d")
	node := r.node("d")
	cmd := exec.Command("sh", "-ec", "exec 3<"+r.dir+"/d; echo; for i in $(seq 30); do stat /proc/self/fd/3/../d >/dev/null; done")
	out, err := cmd.StdoutPipe()
	r.ok(err)
	r.ok(cmd.Start())
	_, err = out.Read(make([]byte, 1))
	r.ok(err)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	for len(ended) == 0 {
		r.raise(Event{Event: change.Event{Kind: change.Move, Ino: node, IsDir: true}, Watched: true})
	}
	r.ok(<-ended)
}

// A Tree that waits for a lease must not keep the inode locked, and its failure must not be taken for an answer.
func TestReplayWithASlowTree(t *testing.T) {
	r := newReplayRig(t, "touch f")
	r.open("f")
	node := r.node("f")
	hook := func(h func(context.Context, string, string, ids.Inode) error) {
		r.tree.mu.Lock()
		defer r.tree.mu.Unlock()
		r.tree.hook = h
	}
	defer hook(nil)
	calls := 0
	hook(func(ctx context.Context, op, _ string, ino ids.Inode) error {
		if op != "getattr" || ino != node {
			return nil
		}
		r.tree.mu.Lock()
		calls++
		locked := calls == 2 // the first is before the system call
		r.tree.mu.Unlock()
		if locked {
			<-ctx.Done()
			return errs.Timeout.Err()
		}
		return nil
	})
	r.raises(inRoot(change.Modify, "f", node), "MODIFY:f")
	hook(func(_ context.Context, op, _ string, ino ids.Inode) error {
		if op == "getattr" && ino == node {
			return errs.Timeout.Err()
		}
		return nil
	})
	if r.m.Replay(t.Context(), r.tree.files(), func(p *Replayer) error { return p.Raise(inRoot(change.Remove, "f", node)) }) == nil {
		t.Error("a removal counts as raised although the Tree has failed")
	}
}

// A thread of the killed server waits for the root's lock, which a program holds while it waits for the server.
func TestMountOutlivesAWaitForALock(t *testing.T) {
	for _, call := range []string{"replay", "visit"} {
		t.Run(call, func(t *testing.T) {
			t.Parallel()
			mountOutlivesAWaitForALock(t, call)
		})
	}
}

func mountOutlivesAWaitForALock(t *testing.T, call string) {
	cmd, m, ended, said := newSpeaking(t, "FUSEFS_TEST_GUARD=keep", "FUSEFS_TEST_LOCKED="+call)
	mkdir := exec.Command("mkdir", m.cfg.Dir+"/locked")
	if err := mkdir.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := said.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	wait(t, "end of the killed server", ended)
	k, err := Inherit(m.cfg.Dir, "us", slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil || !k.Inherited() {
		t.Fatalf("nothing to take over: %v", err)
	}
	tree := newMemTree()
	tree.handles[1] = ids.RootInode // the replay's
	ctx, stop := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- New(Config{Dir: m.cfg.Dir, Tree: tree, Guard: true, Keep: k}).Run(ctx) }()
	_ = mkdir.Wait() // it fails, unless the kernel lets a killed thread give up the lock
	err = exec.Command("mkdir", m.cfg.Dir+"/next").Run()
	stop()
	if err := errors.Join(err, <-ran); err != nil {
		t.Error(err)
	}
}

// callWhileLocked is the server of that test. It prints a line when it is ready, and another when its call waits.
func callWhileLocked(m *Mount, call string, locked <-chan struct{}) error {
	<-m.absence.done
	runtime.LockOSThread()
	awaitLock := func() {
		fmt.Println(m.minor)
		<-locked
		go func(task string) {
			for {
				stat, _ := os.ReadFile(task + "/stat")
				where, _ := os.ReadFile(task + "/wchan")
				if strings.Contains(string(stat), ") D ") && !strings.Contains(string(where), "request") {
					break
				}
			}
			fmt.Println()
		}(fmt.Sprint("/proc/self/task/", unix.Gettid()))
	}
	if call == "visit" {
		awaitLock()
		return m.Visit(ids.RootInode, "new")
	}
	return m.Replay(context.Background(), newMemTree().files(), func(r *Replayer) error {
		awaitLock()
		return unix.Mknodat(r.root, "new", unix.S_IFREG, 0)
	})
}
