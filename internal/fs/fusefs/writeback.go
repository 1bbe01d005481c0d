package fusefs

import (
	"context"
	"encoding/binary"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// A kernel with Features.CopiesPages writes a mapped page back by queueing a copy, and treats the page as clean at
// once. An invalidation then drops the page without waiting for the copy. AwaitWriteBacks supplies the missing wait,
// in two steps:
//
//  1. A marker passes through the kernel's queue, which is first in, first out. When the marker arrives, all earlier
//     copies have been read, and the daemon waits for its own replies to them.
//  2. The kernel keeps copies out of that queue while a program truncates, syncs or closes the file. A direct read
//     finds those, because the kernel does not start one while a copy in its range is outstanding.
//
// The read waits under the inode's lock, whose holder may be waiting for the caller of AwaitWriteBacks. But the kernel
// takes that lock only if a copy is outstanding, so both steps are repeated until one read gets through.

const (
	// confirmAgain is how long a direct read may wait before another one is started; it doubles up to confirmMost.
	// Each waiting read occupies a thread.
	confirmAgain, confirmMost = 50 * time.Millisecond, 2 * time.Second
	// leaseBreakLimit is how long a reader waits for a program to give up its F_SETLEASE. A job that is frozen for a
	// checkpoint cannot, and would otherwise stay frozen until the kernel breaks the lease, 45 s by default.
	leaseBreakLimit = 2 * time.Second
	// confirmSpan is how many bytes of a file one direct read covers. The kernel shortens reads to below 2 GiB.
	confirmSpan = 1 << 30
	// confirmByReadBelow is the file size from which so many reads take longer than waiting for the inode's lock.
	confirmByReadBelow = 4096 * confirmSpan
	// markerUnique is the request number of every marker. The kernel's own numbers never get that far.
	markerUnique = 1 << 62
)

// writeBackTable holds the page write-backs that were read and are not answered yet.
type writeBackTable struct {
	// saved has a channel for each file with write-backs that the guard has saved. The channel is closed when the Tree
	// has them all. The map does not change after New.
	saved map[ids.Inode]chan struct{}

	mu         sync.Mutex
	running    map[*writeBack]struct{}
	finished   uint64                   // write-backs so far
	markers    map[uint64]chan struct{} // closed when the marker with that number arrives
	lastMarker uint64
}

type writeBack struct {
	node ids.Inode
	done chan struct{}
}

// begin enters a write-back. It must be called before the next request is read, which may be a marker.
func (t *writeBackTable) begin(node ids.Inode) *writeBack {
	w := &writeBack{node, make(chan struct{})}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running[w] = struct{}{}
	return w
}

func (t *writeBackTable) end(w *writeBack) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.running, w)
	t.finished++
	close(w.done)
}

// counts returns how many write-backs are running, and how many have finished.
func (t *writeBackTable) counts() (running, finished uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return uint64(len(t.running)), t.finished
}

// runningOf returns a channel for each running write-back of a file, or of all files if node is 0.
func (t *writeBackTable) runningOf(node ids.Inode) (done []chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for w := range t.running {
		if node == 0 || w.node == node {
			done = append(done, w.done)
		}
	}
	return done
}

func (t *writeBackTable) newMarker() (number uint64, arrived chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lastMarker++
	arrived = make(chan struct{})
	t.markers[t.lastMarker] = arrived
	return t.lastMarker, arrived
}

// endMarker wakes the sender of a marker. It ignores unknown numbers, such as those of the previous process.
func (t *writeBackTable) endMarker(number uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if arrived := t.markers[number]; arrived != nil {
		close(arrived)
		delete(t.markers, number)
	}
}

// AwaitWriteBacks returns when the Tree has all mapped pages of a file that the kernel had begun to write back. After
// InvalidateInode, those are all earlier stores to mappings. The rules of InvalidateInode apply to callers.
//
// While a request other than a truncation holds the inode's lock, no program can be holding copies back, and the
// direct read is left out. That also keeps the daemon's threads from waiting for that request.
//
// If the direct read is impossible, only a caller with vfs.WithAllPages waits or gets an error. For the others, the program
// that holds an F_SETLEASE may be the one that waits for them.
func (m *Mount) AwaitWriteBacks(ctx context.Context, node ids.Inode) error {
	if saved := m.writeBacks.saved[node]; saved != nil {
		if err := m.awaitAll(ctx, saved); err != nil {
			return err
		}
	}
	if !m.CopiesPages() {
		return nil
	}
	confirmed, began := make(chan error, 1), clock.Now()
	for pauses := backoff.New(confirmAgain, confirmMost); ; {
		pause := pauses.Next()
		locked := callerLocksInode(ctx, node) || m.requests.locksInode(node)
		known, overflow, err := m.drainQueue(ctx, node)
		if err != nil || !known || locked && !overflow {
			return err
		}
		if !overflow && m.requests.locksInode(node) { // such a request has come meanwhile
			continue
		}
		go m.confirmWrittenBack(node, confirmed)
		select {
		case err := <-confirmed:
			switch {
			case err == nil:
				return nil
			case !vfs.NeedsAllPages(ctx): // a copy that comes late is refused, so its program gets an error
				m.log.Warn("cannot confirm that all mapped pages were written back", "inode", uint64(node), "err", err)
				return nil
			case err != unix.EWOULDBLOCK:
				return errs.Wrap(err, "wait for mapped pages", m.cfg.Dir)
			case clock.Now().Sub(began) > leaseBreakLimit:
				return errs.E(errs.Timeout, "wait for mapped pages", m.cfg.Dir, "a program keeps a write lease (F_SETLEASE) on the file")
			case !clock.Sleep(ctx, pause): // the kernel has told the holder of an F_SETLEASE to give the lease up
				return m.errWriteBacks()
			}
		case <-time.After(pause):
		case <-m.dead:
			return nil
		case <-ctx.Done():
			return m.errWriteBacks()
		}
	}
}

// excludesHeldCopies reports whether the kernel holds the lock of a request's inode until the reply, and lets copies
// pass meanwhile. It does not hold the lock for an asynchronous write with O_DIRECT.
func excludesHeldCopies(op uint32, b []byte) bool {
	switch op {
	case opWrite:
		q, _ := overlay[fuse.WriteIn](b)
		return q != nil && q.WriteFlags&fuse.WRITE_CACHE == 0 && q.Flags&syscall.O_DIRECT == 0
	case opSetattr:
		q, _ := overlay[fuse.SetAttrIn](b)
		return q != nil && q.Valid&fuse.FATTR_SIZE == 0
	}
	return op == opFsync || op == opSetxattr || op == opRemovexattr || op == opLseek || op == opFallocate
}

// locksInode reports whether a file has an unanswered request for which excludesHeldCopies holds.
func (t *requestTable) locksInode(node ids.Inode) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range t.running {
		if r.locksInode.Load() && ids.Inode(r.node) == node {
			return true
		}
	}
	return false
}

// callerLocksInode reports whether ctx belongs to a request that may hold a file's lock although locksInode does not
// know that: a write with O_DIRECT, or a change of names, which does not say what it locks. The direct read could wait
// for the caller itself then.
func callerLocksInode(ctx context.Context, node ids.Inode) bool {
	r, ok := ctx.Value(vfs.OriginKey{}).(*request)
	return ok && (r.op == opWrite && ids.Inode(r.node) == node || r.op == opLink || r.op == opRename || r.op == opRename2)
}

// drainQueue waits for the write-backs of a file that are in the kernel's queue or running. known is false if the
// kernel has no such regular file. overflow says that the queue may have been too full to take all of them.
func (m *Mount) drainQueue(ctx context.Context, node ids.Inode) (known, overflow bool, err error) {
	// A second copy of one page enters the queue only when the first is answered, which takes another round.
	for range 2 {
		turns := m.post.turns.Load()
		running, before := m.writeBacks.counts()
		if known, err = m.passMarker(ctx, node); err != nil || !known {
			return known, false, err
		}
		if err := m.awaitAll(ctx, m.writeBacks.runningOf(node)...); err != nil {
			return true, false, err
		}
		overflow = overflow || running+m.post.turns.Load()-turns >= maxBackground/2 // waiting reads take places too
		if _, after := m.writeBacks.counts(); after == before {
			break
		}
	}
	return true, overflow, nil
}

// passMarker returns when all requests that were in the kernel's queue have been read. The marker is the kernel's
// answer to a request for no bytes of the file's cached pages, and carries its number as their offset.
func (m *Mount) passMarker(ctx context.Context, node ids.Inode) (known bool, err error) {
	if !m.notifying.enter() {
		return false, nil
	}
	number, arrived := m.writeBacks.newMarker()
	defer m.writeBacks.endMarker(number)
	var b [outHeaderSize + 32]byte
	binary.NativeEndian.PutUint64(b[16:], markerUnique)
	binary.NativeEndian.PutUint64(b[24:], uint64(node))
	binary.NativeEndian.PutUint64(b[32:], number)
	err = m.writeNotification(notifyRetrieve, b[:])
	m.notifying.leave()
	switch err {
	case nil:
		return true, m.awaitAll(ctx, arrived)
	case unix.ENOENT, unix.EINVAL, unix.ENODEV, unix.ENOTCONN: // no such inode, no regular file, or no connection
		return false, nil
	}
	return false, errs.Wrap(err, "wait for mapped pages", m.cfg.Dir)
}

// awaitAll waits until all channels are closed, or the connection has ended.
func (m *Mount) awaitAll(ctx context.Context, all ...chan struct{}) error {
	for _, c := range all {
		select {
		case <-c:
			continue
		default:
		}
		m.relieve(m.post.held.Load()) // the caller may be the listener
		select {
		case <-c:
		case <-m.dead:
			return nil
		case <-ctx.Done():
			return m.errWriteBacks()
		}
	}
	return nil
}

func (m *Mount) errWriteBacks() error {
	return errs.E(errs.Timeout, "wait for mapped pages", m.cfg.Dir, "the kernel has not written all of them back")
}

// confirmWrittenBack sends to result once the kernel has none of the file's present copies left. It reports
// before it closes the file, because kernels without FOPEN_NOFLUSH take the inode's lock for that.
func (m *Mount) confirmWrittenBack(node ids.Inode, result chan<- error) {
	s, end := m.withoutTree()
	defer end()
	fd, size, err := m.openScripted(s, node)
	if fd >= 0 {
		defer unix.Close(fd)
		err = awaitCopies(fd, size)
	}
	select {
	case result <- err:
	default:
	}
}

// withoutTree has a script answer the calling thread until end is called. The thread can open the root, and the files
// that are described to the script, even while the Tree would have to wait for a lease.
func (m *Mount) withoutTree() (s *script, end func()) {
	endOwn := m.asOwn()
	s = &script{modes: map[ids.Inode]uint32{ids.RootInode: unix.S_IFDIR}, playing: true}
	leave := m.replays.enter(s)
	return s, func() {
		leave()
		endOwn()
	}
}

// openScripted opens a file for direct reads, and returns the size that the kernel has. fd is -1 without an error if
// the kernel has no such regular file.
func (m *Mount) openScripted(s *script, node ids.Inode) (fd int, size uint64, err error) {
	root, err := m.openRoot()
	if err != nil {
		return -1, 0, err
	}
	defer unix.Close(root)
	path, err := openHandle(root, node, unix.O_PATH)
	if err == unix.ESTALE {
		return -1, 0, nil
	} else if err != nil {
		return -1, 0, err
	}
	defer unix.Close(path)
	a, err := judged(path, unix.AT_STATX_DONT_SYNC)
	if err != nil || a.Mode&unix.S_IFMT != unix.S_IFREG {
		return -1, 0, err
	}
	s.describe(node, a.Mode)
	fd, err = openHandle(root, node, unix.O_RDONLY|unix.O_NONBLOCK) // O_NONBLOCK: a program's F_SETLEASE must not delay this
	return fd, a.Size, err
}

// awaitCopies makes the kernel wait for its outstanding copies of a file's pages.
func awaitCopies(fd int, size uint64) error {
	if size >= confirmByReadBelow {
		if err := unix.Fdatasync(fd); err != unix.EPERM { // the script's answer, which comes after the wait
			return err
		}
		return nil
	}
	for off := uint64(0); off < size; off += confirmSpan {
		errno := readNothing(fd, off)
		if errno != unix.EFAULT { // some kernels first report the failure of an earlier write-back, once
			errno = readNothing(fd, off)
		}
		if errno != unix.EFAULT {
			return errs.E(errs.Unknown, "read without a buffer", "", "%v, want %v", errno, unix.EFAULT)
		}
	}
	return nil
}

// readNothing reads confirmSpan bytes into no buffer. The kernel waits for copies before it looks at the buffer, and
// then fails with EFAULT without sending a request.
func readNothing(fd int, off uint64) syscall.Errno {
	_, _, errno := syscall.Syscall6(unix.SYS_PREAD64, uintptr(fd), 0, confirmSpan, uintptr(off), 0, 0)
	return errno
}
