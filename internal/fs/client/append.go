package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The kernel sends a write in parts of at most 1 MiB or 256 segments, and does not mark the last. A recall between two parts of an
// append would let another node's data in, so it waits until the call is over. Two signs show that: the thread's count of finished
// write calls grows, except for asynchronous writes; and the kernel extends its own size of the file, unless the daemon has done so.
// If another node's data gets in all the same, the next part is refused, and the program sees a short write.

const (
	// splitFrom is from which size an append may have further parts, because each segment has at least a byte.
	splitFrom = 256
	// nextPartLimit is how long a recall waits for an append's next part. On a client node, whose delays the leader does not
	// bear for long, it waits no longer for all parts.
	nextPartLimit = 3 * time.Second
	// appendLimit is how long a recall waits for all parts on a server node. The leader bears a minute with progress.
	appendLimit = 30 * time.Second
	// appendPollFirst is the pause before the count is read again.
	appendPollFirst = 100 * time.Microsecond
	// appendPollMost is the limit up to which that pause doubles.
	appendPollMost = 5 * time.Millisecond
)

// appendCall is one system call that appends to a file, or a series of asynchronous ones. The kernel runs one at a time for each file.
type appendCall struct {
	thread   uint32
	finished uint64        // the thread's write calls before it
	end      uint64        // of the last part, by the kernel's offsets
	revealed bool          // the kernel may have learnt the file's size since that part
	lastPart clock.Instant // when that was answered; 0 until then
	follows  uint64        // the size that the file must have for that part; 0 for the first
	leaves   uint64        // the file's size after it
	recalled clock.Instant // when a recall began to wait for it, or 0
	waiters  int           // recalls
	over     bool          // a recall has seen its end
}

// revealSize precedes whatever gives the kernel the file's size. The caller holds the inode's mu.
func (call *appendCall) revealSize() {
	if call != nil {
		call.revealed = true
	}
}

// beginAppend precedes each part of an append. The first part of a new call lets a waiting recall go first. The result is nil
// if the call has no other parts.
func (kc *kernelCache) beginAppend(ctx context.Context, req vfs.Request, in *inode, off uint64, n int) (*appendCall, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	call := in.kernel.appending
	inherited := call == nil && kc.inherited != 0 && in.kernel.appended == 0 // the previous daemon may have got the first part
	if req.InProcess || call == nil && n < splitFrom && !inherited {
		return nil, nil
	}
	contested := call != nil && (call.recalled != 0 || in.hold.Mode() != server.Write || call.leaves != in.attr.Size)
	in.mu.Unlock()
	finished, counted := procinfo.WriteCalls(int(req.Pid))
	var reached, known bool
	if contested || inherited {
		reached, known = kc.sizeReaches(in, off)
	}
	in.mu.Lock()
	if call != nil && !call.over && call.thread == req.Pid && call.finished == finished && call.end == off && (!reached || call.revealed) {
		call.follows = call.leaves
	} else {
		in.kernel.appending = nil
		for call != nil && call.waiters > 0 {
			if err := in.wait(ctx); err != nil {
				return nil, err
			}
		}
		if call = (&appendCall{thread: req.Pid, finished: finished}); inherited && known && !reached {
			call.follows = off
		} else if !counted || n < splitFrom {
			return nil, nil
		}
	}
	call.end, call.revealed, call.lastPart, in.kernel.appending = off+uint64(n), false, 0, call
	return call, nil
}

// placePart refuses a part of n bytes that would not follow the previous one. The caller holds in.mu and the write lease.
func (call *appendCall) placePart(in *inode, n int) error {
	switch {
	case call == nil:
	case call.follows != 0 && call.follows != in.attr.Size:
		call.over = true
		return errs.Interrupted.Err()
	default:
		call.leaves = in.attr.Size + uint64(n)
	}
	return nil
}

// endPart precedes the answer to a part.
func (call *appendCall) endPart(in *inode) {
	if call != nil {
		in.mu.Lock()
		defer in.mu.Unlock()
		call.lastPart = clock.Now()
	}
}

// sizeReaches reports whether the kernel's size of a file is at least end.
func (kc *kernelCache) sizeReaches(in *inode, end uint64) (reaches, known bool) {
	k := kc.mount.Load()
	if k == nil {
		return false, false
	}
	size, err := (*k).KnownSize(in.ino)
	return err == nil && size >= end, err == nil
}

// awaitAppend delays the revocation of a write lease until the append in progress is whole. The caller holds in.mu, which is
// released meanwhile, and closes the gate before it releases in.mu again.
func (lh *leaseHolder) awaitAppend(ctx context.Context, in *inode) error {
	call := in.kernel.appending
	if call == nil {
		return nil
	}
	if call.waiters++; call.recalled == 0 {
		call.recalled = clock.Now()
	}
	defer func() {
		call.waiters--
		in.changed()
	}()
	limit := appendLimit
	if lh.cfg.User != nil {
		limit = nextPartLimit
	}
	for pauses := backoff.New(appendPollFirst, appendPollMost); in.kernel.appending == call && in.hold.Mode() == server.Write && !call.over; {
		end := call.end
		in.mu.Unlock()
		lh.sess.Step() // or the leader would take this node for stuck
		returned, extended := call.hasReturned(), false
		if !returned {
			extended, _ = lh.kernel.sizeReaches(in, end)
		}
		in.mu.Lock()
		if call.over = call.end == end && (returned || extended && !call.revealed); call.over {
			break
		}
		if now := clock.Now(); now.Sub(call.recalled) > limit || call.lastPart != 0 && now.Sub(call.lastPart) > nextPartLimit {
			break
		}
		in.mu.Unlock()
		waited := pauses.Wait(ctx)
		if in.mu.Lock(); !waited {
			return opctx.Err(ctx, "a program is still appending to the file")
		}
	}
	return nil
}

// hasReturned reports whether the thread has left the call. A process that hangs in execve keeps /proc from answering in
// time, and has no call left either.
func (call *appendCall) hasReturned() bool {
	returned := make(chan bool, 1)
	go func() {
		finished, known := procinfo.WriteCalls(int(call.thread))
		returned <- !known || finished != call.finished || procinfo.SleepsOutsideWrite(int(call.thread))
	}()
	select {
	case has := <-returned:
		return has
	case <-time.After(nextPartLimit):
		return true
	}
}
