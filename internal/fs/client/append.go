package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The kernel sends a write in parts of at most 1 MiB or 256 segments, and does not mark the last. A recall between two parts of an
// append would let another node's data in, so it waits until the thread's count of finished write calls has grown.

const (
	// splitFrom is from which size an append may have further parts. Reading the count would slow smaller ones.
	splitFrom = 64 << 10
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

// appendCall is one system call that appends to a file. The kernel runs one at a time for each file.
type appendCall struct {
	thread   uint32
	finished uint64        // the thread's write calls before it
	lastPart clock.Instant // when that arrived
	recalled clock.Instant // when a recall began to wait for it, or 0
	waiters  int           // recalls
}

// beginAppend precedes each part of an append. The first part of a new call lets a waiting recall go first.
func (in *inode) beginAppend(ctx context.Context, req vfs.Request, n int) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	call := in.kernel.appending
	if req.InProcess || call == nil && n < splitFrom {
		return nil
	}
	in.mu.Unlock()
	finished, writes := procinfo.WriteCall(int(req.Pid))
	in.mu.Lock()
	if call != nil && writes && call.thread == req.Pid && call.finished == finished {
		call.lastPart = clock.Now()
		return nil
	}
	in.kernel.appending = nil
	for call != nil && call.waiters > 0 {
		if err := in.wait(ctx); err != nil {
			return err
		}
	}
	if writes && n >= splitFrom {
		in.kernel.appending = &appendCall{thread: req.Pid, finished: finished, lastPart: clock.Now()}
	}
	return nil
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
	for pauses := backoff.New(appendPollFirst, appendPollMost); in.kernel.appending == call && in.hold.Mode() == server.Write; {
		left := min(call.lastPart.Add(nextPartLimit), call.recalled.Add(limit)).Sub(clock.Now())
		if left <= 0 {
			return nil
		}
		in.mu.Unlock()
		lh.sess.Step() // or the leader would take this node for stuck
		over := call.isOver(left)
		waited := over || pauses.Wait(ctx)
		in.mu.Lock()
		if over {
			return nil
		}
		if !waited {
			return opctx.Err(ctx, "a program is still appending to the file")
		}
	}
	return nil
}

// isOver reports whether the call has returned. A process that hangs in execve keeps /proc from answering within the limit,
// and has no call left either.
func (call *appendCall) isOver(limit time.Duration) bool {
	over := make(chan bool, 1)
	go func() {
		finished, writes := procinfo.WriteCall(int(call.thread))
		over <- !writes || finished != call.finished
	}()
	select {
	case is := <-over:
		return is
	case <-time.After(limit):
		return true
	}
}
