package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// reclaimLimit bounds how long a write waits for the space of removed files; it is below opctx.Limit.
	reclaimLimit = 17 * time.Second
	// reclaimBeat is how often a waiting write shows the leader progress, so that a recall does not end the session.
	reclaimBeat = 500 * time.Millisecond
	// compactionAwaitedUpTo is the most bytes for which a write waits for compaction. More might never fit.
	compactionAwaitedUpTo = 4 << 20
	// compactionBlocksFor is how long that wait may hold up a recall. After a minute the recall would cost the session.
	compactionBlocksFor = 20 * time.Second
	// compactionAsk bounds the question to the leader, because a recovery may be waiting for the write's pages.
	compactionAsk = 5 * time.Second
)

// checkSpace refuses a write that would not fit on a storage node beside the pending changes, so that ENOSPC
// is reported by the write itself. It first waits for the space of removed files and overwritten data.
func (fw *fileWriter) checkSpace(ctx context.Context, req vfs.Request, more int) error {
	return fw.awaitSpace(ctx, req, more, alwaysBlocks)
}

// checkSpaceIn is checkSpace for a write to a file, which may wait longer while nobody recalls that file's lease.
func (fw *fileWriter) checkSpaceIn(ctx context.Context, req vfs.Request, in *inode, more int) error {
	return fw.awaitSpace(ctx, req, more, func() bool {
		in.mu.Lock()
		defer in.mu.Unlock()
		return in.hold.Recalled()
	})
}

// awaitSpace implements checkSpace; blocks is that of awaitCompaction.
func (fw *fileWriter) awaitSpace(ctx context.Context, req vfs.Request, more int, blocks func() bool) error {
	need := func() uint64 { return uint64(fw.backlog.bytes.Load()) + uint64(more) }
	free := fw.flusher.freeSpace(ctx, need())
	removed := clock.Instant(fw.removed.Load()) // later removals do not prolong the wait
	for again := fw.cfg.Reclaim != nil; again && free <= Reserve+need() && fw.couldFit(more, free) && ctx.Err() == nil; {
		again = clock.Now().Sub(removed) < removedWithin
		if err := fw.flusher.settle(ctx, req); errs.Has(err, errs.Timeout) { // removals may be pending
			break
		} else if err != nil && !errs.Has(err, errs.NoSpace) {
			return err
		}
		if free = fw.flusher.reclaim(ctx, need(), true); again && free <= Reserve+need() {
			clock.Sleep(ctx, removedWithin/10)
		}
	}
	if free <= Reserve+need() && fw.cfg.Reclaim != nil && more <= compactionAwaitedUpTo {
		free = fw.flusher.awaitCompaction(ctx, free, need, blocks)
	}
	if free <= Reserve+need() {
		return errNoSpace(free)
	}
	if fw.backlog.tooLarge() {
		defer fw.cfg.yieldToRecalls(ctx, clock.Now())
		if err := fw.awaitFlush(ctx); err != nil || !fw.backlog.tooLarge() {
			return err
		}
		return fw.makeRoom(ctx, req)
	}
	return nil
}

func errNoSpace(free uint64) error {
	return errs.E(errs.NoSpace, "write", "", "a storage node has %d MiB free, and %d MiB are reserved", free>>20, Reserve>>20)
}

// awaitCompaction waits until there is space, for as long as the leader expects compaction to free some. It returns the
// free bytes. blocks reports whether the wait may be holding up a recall.
func (fl *flusher) awaitCompaction(ctx context.Context, free uint64, need func() uint64, blocks func() bool) uint64 {
	epoch, harmless := fl.sess.Epoch(), clock.Now()
	for expected := false; free <= Reserve+need(); free = fl.reclaim(ctx, need(), false) {
		compacts, err := fl.leaderCompacts(ctx)
		if err == nil { // otherwise the last answer stands, as during an election
			expected = compacts
		}
		if !blocks() {
			harmless = clock.Now()
		}
		if !expected || fl.sess.Epoch() != epoch || opctx.Program(ctx).Abandoned() || clock.Now().Sub(harmless) > compactionBlocksFor {
			break
		}
		if compacts {
			opctx.Restart(ctx)
		}
		if fl.sess.Step(); !clock.Sleep(ctx, reclaimBeat) {
			break
		}
	}
	return free
}

// alwaysBlocks is awaitCompaction's blocks for a caller that cannot tell.
func alwaysBlocks() bool { return true }

// leaderCompacts asks the leader whether compaction is about to free space.
func (fl *flusher) leaderCompacts(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, compactionAsk)
	defer cancel()
	r, _, err := session.Ask[server.StatReply](ctx, fl.sess, server.MethodStat, func(k server.Caller) any { return server.StatRequest{Caller: k} })
	return err == nil && r.Compacting, err
}

// awaitFlush waits for the flush in progress, if there is one, which may make enough room.
func (fw *fileWriter) awaitFlush(ctx context.Context) error {
	if !fw.flusher.streams() {
		return nil
	}
	defer fw.flusher.progress.Extend(ctx)()
	err := fw.sess.Acquire(ctx, fw.backlog.turn, stillFlushing)
	if err == nil {
		<-fw.backlog.turn
	}
	return err
}

// makeRoom flushes on behalf of a write. It does not wait for a lost session's successor, because the recovery
// may be waiting for a page that the write has locked.
func (fw *fileWriter) makeRoom(ctx context.Context, req vfs.Request) error {
	if s, _ := fw.sess.Current(); s.ID != 0 && !fw.sess.Replaying() || fw.sess.Losing() {
		return fw.flusher.flushIn(ctx, req, s)
	}
	return fw.flusher.flush(ctx, req)
}

// couldFit reports whether so many bytes might fit if all stored content were garbage.
func (fw *fileWriter) couldFit(bytes int, free uint64) bool {
	// Used is measured with the root volume's copies; a volume with fewer gets more out of the same disks.
	const copiesRatio = 5
	return fw.cfg.Used == nil || uint64(bytes) <= free+copiesRatio*fw.cfg.Used()
}

// reclaim calls Config.Reclaim.
func (fl *flusher) reclaim(ctx context.Context, need uint64, flush bool) (free uint64) {
	ctx, cancel := context.WithTimeout(ctx, reclaimLimit)
	defer cancel()
	go func() {
		for ; ctx.Err() == nil; clock.Sleep(ctx, reclaimBeat) {
			fl.sess.Step()
		}
	}()
	asked := fl.storedNow()
	free = fl.cfg.Reclaim(ctx, need, flush)
	fl.space.record(asked, free)
	return free
}
