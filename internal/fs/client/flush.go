package client

import (
	"cmp"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/journal"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// flushEvery bounds the age of pending changes (P3 allows 5 s).
	flushEvery = 2 * time.Second
	// lastFlush bounds the flush when the daemon stops.
	lastFlush = 3 * time.Second
	// stillFlushing explains the timeout of a wait for a flush.
	stillFlushing = "earlier changes of this node are still being written"
)

// flusher writes the backlog back to the volume.
type flusher struct {
	cfg     *Config
	count   *counts
	sess    *session.Session
	inodes  *inodeTable
	backlog *backlog
	kernel  *kernelCache
	content *contentCache

	lostSince func(clock.Instant) bool // reports whether pending changes were lost since then

	atimes      atimes
	progress    opctx.Progress // counts stored blocks: slow disks must not fail the operations that wait for them
	holes       atomic.Int64   // punches that may be in progress, including the previous process's; see fold
	foldAt      int            // tests lower it
	manual      atomic.Bool    // tests set it to stop background flushes
	alwaysFolds bool           // tests set it to fold under any leader

	syncs       syncQueue
	slots       storeSlots
	space       spaceEstimate
	deferrals   deferrals
	queuedAhead atomic.Int64  // uploads that wait for a slot
	flushed     atomic.Uint64 // the bytes that flushes have waited for

	// Guarded by backlog.turn.
	refusal    error // of an operation in the current batch
	unanswered *nameFlush
	inlined    inlinedFiles
	packed     map[ids.BlockName]*journal.Block // the blocks of the current batch, in case they must be stored again
}

// flush makes all pending changes durable: it stores the blocks, then commits one log entry that names them.
// If it returns nil, every earlier change that had not been lost is committed.
func (fl *flusher) flush(ctx context.Context, req vfs.Request) error {
	s, err := fl.sess.Await(ctx)
	if err == nil {
		err = fl.flushIn(ctx, req, s)
	}
	return err
}

// flushIn is flush within the session first. It fails if that session is lost before its turn, because the
// changes are lost with it.
func (fl *flusher) flushIn(ctx context.Context, req vfs.Request, first session.State) error {
	_, err := fl.flushWith(ctx, req, first, nil, nil)
	return err
}

// flushWith is flushIn with an operation for the leader, last, at the end of the log entry. It passes that
// entry to send, and reports whether last was executed or failed. It was not if nothing was pending, if names
// had changed locally, or if leases conflicted with it, whose holders may be waiting for this flush.
func (fl *flusher) flushWith(ctx context.Context, req vfs.Request, first session.State, last *meta.Op, send sendFunc) (sent bool, err error) {
	defer fl.progress.Extend(ctx)()
	if err := fl.sess.Acquire(ctx, fl.backlog.turn, stillFlushing); err != nil {
		return false, err
	}
	return fl.flushTurn(ctx, req, first, last, send)
}

// sendFunc sends the log entry that ends with a caller's operation.
type sendFunc func(context.Context, session.State, []meta.Op) ([]meta.Result, error)

// flushTurn is flushWith for a caller that holds backlog.turn, which it releases. It serves the syncs that wait.
func (fl *flusher) flushTurn(ctx context.Context, req vfs.Request, first session.State, last *meta.Op, send sendFunc) (sent bool, err error) {
	defer func() {
		if fl.unanswered == nil {
			fl.packed = nil
		}
		fl.deferrals.full.Store(errs.Has(err, errs.NoSpace))
		<-fl.backlog.turn
	}()
	if err := fl.resend(ctx, req, first); err != nil {
		return false, err
	}
	order := &fl.cfg.totals.order.first
	barrier, g, began := order.Load(), fl.syncs.take(), time.Now()
	b := fl.backlog.takeBatch()
	b.awaited, fl.refusal = g != nil, nil
	fl.awaitBarrier(ctx)
	sent, err = fl.flushBatch(ctx, req, first, b, last, send)
	if err == nil && barrier != nil && barrier.flusher == fl {
		order.CompareAndSwap(barrier, nil)
	}
	if g != nil {
		g.committed, g.refusal, g.flushed = err == nil || fl.refusal != nil, fl.refusal, fl.flushed.Load()
		fl.syncs.finish(g, time.Since(began))
	}
	return sent, err
}

// flushBatch commits a batch that was just cut. The caller holds backlog.turn.
func (fl *flusher) flushBatch(ctx context.Context, req vfs.Request, first session.State, b batch, last *meta.Op, send sendFunc) (sent bool, err error) {
	s, err := fl.sess.AwaitSame(ctx, first) // proves that no change was lost just before the cut
	if err != nil {
		fl.backlog.requeue(&b)
		return false, err
	}
	if len(b.Names) > 0 { // last has to wait, because these need the leases that it releases
		return false, fl.flushNames(ctx, req, s, b)
	}
	if len(b.Files) == 0 {
		fl.backlog.commit(s, &b, nil)
		return false, nil
	}
	defer prometheus.NewTimer(fl.count.flushes).ObserveDuration()
	// Others rely on the flush from here on, so it continues if its caller gives up. After an abort
	// (vfs.Abortable), as after a timeout, the next flush sends the changes again.
	ctx, cancel := fl.sess.Uninterruptible(ctx, req)
	defer cancel()
	defer fl.progress.Extend(ctx)()
	ops, err := fl.pack(ctx, s, &b, b.Files)
	ops = append(ops, fl.atimes.take()...)
	own := len(ops)
	if last != nil {
		ops = append(ops, *last)
	}
	var results []meta.Result
	for parts := journal.Records(ops); err == nil && len(parts) > 0; parts = parts[1:] {
		part := parts[0]
		if last != nil && len(parts) == 1 {
			if len(part) > 1 {
				var rs []meta.Result
				rs, err = send(ctx, s, part)
				sent = err != nil || len(rs) == len(part)
				results = append(results, rs...)
			}
			break
		}
		var r server.ApplyReply
		r, _, _, err = fl.sess.Apply(ctx, req, s, part, session.Options{Flush: true})
		results = append(results, r.Results...)
	}
	if err != nil {
		fl.backlog.requeue(&b)
		return sent, err
	}
	after := make(map[ids.Inode]*meta.Attr, len(b.Files))
	for i := range results[:min(own, len(results))] {
		if a := results[i].AttrOf(ops[i].Ino); a != nil {
			after[a.Ino] = a
		}
		err = cmp.Or(err, fl.checkResult(&ops[i], &results[i]))
	}
	fl.backlog.paceAfter(&b)
	fl.backlog.commit(s, &b, after)
	return sent, err
}

// checkResult returns an error if the state machine has refused an operation that was made under a lease,
// which is a bug on one side.
func (fl *flusher) checkResult(op *meta.Op, r *meta.Result) error {
	if r.Err == 0 || errs.Class(r.Err) == errs.NotFound && len(op.Dirs()) == 0 { // removed before it was flushed
		return nil
	}
	fl.cfg.Log.Error("flushed operation refused", "inode", uint64(op.Ino), "kind", op.Kind, "why", r.Why)
	fl.refusal = errs.E(errs.IO, "flush", "", "operation on inode %d refused: %s", op.Ino, r.Why)
	return fl.refusal
}

// settle flushes if anything is pending.
func (fl *flusher) settle(ctx context.Context, req vfs.Request) error {
	if fl.backlog.clean() {
		fl.awaitBarrier(ctx)
		return nil
	}
	return fl.flush(ctx, req)
}

// onSettle flushes at the leader's request.
func (fl *flusher) onSettle(ctx context.Context, _ ids.Node, _ []byte) (any, error) {
	return server.Empty{}, fl.settle(ctx, vfs.Request{})
}

// store stores a block with Put or PutAgain. It retries for as long as the session lasts.
func (fl *flusher) store(ctx context.Context, s session.State, put func(context.Context, []byte) (ids.BlockName, error), data []byte) (ids.BlockName, error) {
	if fl.sess.Epoch() != s.Epoch { // data may be a copy of journal memory that another volume has reused since
		return ids.BlockName{}, session.LostError()
	}
	ctx, cancel := fl.sess.WithEpoch(ctx, s.Epoch) // purge may be waiting for the caller
	defer cancel()
	for delay := backoff.New(session.RetryFirst, session.RetryMost); ; {
		name, err := put(ctx, data)
		if errs.Has(err, errs.NoSpace) && fl.cfg.Reclaim != nil { // the gossiped free space was outdated
			fl.deferrals.full.Store(true) // the following waits outlast a recall
			free := fl.reclaim(ctx, uint64(len(data)), false)
			if fl.awaitCompaction(ctx, free, func() uint64 { return 0 }, alwaysBlocks) > Reserve {
				name, err = put(ctx, data)
			}
		}
		if err == nil {
			fl.sess.Step()
		}
		if err != nil && fl.sess.Epoch() != s.Epoch {
			return name, session.LostError()
		}
		if err == nil || !session.Retryable(err) || ctx.Err() != nil {
			return name, err
		}
		delay.Wait(ctx)
		if _, err := fl.sess.AwaitSame(ctx, s); err != nil {
			return name, err
		}
	}
}

// packFiles turns files of a batch into operations and stores their larger pieces as blocks.
func (fl *flusher) packFiles(ctx context.Context, s session.State, from *batch, files []*journal.File) error {
	for _, f := range files {
		f.Ops = nil // left by a failed attempt
	}
	fl.sess.BeginStoring()
	fl.packed = map[ids.BlockName]*journal.Block{}
	lags := fl.sess.PackingLags()
	if (lags || fl.alwaysFolds) && !fl.sess.Replaying() && !fl.cfg.Remote { // another site must recognize a replayed batch
		fl.fold(ctx, from, files)
	}
	blocks := journal.Pack(files, from.awaited && !lags && !fl.cfg.distant() && from.FitsInline())
	if !lags && !fl.alwaysFolds {
		fl.shedInline(files)
	}
	for _, f := range files {
		from.inodes[f.Ino].content.foldIn -= f.Inline
		fl.flushed.Add(uint64(f.Inline))
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	for _, f := range files {
		if f.Bytes() >= storeFrom && fl.holes.Load() == 0 { // a hole is punched without the journal
			wg.Go(func() { fl.kernel.storePages(ctx, from.inodes[f.Ino], f.Pending) })
		}
	}
	return errs.Wrap(fl.storeBlocks(ctx, s, from, blocks), "store blocks", "")
}

// pack is packFiles that also returns all operations.
func (fl *flusher) pack(ctx context.Context, s session.State, from *batch, files []*journal.File) ([]meta.Op, error) {
	if err := fl.packFiles(ctx, s, from, files); err != nil {
		return nil, err
	}
	var ops []meta.Op
	for _, f := range files {
		ops = append(ops, f.Ops...)
	}
	return ops, nil
}

// run flushes every flushEvery and whenever the backlog asks for it. When ctx ends it flushes once more.
func (fl *flusher) run(ctx context.Context) {
	for {
		t := time.NewTimer(flushEvery)
		select {
		case <-t.C:
		case <-fl.backlog.urgent:
		case <-ctx.Done():
		}
		t.Stop()
		if cause := context.Cause(ctx); cause == session.ErrResting {
			return
		} else if cause != nil {
			fl.cfg.totals.refused.saveAll(fl)
			last, cancel := context.WithTimeout(context.Background(), lastFlush)
			fl.kernel.mount.Store(nil) // the mount has already ended
			s, _ := fl.sess.Current()
			// A flush outlives its context, so quarantine the changes that are not committed by then.
			t := time.AfterFunc(lastFlush, func() { fl.sess.Lose(s.Epoch, "the daemon ended") })
			if err := fl.settle(last, vfs.Request{}); err != nil {
				fl.cfg.Log.Warn("cannot flush at shutdown", "err", err)
				fl.sess.Lose(s.Epoch, "the daemon ended: "+err.Error())
			}
			t.Stop()
			cancel()
			return
		}
		if fl.sess.Resting() || fl.manual.Load() {
			continue
		}
		sctx, cancel := opctx.Bounded(ctx)
		err := fl.flushAndReport(sctx)
		if err == nil {
			err = fl.flushAtimes(sctx)
		}
		if err != nil && ctx.Err() == nil && !fl.sess.Resting() { // a client rests only without changes
			fl.cfg.Log.Warn("cannot flush", "err", err, "pending_bytes", fl.backlog.bytes.Load())
		}
		cancel()
	}
}
