package fusefs

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	keptFile  = ids.RootInode + 1
	keptPages = 16
)

// treeWithFile returns the tree that a killed server and its successor both start from.
func treeWithFile() *memTree {
	tree := newMemTree()
	tree.valid = time.Minute
	ctx := context.Background()
	_, o, _ := tree.Create(ctx, vfs.Request{}, ids.RootInode, "f", 0o644, 0)
	_, _ = tree.Write(ctx, vfs.Request{}, keptFile, o.Handle, 0, make([]byte, keptPages*4096), vfs.WriteInfo{})
	return tree
}

// successorTree ignores the closes of the killed server's handles.
type successorTree struct{ *memTree }

func (successorTree) Release(ids.Inode, uint64, uint64, bool) {}
func (successorTree) ReleaseDir(ids.Inode, uint64)            {}

// doomedServer serves treeWithFile. It prints a line when it is ready, and one for each write or lock, which it never
// answers. A lookup of "invalidate" makes it invalidate the file. After one of "stall", it does that in a read, which
// it treats like a write.
func doomedServer(dir string) error {
	ignoreResend = os.Getenv("FUSEFS_TEST_DOOMED") == "inbox"
	keep, err := Inherit(dir, "us", slog.Default())
	if err != nil {
		return err
	}
	tree := treeWithFile()
	m := New(Config{Dir: dir, Tree: tree, Guard: true, Keep: keep})
	var stalls atomic.Bool
	tree.hook = func(ctx context.Context, op, name string, _ ids.Inode) error {
		if name == "invalidate" {
			go m.InvalidateInode(keptFile, 0, 0)
		}
		if name == "stall" {
			stalls.Store(true)
		}
		stalled := op == "read" && stalls.Load()
		if stalled { // the kernel has locked the pages for it
			go m.InvalidateInode(keptFile, 0, 0)
			for !waitsIn(os.Getpid(), "fuse_reverse_inval_inode") {
				time.Sleep(time.Millisecond)
			}
		}
		if op == "setlk" {
			fmt.Println(op)
			<-ctx.Done() // the INTERRUPT has been read
		}
		if op == "write" || op == "setlk" || stalled {
			fmt.Println(op)
			select {}
		}
		return nil
	}
	go func() {
		<-m.Ready()
		<-m.absence.done
		// A new mount may have no share of the machine's dirty pages. A program's first stores would then wait for a
		// write-back, which this server never answers.
		if err := os.WriteFile(filepath.Join(filepath.Dir(readAheadOf(m.minor)), "min_ratio"), []byte("1"), 0); err != nil {
			fmt.Println(err)
		}
		fmt.Println(m.minor)
	}()
	return m.Run(context.Background())
}

// waitsIn reports whether a thread of a process is in a function of the kernel.
func waitsIn(pid int, function string) bool {
	stacks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stack", pid))
	return slices.ContainsFunc(stacks, func(path string) bool {
		stack, _ := os.ReadFile(path)
		return bytes.Contains(stack, []byte(function))
	})
}

// doomed is a running doomedServer.
type doomed struct {
	t     *testing.T
	dir   string
	cmd   *exec.Cmd
	ended <-chan struct{}
	said  *bufio.Reader
}

// inBothModes runs a test with the kernel's way to keep requests, and with the inbox.
func inBothModes(t *testing.T, test func(*testing.T, *doomed)) {
	for _, mode := range []string{"default", "inbox"} {
		t.Run(mode, func(t *testing.T) {
			cmd, m, ended, said := newSpeaking(t, "FUSEFS_TEST_DOOMED="+mode)
			test(t, &doomed{t, m.cfg.Dir, cmd, ended, said})
		})
	}
}

func (d *doomed) awaitLine() {
	_, err := d.said.ReadString('\n')
	must(d.t, err)
}

// replace kills the server, and serves its mount with a tree until the test ends.
func (d *doomed) replace(tree vfs.Tree, adjust ...func(*Config)) *Mount {
	t := d.t
	_ = d.cmd.Process.Kill() // the test may have done so
	wait(t, "end of the killed server", d.ended)
	k, err := Inherit(d.dir, "us", slog.New(slog.NewTextHandler(t.Output(), nil)))
	if err != nil || !k.Inherited() {
		t.Fatalf("nothing to take over: %v", err)
	}
	cfg := Config{Dir: d.dir, Tree: tree, Guard: true, Keep: k}
	for _, f := range adjust {
		f(&cfg)
	}
	m := New(cfg)
	ctx, stop := context.WithCancel(context.Background())
	ran := make(chan error, 1)
	go func() { ran <- m.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		must(t, <-ran)
	})
	return m
}

func fileOf(tree *memTree) []byte {
	tree.mu.Lock()
	defer tree.mu.Unlock()
	return slices.Clone(tree.nodes[keptFile].data)
}

// resendChecker fails a write that does not say that an earlier process may have executed it.
type resendChecker struct{ successorTree }

func (c resendChecker) Write(ctx context.Context, req vfs.Request, ino ids.Inode, fh, off uint64, data []byte, w vfs.WriteInfo) (int, error) {
	if _, resent := req.ID(); !resent {
		return 0, syscall.EPROTO
	}
	return c.memTree.Write(ctx, req, ino, fh, off, data, w)
}

func TestSuccessorAnswersAWriteOnce(t *testing.T) {
	for _, size := range []int{100, 512 << 10} {
		inBothModes(t, func(t *testing.T, d *doomed) {
			data := bytes.Repeat([]byte("w"), size)
			source := filepath.Join(t.TempDir(), "source")
			must(t, os.WriteFile(source, data, 0o644))
			written := background(t, "dd", "if="+source, "of="+d.dir+"/f", "bs=1M", "conv=notrunc", "status=none")
			d.awaitLine()
			tree := treeWithFile()
			if d.replace(resendChecker{successorTree{tree}}).memory().FailedCalls() {
				t.Error("a call counts as failed")
			}
			wait(t, "end of the write", written)
			if got := fileOf(tree); !bytes.HasPrefix(got, data) || len(tree.writes) != 2 {
				t.Errorf("%d of %d bytes arrived, in %d writes", bytes.Count(got, []byte("w")), size, len(tree.writes)-1)
			}
		})
	}
}

// A killed server that waits for a reader's page ends only when the guard fails that read. The newest kernels let the
// kill interrupt the wait, and then no call may fail.
func TestSuccessorLearnsOfAFailedCall(t *testing.T) {
	inBothModes(t, func(t *testing.T, d *doomed) {
		_, _ = os.Lstat(d.dir + "/stall")
		var readErr error
		read := make(chan struct{})
		go func() {
			defer close(read)
			readErr = exec.Command("head", "-c1", d.dir+"/f").Run() // after a failure, the kernel may ask again late enough
		}()
		d.awaitLine()
		killable := waitsIn(d.cmd.Process.Pid, "invalidate_inode_pages2_range_killable")
		m := d.replace(successorTree{treeWithFile()})
		wait(t, "end of the read", read)
		if failed := m.memory().FailedCalls(); failed == killable || killable && readErr != nil {
			t.Errorf("the wait was killable: %v; the guard has noted a failed call: %v; the read: %v", killable, failed, readErr)
		}
	})
}

// lockWaiter blocks every lock until its program is interrupted.
type lockWaiter struct{ successorTree }

func (lockWaiter) SetLock(ctx context.Context, _ vfs.Request, _ ids.Inode, _ uint64, _ meta.Lock, _ bool) error {
	<-ctx.Done()
	return ctx.Err()
}

// The kernel tells of a signal only once, and the killed server has heard it.
func TestSuccessorLearnsOfAnInterrupt(t *testing.T) {
	inBothModes(t, func(t *testing.T, d *doomed) {
		flock := exec.Command("flock", d.dir+"/f", "true")
		must(t, flock.Start())
		d.awaitLine()
		must(t, flock.Process.Kill())
		d.awaitLine()
		d.replace(lockWaiter{successorTree{treeWithFile()}})
		ended := make(chan struct{})
		go func() { _ = flock.Wait(); close(ended) }()
		wait(t, "end of the killed program", ended)
	})
}

// A thread that invalidates dirty pages cannot end before they are written back.
func TestPagesOutliveAServerThatWasInvalidatingThem(t *testing.T) {
	inBothModes(t, func(t *testing.T, d *doomed) {
		tree := treeWithFile()
		t.Run("mapped", func(t *testing.T) { // the mapper must end before the mount does
			mapper := newMapping(t, d.dir+"/f")
			mapper.do("fill stored")
			_, _ = os.Lstat(d.dir + "/invalidate")
			d.awaitLine()
			d.replace(successorTree{tree})
			if got := mapper.do("load"); got != "stored" {
				t.Errorf("the mapping shows %q", got)
			}
		})
		if t.Failed() {
			return
		}
		if got := bytes.Count(fileOf(tree), []byte("stored")); got != keptPages {
			t.Errorf("%d of %d pages arrived", got, keptPages)
		}
	})
}

func TestInboxGivesMemoryBack(t *testing.T) {
	memory := newTestMemory(t)
	used := func() int64 {
		var st unix.Stat_t
		must(t, unix.Fstat(memory.fd, &st))
		return st.Blocks * 512
	}
	before := used()
	var cells []*cell
	for range 1000 {
		c := memory.inbox.cellToRead()
		c.length().Store(100)
		cells = append(cells, memory.inbox.compact(c))
	}
	page := int64(os.Getpagesize())
	if got := used() - before; got > 2*cellSize+1000*page {
		t.Errorf("a thousand small requests take %d bytes", got)
	}
	for _, c := range cells {
		memory.inbox.release(c)
	}
	if got := used() - before; got > 2*cellSize+maxSmallCells*page {
		t.Errorf("%d bytes stay in use", got)
	}
}
