package fusefs

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
)

// Readers outnumber the processors, so on a fully preemptible kernel some hold the last page when the file grows.
func TestPreemptedReadersGetNoPadding(t *testing.T) {
	readers := min(4*runtime.NumCPU(), 64)
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(readers + 4))
	var recalling sync.RWMutex
	tree := newMemTree()
	tree.valid = time.Hour
	tree.hook = func(ctx context.Context, op, _ string, _ ids.Inode) error {
		if op == "getattr" {
			ctx.(*request).Waits()
			recalling.RLock()
			ctx.(*request).AfterReply(recalling.RUnlock)
		}
		return nil
	}
	m, dir := up(t, tree, nil)
	path := filepath.Join(dir, "f")
	if err := os.WriteFile(path, []byte("x"), 0o644); err != nil {
		t.Fatal(err)
	}
	var stop atomic.Bool
	var running sync.WaitGroup
	defer settled(t, tree)
	defer running.Wait()
	defer stop.Store(true)
	for i := range readers {
		running.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			fd, err := unix.Open(path, []int{unix.O_RDONLY, unix.O_RDWR}[i%2]|unix.O_CLOEXEC, 0)
			if err != nil {
				t.Error(err)
				return
			}
			defer unix.Close(fd)
			for b := make([]byte, 4096); !stop.Load(); {
				if n, err := unix.Pread(fd, b, 0); err != nil || bytes.IndexByte(b[:n], 0) >= 0 {
					t.Errorf("read %d bytes with a zero at %d, %v", n, bytes.IndexByte(b, 0), err)
					return
				}
			}
		})
	}
	appends := time.NewTicker(5 * time.Millisecond)
	defer appends.Stop()
	for size := int64(1); size < 100; size++ {
		var st unix.Stat_t
		if err := unix.Stat(path, &st); err != nil || st.Size != size {
			t.Fatalf("size %d, want %d: %v", st.Size, size, err)
		}
		<-appends.C
		recalling.Lock()
		tree.mu.Lock()
		n := tree.nodes[ids.Inode(st.Ino)]
		n.data = append(n.data, 'x')
		n.touch(true)
		tree.mu.Unlock()
		_, err := m.InvalidateInode(ids.Inode(st.Ino), 0, 0)
		if recalling.Unlock(); err != nil {
			t.Fatal(err)
		}
	}
}
