package client

import (
	"context"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	pebblevfs "github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/quota"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// These tests take each limit on a volume's files to its maximum, beside a second user who saves files. That user's
// fsync waits for the log entries ahead of its own, so the tests bound the work of every entry, which unlike a duration
// does not depend on the machine.
const (
	mostAllocatedByEntry = 32 << 20
	mostWrittenByEntry   = 2 << 20
	mostHeapAtALimit     = 200 << 20 // of the sizing guide's 500 MiB; the collector may double it
)

// loggingReplica keeps the commands that it has committed, by index.
type loggingReplica struct {
	server.Replica
	mu      sync.Mutex
	entries map[uint64][]byte
}

func (r *loggingReplica) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	res, index, err := r.Replica.Propose(ctx, cmd)
	if err == nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.entries[index] = cmd
	}
	return res, index, err
}

func memoryNow() (m runtime.MemStats) {
	runtime.ReadMemStats(&m)
	return m
}

// atLimit runs a first user's work on one node, while a second user saves files on another. The test must not be parallel.
func atLimit(t *testing.T, work func(w *world, c *Client)) {
	log := &loggingReplica{entries: map[uint64][]byte{}}
	var space meta.Space
	t.Run("users", func(t *testing.T) {
		runtime.GC()
		before := memoryNow().HeapAlloc
		w := newTunedWorld(t, func(cfg *server.Config) { log.Replica, cfg.Replica = cfg.Replica, log })
		first, second := w.client(1), w.client(2)
		space = w.rep.Space()
		ino, fh := w.file(second, "notes")
		ctx, stop := context.WithCancel(w.ctx)
		var saver sync.WaitGroup
		defer saver.Wait()
		defer stop()
		saver.Go(func() {
			for more := true; more; more = clock.Sleep(ctx, 50*time.Millisecond) {
				_, err := second.Write(w.ctx, who, ino, fh, 0, []byte("note"), vfs.WriteInfo{})
				if second.Replied(vfs.OpWrite, ino); err == nil {
					err = second.Fsync(w.ctx, who, ino, fh, false)
				}
				if err != nil {
					t.Errorf("the second user: %v", err)
					return
				}
			}
		})
		work(w, first)
		w.ok(first.flusher.settle(w.ctx, who))
		runtime.GC()
		heap := int64(memoryNow().HeapAlloc - before)
		if t.Logf("the heap has grown by %d MiB", heap>>20); heap > mostHeapAtALimit {
			t.Fail()
		}
	})

	db, err := pebble.Open("", &pebble.Options{FS: pebblevfs.NewMem(), DisableWAL: true, MemTableSize: 256 << 20}) // no flush allocates meanwhile
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	var machine meta.Machine
	var allocated, written uint64
	for _, index := range slices.Sorted(maps.Keys(log.entries)) {
		b, before := db.NewIndexedBatch(), memoryNow().TotalAlloc
		machine.ApplyTo(b, space, index, log.entries[index])
		allocated, written = max(allocated, memoryNow().TotalAlloc-before), max(written, uint64(b.Len()))
		if err := b.Commit(pebble.NoSync); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("of %d entries, the largest allocates %d KiB and writes %d KiB", len(log.entries), allocated>>10, written>>10)
	if allocated > mostAllocatedByEntry || written > mostWrittenByEntry {
		t.Fail()
	}
}

func (w *world) mkdir(c *Client, name string) ids.Inode {
	w.t.Helper()
	e, err := c.Mkdir(w.ctx, who, ids.RootInode, name, 0o755)
	w.ok(err)
	return e.Attr.Ino
}

// refused demands an errno for the step beyond a limit.
func (w *world) refused(err error, want syscall.Errno) {
	w.t.Helper()
	if errs.Errno(err) != want {
		w.t.Errorf("beyond the limit: %v, want %v", err, want)
	}
}

func longestName(prefix string, i int) string {
	return fmt.Sprintf("%s%0*d", prefix, meta.MaxName-len(prefix), i)
}

func TestLimitOfNamesAndTargets(t *testing.T) {
	atLimit(t, func(w *world, c *Client) {
		dir, target := w.mkdir(c, "d"), strings.Repeat("t", meta.MaxTarget)
		for i := range 2000 {
			_, err := c.Symlink(w.ctx, who, dir, longestName("", i), target)
			w.ok(err)
		}
		_, err := c.Symlink(w.ctx, who, dir, "link", target+"t")
		w.refused(err, syscall.ENAMETOOLONG)
		_, err = c.Symlink(w.ctx, who, dir, longestName("", 0)+"n", target)
		w.refused(err, syscall.ENAMETOOLONG)
	})
}

func TestLimitOfFileSize(t *testing.T) {
	atLimit(t, func(w *world, c *Client) {
		ino, fh := w.file(c, "f")
		const step = meta.MaxFile / 4096
		for end := uint64(step); end <= meta.MaxFile; end += step {
			w.write(c, ino, fh, end-1, []byte{1})
		}
		_, err := c.Write(w.ctx, who, ino, fh, meta.MaxFile, []byte{1}, vfs.WriteInfo{})
		w.refused(err, syscall.EFBIG)
		w.ok(c.Fallocate(w.ctx, who, ino, fh, 0, meta.MaxFile-1, punchHole))
		reader := w.client(3)
		if at, err := reader.Seek(w.ctx, who, ino, w.open(reader, ino), 0, unix.SEEK_DATA); at != meta.MaxFile-4096 { // the last page
			w.t.Errorf("the data begins at %d: %v", at, err)
		}
		_, err = c.SetAttr(w.ctx, who, ino, fh, vfs.SetAttr{Mask: meta.SetSize})
		w.ok(err)
	})
}

func TestLimitOfLinks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	atLimit(t, func(w *world, c *Client) {
		ino, _ := w.file(c, "f")
		dir := w.mkdir(c, "d")
		for i := range meta.MaxLink - 1 {
			_, err := c.Link(w.ctx, who, ino, dir, longestName("", i))
			w.ok(err)
		}
		_, err := c.Link(w.ctx, who, ino, dir, "more")
		w.refused(err, syscall.EMLINK)
	})
}

func TestLimitOfSubdirectories(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	atLimit(t, func(w *world, c *Client) {
		dir := w.mkdir(c, "d")
		for i := range meta.MaxLink - 2 {
			_, err := c.Mkdir(w.ctx, who, dir, fmt.Sprint(i), 0o755)
			w.ok(err)
		}
		_, err := c.Mkdir(w.ctx, who, dir, "more", 0o755)
		w.refused(err, syscall.EMLINK)
	})
}

func TestLimitOfExtendedAttributes(t *testing.T) {
	atLimit(t, func(w *world, c *Client) {
		ino, fh := w.file(c, "f")
		for i := range 256 {
			var value []byte
			if i >= 256-(1<<20)/meta.MaxXattr {
				value = make([]byte, meta.MaxXattr)
			}
			w.ok(c.SetXattr(w.ctx, who, ino, longestName("user.", i), value, 0))
		}
		w.refused(c.SetXattr(w.ctx, who, ino, "user.more", nil, 0), syscall.ENOSPC)
		w.refused(c.SetXattr(w.ctx, who, ino, longestName("user.", 0), []byte{1}, 0), syscall.ENOSPC)
		w.takeSnapshot("keeps them")
		c.Release(ino, fh, 0, false)
		w.ok(c.Unlink(w.ctx, who, ids.RootInode, "f"))
	})
}

func TestLimitOfLocks(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	atLimit(t, func(w *world, c *Client) {
		ino, fh := w.file(c, "f")
		lock := func(i uint64) error {
			return c.SetLock(w.ctx, who, ino, fh, meta.Lock{Kind: meta.LockPosix, Owner: 1, Start: 2 * i, End: 2 * i, Type: syscall.F_WRLCK}, false)
		}
		for i := range uint64(meta.MaxLocks) {
			w.ok(lock(i))
		}
		if lock(meta.MaxLocks) == nil {
			w.t.Error("a lock beyond the limit was granted")
		}
		w.ok(c.Flush(w.ctx, who, ino, fh, 1))
	})
}

func TestLimitOfUserQuotas(t *testing.T) {
	atLimit(t, func(w *world, c *Client) {
		var limits quota.Limits
		for uid := range uint32(quota.MaxExceptions) {
			limits.Users = append(limits.Users, quota.Exception{UID: uid + 1, Files: 1})
		}
		c.cfg.Quota = func() quota.Limits { return limits }
		create := func(uid uint32, name string) error {
			_, err := c.Mknod(w.ctx, vfs.Request{Uid: uid}, ids.RootInode, name, syscall.S_IFREG, 0)
			return err
		}
		for _, e := range limits.Users {
			w.ok(create(e.UID, fmt.Sprint(e.UID)))
		}
		w.refused(create(quota.MaxExceptions, "more"), syscall.EDQUOT)
	})
}

func (w *world) takeSnapshot(name string) {
	w.t.Helper()
	w.ok(w.askSnapshot(server.MethodSnapshot, name))
}

func (w *world) askSnapshot(method, name string) error {
	_, err := port{w.hub, 1}.Call(w.ctx, 1, method, server.SnapshotRequest{Caller: server.Caller{Group: ids.RootGroup}, Name: name, Time: now()}, nil, nil)
	return err
}

func TestLimitOfSnapshots(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	atLimit(t, func(w *world, c *Client) {
		ino, fh := w.file(c, "f")
		for i := range meta.MaxSnapshots {
			w.write(c, ino, fh, 0, fmt.Append(nil, i))
			w.takeSnapshot(fmt.Sprint(i))
		}
		if w.askSnapshot(server.MethodSnapshot, "more") == nil {
			w.t.Error("a snapshot beyond the limit was taken")
		}
		w.ok(w.askSnapshot(server.MethodDropSnapshot, fmt.Sprint(meta.MaxSnapshots/2)))
	})
}
