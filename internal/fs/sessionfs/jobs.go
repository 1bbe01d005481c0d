package sessionfs

import (
	"context"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// Shells ignore the error of a close, and a mapping has no close to report one. The layer therefore remembers which
// job has lost a file. It knows a job by its sandbox (procinfo.Sandbox) and its start, because sandboxes are reused.

// releasePoll is how often Published checks whether a job's files have been released.
const releasePoll = 2 * time.Millisecond

// loss is the most recently opened file of a sandbox that could not be published.
type loss struct {
	slot *fusefs.Slot
	err  error
}

func (l loss) opened() clock.Instant { return clock.Instant(l.slot[lossOpened].Load()) }

func errUnpublished(ino ids.Inode) error {
	return errs.E(errs.IO, "", "", "the latest changes to inode %d were not published", ino.Shown()).WithRemedy("unum lost list")
}

// Published fails if a file that a sandbox has opened since an instant could not be published. The kernel releases
// files in the background, so it waits for those whose close has failed and, if the job has ended, for all.
func (t *Tree) Published(ctx context.Context, sandbox int, since clock.Instant, ended bool) error {
	for {
		t.mu.Lock()
		l, lost := t.losses[sandbox]
		lost = lost && l.opened() >= since
		pending := false
		for h, v := range t.jobWriters {
			pending = pending || h.sandbox() == sandbox && (h.releasing || (ended || h.closeFailed) && v.copy.Unpublished())
		}
		t.mu.Unlock()
		switch {
		case lost:
			return l.err
		case !pending:
			return nil
		case !clock.Sleep(ctx, releasePoll):
			return opctx.Err(ctx, "a file is still being published")
		}
	}
}

// blame records that a handle's changes were not published. The caller holds t.mu.
func (t *Tree) blame(h *handle, ino ids.Inode, err error) {
	old, known := t.losses[h.sandbox()]
	if h.sandbox() == 0 || known && old.opened() > h.opened {
		return
	}
	if len(t.losses) >= maxFailures {
		t.forgetEndedLoss(h.sandbox())
	}
	t.losses[h.sandbox()] = loss{t.cfg.Memory.Take(slotLoss, uint64(h.sandbox()), uint64(h.opened), uint64(ino)), err}
	t.cfg.Memory.Free(old.slot)
}

// forgetEndedLoss drops the oldest loss whose sandbox is gone. The caller holds t.mu.
func (t *Tree) forgetEndedLoss(except int) {
	oldest := 0
	for pid, l := range t.losses {
		if pid != except && (oldest == 0 || l.opened() < t.losses[oldest].opened()) && syscall.Kill(pid, 0) == syscall.ESRCH {
			oldest = pid
		}
	}
	t.cfg.Memory.Free(t.losses[oldest].slot)
	delete(t.losses, oldest)
}
