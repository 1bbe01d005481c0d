package fusefs

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/daemon"
)

// stuckServer serves dir and, in the same process, makes a call on it that is
// never answered. It prints the connection's number when the call is under way, and
// once more when another process has asked for "wanted", which is not answered either.
func stuckServer(dir string) error {
	tree := newMemTree()
	ignoreResend = os.Getenv("FUSEFS_TEST_INBOX") != ""
	cfg := Config{Dir: dir, Tree: tree, Guard: os.Getenv("FUSEFS_TEST_GUARD") != "", SignalDelay: time.Hour}
	leaves := os.Getenv("FUSEFS_TEST_GUARD") == "leave"
	if leaves {
		keepFor = time.Second
	}
	if leaves || os.Getenv("FUSEFS_TEST_GUARD") == "keep" {
		var err error
		if cfg.Keep, err = Inherit(dir, "us", slog.Default()); err != nil {
			return err
		}
	}
	m := New(cfg)
	m.opts.MaxBackground, m.opts.CongestionThreshold = 64, 0 // as earlier versions
	locked := make(chan struct{})
	tree.hook = func(_ context.Context, op, name string, _ ids.Inode) error {
		if op == "mkdir" && name == "locked" {
			close(locked)
			select {}
		}
		if op == "lookup" && (name == "blocked" || name == "wanted") {
			fmt.Println(m.minor)
			if name == "wanted" && os.Getenv("FUSEFS_TEST_EXEC") != "" {
				return daemon.Exec("/proc/self/exe", nil, append(os.Environ(), "FUSEFS_TEST_SUCCESSOR=1"))
			}
			select {} // as a tree that waits for another machine
		}
		return nil
	}
	ran := make(chan error, 1)
	go func() { ran <- m.Run(context.Background()) }()
	select {
	case <-m.Ready():
	case err := <-ran:
		return err
	}
	if leaves {
		fmt.Println(m.minor)
		return m.Leave()
	}
	if call := os.Getenv("FUSEFS_TEST_LOCKED"); call != "" {
		return callWhileLocked(m, call, locked)
	}
	if other := os.Getenv("FUSEFS_TEST_OTHER"); other != "" {
		<-m.absence.done
		fmt.Println(m.minor)
		return os.Mkdir(other, 0o755)
	}
	_, err := unix.Open(filepath.Join(dir, "blocked"), unix.O_RDONLY, 0)
	return err
}

// A mount that was left in good order, and that nobody takes over, is gone.
func TestLeftMountGoes(t *testing.T) {
	_, m, ended := newStuck(t, "FUSEFS_TEST_GUARD=leave")
	wait(t, "end of the server", ended)
	for end := time.Now().Add(soon); ; time.Sleep(10 * time.Millisecond) {
		if _, there := mounted(m.cfg.Dir); !there {
			break
		}
		if time.Now().After(end) {
			t.Fatal("it is still there")
		}
	}
}

// newStuck starts a stuckServer and returns a Mount that can abort its
// connection, which happens at the end of the test in any case.
func newStuck(t *testing.T, env ...string) (*exec.Cmd, *Mount, <-chan struct{}) {
	t.Helper()
	cmd, m, ended, _ := newSpeaking(t, env...)
	return cmd, m, ended
}

// newSpeaking also returns what the server prints after its first line.
func newSpeaking(t *testing.T, env ...string) (*exec.Cmd, *Mount, <-chan struct{}, *bufio.Reader) {
	t.Helper()
	testenv.Root(t, "to mount")
	dir := t.TempDir()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), append(env, "FUSEFS_TEST_SERVE="+dir)...)
	cmd.Stderr = os.Stderr // a pipe would keep Wait waiting for the guard
	out, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = out.Close() })
	cmd.Stdout = w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	in := bufio.NewReader(out)
	said, err := in.ReadString('\n')
	minor, perr := strconv.ParseUint(strings.TrimSpace(said), 10, 32)
	ended := make(chan struct{})
	go func() { _ = cmd.Wait(); close(ended) }()
	if err != nil || perr != nil {
		<-ended
		testenv.Missing(t, "not mounted: %q", said)
	}
	m := &Mount{minor: uint32(minor), cfg: Config{Dir: dir}}
	abort, err := openAbort(m.minor)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		// Of this connection, or of none.
		if _, err := unix.Write(abort, []byte("1")); err != nil {
			t.Error(err)
		}
		_ = unix.Close(abort)
		wait(t, "end of the server", ended)
		if err := unix.Unmount(dir, unix.MNT_DETACH); err != nil && err != unix.EINVAL { // EINVAL: it is none any more
			t.Error(err)
		}
	})
	return cmd, m, ended, in
}

// A process that was killed while it waited for itself ends all the same, and the next
// one answers what a program had asked.
func TestMountOutlivesItsServer(t *testing.T) {
	t.Run("default", func(t *testing.T) { mountOutlivesItsServer(t) })
	t.Run("inbox", func(t *testing.T) { mountOutlivesItsServer(t, "FUSEFS_TEST_INBOX=1") })
}

func mountOutlivesItsServer(t *testing.T, env ...string) {
	cmd, m, ended, said := newSpeaking(t, append(env, "FUSEFS_TEST_GUARD=keep")...)
	dir := m.cfg.Dir
	cat := exec.Command("cat", filepath.Join(dir, "wanted"))
	var out bytes.Buffer
	cat.Stdout, cat.Stderr = &out, &out
	if err := cat.Start(); err != nil {
		t.Fatal(err)
	}
	if _, err := said.ReadString('\n'); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	wait(t, "end of the killed server", ended)
	liar := exec.Command("/proc/self/exe")
	liar.Args = []string{guardName, fmt.Sprint(m.minor), fmt.Sprint(cmd.Process.Pid), dir}
	liar.Env = []string{fmt.Sprintf("%s=%d 0s 30s", guardEnv, os.Getpid())}
	hold, err := liar.StdinPipe()
	if err == nil {
		err = liar.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _, _, _ = hold.Close(), liar.Process.Kill(), liar.Wait() }()
	if slices.Contains(guards(m.minor), liar.Process.Pid) {
		t.Error("who calls himself a guard is believed")
	}
	if !inMount(cat.Process.Pid) || inMount(os.Getpid()) {
		t.Error("it is not known who waits in a mount")
	}
	link := filepath.Join(t.TempDir(), "link") // as it may be configured
	if err := os.Symlink(filepath.Dir(dir), link); err != nil {
		t.Fatal(err)
	}
	ahead := os.WriteFile(readAheadOf(m.minor), []byte("128"), 0) // where sysfs may be written
	k, err := Inherit(filepath.Join(link, filepath.Base(dir)), "us", slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil || !k.Inherited() {
		t.Fatalf("nothing to take over: %v", err)
	}
	line := make([]byte, 10)
	if fd, err := openControl(m.minor, "max_background", unix.O_RDONLY); err != nil {
		t.Error(err)
	} else if n, err := unix.Read(fd, line); string(line[:max(n, 0)]) != fmt.Sprintln(maxBackground) || unix.Close(fd) != nil {
		t.Errorf("the kernel's line is %q long, %v", line, err)
	}
	if b, err := os.ReadFile(readAheadOf(m.minor)); ahead == nil && string(b) != fmt.Sprintln(readAhead) {
		t.Errorf("the kernel reads %q KiB ahead, %v", b, err)
	}
	tree := newMemTree()
	e, o, err := tree.Create(t.Context(), vfs.Request{}, ids.RootInode, "wanted", 0o644, 0)
	if err == nil {
		_, err = tree.Write(t.Context(), vfs.Request{}, e.Attr.Ino, o.Handle, 0, []byte("kept"), vfs.WriteInfo{})
	}
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ran := make(chan error, 1)
	go func() { ran <- New(Config{Dir: dir, Tree: tree, Guard: true, Keep: k}).Run(ctx) }()
	if err := cat.Wait(); err != nil || out.String() != "kept" {
		t.Errorf("the program that waited: %q, %v", &out, err)
	}
	stop()
	if err := <-ran; err != nil {
		t.Error(err)
	}
}

// The guard cannot free a thread that waits for something else than its mount, and must keep the mount all the same.
func TestMountOutlivesASlowDeath(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	slow, waits, freed := newMemTree(), make(chan struct{}), make(chan struct{})
	free := sync.OnceFunc(func() { close(freed) })
	defer free()
	slow.hook = func(_ context.Context, op, _ string, _ ids.Inode) error {
		if op == "mkdir" {
			close(waits)
			<-freed
		}
		return nil
	}
	_, other, _ := start(t, slow, nil)
	cmd, m, ended, said := newSpeaking(t, "FUSEFS_TEST_GUARD=keep", "FUSEFS_TEST_OTHER="+other+"/d")
	wait(t, "the server's call", waits)
	must(t, cmd.Process.Kill())
	select {
	case <-ended:
		t.Skip("this kernel lets the thread go")
	case <-time.After(callsWaitAtMost + time.Second):
	}
	free()
	(&doomed{t, m.cfg.Dir, cmd, ended, said}).replace(newMemTree())
	must(t, exec.Command("mkdir", m.cfg.Dir+"/next").Run())
}

// successorServer takes dir over from the program that this process ran before, and serves an empty tree.
func successorServer(dir string) error {
	k, err := Inherit(dir, "us", slog.Default())
	if err != nil || !k.Inherited() {
		return fmt.Errorf("nothing to take over: %v", err)
	}
	return New(Config{Dir: dir, Tree: newMemTree(), Guard: true, Keep: k}).Run(context.Background())
}

// A server can execute its successor in place although one of its threads waits in the mount, and the successor answers
// what a program had asked.
func TestMountOutlivesAnExec(t *testing.T) {
	for _, inbox := range []string{"", "1"} {
		_, m, _ := newStuck(t, "FUSEFS_TEST_GUARD=keep", "FUSEFS_TEST_EXEC=1", "FUSEFS_TEST_INBOX="+inbox)
		var out []byte
		answered := make(chan struct{})
		go func() {
			defer close(answered)
			cat := exec.Command("cat", filepath.Join(m.cfg.Dir, "wanted"))
			cat.Env = []string{"LC_ALL=C"}
			out, _ = cat.CombinedOutput()
		}()
		if wait(t, "the successor's answer", answered); !bytes.Contains(out, []byte("No such file")) {
			t.Errorf("inbox %q: the program that waited: %s", inbox, out)
		}
	}
}

// What stands there may be the tree of another cluster.
func TestMountOfAnotherOwnerEnds(t *testing.T) {
	cmd, m, ended := newStuck(t, "FUSEFS_TEST_GUARD=keep")
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	wait(t, "end of the killed server", ended)
	k, err := Inherit(m.cfg.Dir, "others", slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil {
		t.Fatal(err)
	}
	if k.Inherited() || k.Lost == 0 || !dead(m.cfg.Dir) {
		t.Errorf("taken over: %v, lost: %v", k.Inherited(), k.Lost)
	}
	if err := k.Close(); err != nil {
		t.Error(err)
	}
}

func TestGuardFreesAKilledServer(t *testing.T) {
	cmd, _, ended := newStuck(t, "FUSEFS_TEST_GUARD=1")
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	wait(t, "end of the killed server", ended)
}

// Without a guard only an abort frees the server: what the guard is for.
func TestKilledServerHangsUntilAbort(t *testing.T) {
	cmd, m, ended := newStuck(t)
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(soon); !ending(cmd.Process.Pid); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("a killed process does not look like one")
		}
	}
	select {
	case <-ended:
		t.Skip("this kernel needs no guard")
	default:
	}
	if err := AbortConnection(m.minor); err != nil {
		t.Fatal(err)
	}
	wait(t, "end of the server after the abort", ended)
}

func TestGuardKeepsTheTime(t *testing.T) {
	testenv.Root(t, "to mount")
	dir := t.TempDir()
	m := New(Config{Dir: dir, Tree: newMemTree(), Guard: true})
	m.limit = time.Millisecond
	ran := make(chan error, 1)
	go func() { ran <- m.Run(t.Context()) }()
	select {
	case err := <-ran:
		if errs.Has(err, errs.Permission) {
			testenv.Missing(t, "mounting is not allowed here")
		}
		if !errs.Has(err, errs.Unavailable) {
			t.Fatal(err)
		}
	case <-time.After(soon):
		_ = m.Abort()
		t.Fatal("the connection lives longer than its guard allows")
	}
}

func TestEnding(t *testing.T) {
	if ending(os.Getpid()) {
		t.Error("this test is not ending")
	}
	if !ending(1 << 30) {
		t.Error("a process that is not there has ended")
	}
	cmd := exec.Command("true")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(soon); !ending(cmd.Process.Pid); time.Sleep(time.Millisecond) { // a zombie
		if time.Now().After(end) {
			t.Fatal("a zombie has not ended")
		}
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
}

// A mount namespace made while the mount was up has a copy of it, which outlives umount.
func TestUnmountWithACopyInAnotherNamespace(t *testing.T) {
	m, dir, end := start(t, newMemTree(), func(c *Config) { c.Grace = 100 * time.Millisecond })
	cmd := exec.Command("cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		testenv.Missing(t, "no mount namespaces: %v", err)
	}
	defer func() {
		if err := in.Close(); err != nil {
			t.Error(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Error(err)
		}
	}()
	if _, err := in.Write([]byte("x")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(out, make([]byte, 1)); err != nil { // it is there
		t.Fatal(err)
	}
	if err := end(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-m.dead:
	default:
		t.Error("the connection lives on")
	}
	if l, err := os.ReadDir(dir); err != nil || len(l) != 0 {
		t.Fatalf("still mounted: %v %v", l, err)
	}
}

// A worker that has to release what the kernel did not take may be held up by
// the Tree: it must not be the listener meanwhile.
func TestBlockedReleaseIsRelieved(t *testing.T) {
	tree := newMemTree()
	m := New(Config{Tree: tree})
	m.ctx, m.fd = t.Context(), -1
	m.post.held.Store(7)
	m.workers.Add(1) // as a listener does
	defer m.workers.Wait()
	tree.mu.Lock()
	n := tree.make(vfs.Request{}, syscall.S_IFREG|0o644)
	o := tree.handle(n.attr.Ino)
	tree.mu.Unlock()
	at := uint64(1)
	tree.hook = func(_ context.Context, op, _ string, _ ids.Inode) error {
		if op == "release" {
			at = m.post.held.Load()
		}
		return nil
	}
	r := reply{notes: []note{{ino: n.attr.Ino, opened: true, handle: o.Handle}}}
	r.finish(m, 7, false)
	if at != 0 {
		t.Fatalf("the listener was in turn %d during Release", at)
	}
}
