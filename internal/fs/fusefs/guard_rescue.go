package fusefs

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// savePagesAfter is how long a killed process may be stuck until the guard acknowledges page write-backs for it.
	savePagesAfter = 200 * time.Millisecond
	// readsWaitAtMost is how long after the kill saved pages can postpone the failure of reads. The pages may be an
	// unrelated program's, which never runs out of them.
	readsWaitAtMost = 2 * time.Second
	// callsWaitAtMost is the same for other calls. It is well below KeepFor.
	callsWaitAtMost = 10 * time.Second
	// maxSavedBytes bounds the memory of those write-backs. One invalidation has far fewer, because the kernel limits
	// the dirty pages of a FUSE mount.
	maxSavedBytes = 1 << 30
)

// inMount reports whether a thread of a dying process waits in a FUSE mount, not for its
// disk: that one ends by itself.
func inMount(pid int) bool {
	stacks, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stack", pid))
	for _, s := range stacks {
		b, err := os.ReadFile(s)
		if bytes.Contains(b, []byte("fuse")) || err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESRCH) {
			return true
		}
	}
	return len(stacks) == 0 // this kernel does not say
}

// inOwnCall reports whether a dying process has a thread left that had begun a call on its own mount. Such a thread can
// wait for a program's lock outside FUSE's code.
func inOwnCall(pid int) bool {
	return slices.ContainsFunc(procinfo.Threads(pid), func(tid int) bool {
		return keptWord(ownCallsWord(uint32(tid))) != 0 && procinfo.StatusOf(tid).State() == 'D'
	})
}

// ownCallsWord returns the word of a Memory's head that counts a thread's calls on the mount.
func ownCallsWord(tid uint32) int { return headOwnCalls + int(tid%headOwnCallWords) }

// countOwnCall tells the guard that a thread begins or ends a call on the mount.
func (m *Mount) countOwnCall(tid uint32, n int) {
	if memory := m.memory(); memory != nil && m.notifying.enter() { // the call can outlast Run, and so the memory
		defer m.notifying.leave()
		memory.head[ownCallsWord(tid)].Add(uint64(n))
	}
}

// A rescue is the guard's work for a killed process that cannot end, because some of its threads wait in its own
// mount. The guard answers as few requests as it can, and leaves the rest to the next process. The longer the process
// is stuck, the more it answers:
//
//  1. The process's own requests fail.
//  2. Page write-backs, for which an invalidation waits, are saved in the inbox and acknowledged.
//  3. Reads fail, because an invalidation may wait for their pages; the kernel asks again after a failed read-ahead.
//     Each thread's first lookup is sent back to be repeated, because the expiry of a name waits for the directory.
//  4. All other calls fail, because one of their programs must hold a lock that the process waits for.
type rescue struct {
	pid        int
	keeps      bool          // the inbox has all unanswered requests, because the kernel cannot resend them
	began      clock.Instant // when the process began to die
	progressed clock.Instant // then, or when a page was last saved for it
	inbox      *inbox
	scratch    *buffer
	repeated   map[uint32]bool // threads whose lookup was sent back
	savedBytes int
}

// stuckFor returns for how long the process has not come closer to its end.
func (r *rescue) stuckFor() time.Duration { return clock.Now().Sub(r.progressed) }

// run looks at each unanswered request once, and at new ones for a short time.
func (r *rescue) run() {
	if r.inbox == nil {
		ib, err := openInbox(guardMemory, nil)
		if err != nil {
			return
		}
		r.inbox, r.scratch, r.repeated = ib, new(buffer), map[uint32]bool{}
	}
	saved := r.savedBytes
	if r.keeps {
		// The other cells stay untouched: a thread of the process may still be reading into one.
		unanswered, _, _ := r.inbox.classify(guardFuse)
		for _, c := range unanswered {
			r.answer(c.request(), c)
		}
	} else if resend(guardFuse) != nil {
		return
	}
	for end := clock.Now().Add(dyingQuiet); !departed(r.pid) && clock.Now().Before(end); {
		var wait time.Duration
		if r.savedBytes > saved { // an invalidation sends its next page only now
			wait, saved = guardBeat, r.savedBytes
		}
		if !readable(guardFuse, wait) || !r.readNext() {
			return
		}
	}
}

// readNext reads one request, and answers it or leaves it to the next process. It reports whether it could.
func (r *rescue) readNext() bool {
	if !r.keeps {
		n, err := unix.Read(guardFuse, r.scratch[:])
		if err == nil {
			r.answer(r.scratch[:n], nil)
		}
		return err == nil
	}
	c := r.inbox.cellToRead()
	if c == nil {
		return false
	}
	_, err := unix.Read(guardFuse, c.data[:])
	if h, _ := header(c.request()); err != nil || !expectsReply(h.op) {
		r.inbox.release(c)
		return err == nil
	}
	c = r.inbox.compact(c)
	r.answer(c.request(), c)
	return true
}

// answer answers a request if the process may be waiting for it. c is the cell that has the request, or nil.
func (r *rescue) answer(request []byte, c *cell) {
	h, ok := header(request)
	if !ok || !expectsReply(h.op) {
		return
	}
	_, err := os.Stat(fmt.Sprintf("/proc/%d/task/%d", r.pid, h.pid))
	own, stuck := err == nil, r.stuckFor()
	failsReads := stuck > dyingQuiet || clock.Now().Sub(r.began) > readsWaitAtMost
	failsCalls := stuck > dyingFor || clock.Now().Sub(r.began) > callsWaitAtMost
	errno := syscall.EIO
	switch {
	case writtenBack(h.op, request):
		if stuck > savePagesAfter || r.savedBytes > 0 {
			r.savePages(h, request, c)
		}
		return
	case own, failsReads && h.op == opRead, failsCalls && !exempt(h.op, request):
		if h.op == opLookup { // after any other error, the kernel drops the name and the mounts on it
			errno = syscall.ENOMEM
		}
		if !own {
			_, _ = unix.Pwrite(guardMemory, binary.NativeEndian.AppendUint64(nil, 1), headFailed*8) // the page is in use already
		}
	case failsReads && h.op == opLookup && !r.repeated[h.pid]: // a second ESTALE would reach the program
		r.repeated[h.pid], errno = true, syscall.ESTALE
	default:
		return
	}
	out := failure(h.unique, errno)
	_, _ = unix.Write(guardFuse, out[:]) // fails if the caller or the connection is gone
}

// FailedCalls reports whether a guard has ever failed a program's call, to let a killed process end. m may be nil.
func (m *Memory) FailedCalls() bool { return m != nil && m.head[headFailed].Load() != 0 }

// savePages leaves a write-back to the next process, and tells the kernel that it is done.
func (r *rescue) savePages(h head, request []byte, c *cell) {
	if r.savedBytes > maxSavedBytes || len(request) < inHeaderSize+writeInSize {
		return
	}
	if c == nil {
		if c = r.inbox.store(request); c == nil {
			return
		}
	}
	c.mark.Store(1)
	var out [outHeaderSize + 8]byte
	binary.NativeEndian.PutUint32(out[:], uint32(len(out)))
	binary.NativeEndian.PutUint64(out[8:], h.unique)
	binary.NativeEndian.PutUint32(out[outHeaderSize:], uint32(len(request)-inHeaderSize-writeInSize))
	_, _ = unix.Write(guardFuse, out[:]) // fails if the connection is gone
	r.savedBytes += len(request) + smallBuffer
	r.progressed = clock.Now()
}

// readable reports whether a request can be read from a connection within the given time.
func readable(fuse int, wait time.Duration) bool {
	p := []unix.PollFd{{Fd: int32(fuse), Events: unix.POLLIN}}
	for {
		if _, err := unix.Poll(p, int(wait.Milliseconds())); err != unix.EINTR {
			return err == nil && p[0].Revents&unix.POLLIN != 0 && p[0].Revents&unix.POLLERR == 0
		}
	}
}
