package client

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/inodestate"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// done ends an admission with content.
func (in *inode) done() {
	in.mu.Lock()
	in.hold.Done()
	in.changed()
	in.mu.Unlock()
}

// revoke invalidates the kernel's caches of the inode, flushes its changes and drops the lease. It returns
// the released grant.
func (lh *leaseHolder) revoke(ctx context.Context, req vfs.Request, in *inode) (server.Held, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.revocations++; in.revocations == 1 {
		in.revoked = clock.Now()
	}
	defer func() { in.revocations-- }()
	if err := lh.awaitAppend(ctx, in); err != nil {
		return server.Held{}, err
	}
	for in.hold.Revoking() {
		if err := in.wait(ctx); err != nil {
			return server.Held{}, err
		}
	}
	if in.hold.Mode() == server.None {
		return in.givenUp(in.hold.Through()), nil
	}
	epoch := in.hold.Epoch()
	in.hold.Revoke()
	in.revoked = clock.Now()
	err := lh.runRevocation(ctx, req, in)
	if err == nil && in.hold.Epoch() != epoch {
		err = session.LostError() // the old lease is lost, and there may be a new one
	}
	var h server.Held
	if err == nil {
		in.retainNames()
		in.forget()
		h = in.givenUp(in.hold.Seq())
	}
	in.hold.End()
	in.kernel.resizing.overstating = false
	in.changed()
	return h, err
}

// linger briefly counts a file as open if a program has just looked it up, so that a rename over it leaves
// that program the old file or the new one, never neither.
func (lh *leaseHolder) linger(in *inode) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.open.count == 0 && in.kernel.lookups > 0 && in.open.closing == nil && !in.isDir() && clock.Now().Sub(in.used) < foundFor {
		in.open.count++
		in.open.lingering++
		time.AfterFunc(foundFor, func() {
			in.mu.Lock()
			in.open.lingering--
			in.mu.Unlock()
			lh.closeInode(in, false, nil)
		})
	}
}

// runRevocation executes the steps of a revocation until the lease can be dropped. The caller holds in.mu.
func (lh *leaseHolder) runRevocation(ctx context.Context, req vfs.Request, in *inode) (err error) {
	for patience := 2 * time.Millisecond; err == nil; {
		switch in.hold.RevokeStep(inodestate.Facts{Dir: in.isDir(), InKernel: lh.kernel.mount.Load() != nil && in.kernel.lookups > 0, Unshipped: in.changes.Uncommitted()}) {
		case inodestate.Wait:
			err = in.wait(ctx)
		case inodestate.ExpireNames:
			in.changed()
			err = lh.kernel.expireNames(ctx, in)
			in.hold.NamesExpired()
		case inodestate.EmptyPages:
			err = lh.kernel.revokePages(ctx, in, patience)
			patience *= 2
		case inodestate.Ship:
			in.mu.Unlock()
			err = lh.flusher.flush(ctx, req)
			in.mu.Lock()
		case inodestate.Finish:
			return nil
		}
	}
	return err
}

// onRecall answers the leader's recall of a lease.
func (lh *leaseHolder) onRecall(ctx context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.RecallRequest](req)
	if err != nil {
		return nil, err
	}
	if lh.cfg.User != nil { // on a slow link the flush outlasts the call, and no write may slip in before the next
		var cancel context.CancelFunc
		ctx, cancel = opctx.Bounded(context.WithoutCancel(ctx))
		defer cancel()
	}
	return lh.recall(ctx, &q)
}

const (
	// foundFor is how long a file that a program has looked up survives being replaced, because the program may
	// be opening it.
	foundFor = time.Second
	// grantWait is how long a recall waits for its grant if that is still in transit.
	grantWait = 300 * time.Millisecond
	// recallsAtOnce is how many leases are given up at a time when many are recalled.
	recallsAtOnce = 16
	// recallManyFor is for how long: those that take longer are recalled again, each by itself.
	recallManyFor = time.Second
)

// onRecallMany answers the recall of many leases.
func (lh *leaseHolder) onRecallMany(ctx context.Context, _ ids.Node, req []byte) (any, error) {
	q, err := decode[server.RecallManyRequest](req)
	if err != nil {
		return nil, err
	}
	if len(q.Recalls) > server.MaxAttrs {
		return nil, errs.E(errs.Invalid, "recall", "", "%d leases, limit %d", len(q.Recalls), server.MaxAttrs)
	}
	ctx, cancel := context.WithTimeout(ctx, recallManyFor)
	defer cancel()
	r := server.RecallManyReply{Replies: make([]server.RecallReply, len(q.Recalls))}
	var next atomic.Int32
	var wg sync.WaitGroup
	for range min(recallsAtOnce, len(q.Recalls)) {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(q.Recalls); i = int(next.Add(1)) - 1 {
				one := server.RecallRequest{Caller: q.Caller, Ino: q.Recalls[i].Ino, Seq: q.Recalls[i].Seq, Mode: q.Recalls[i].Mode}
				if h, err := lh.recall(ctx, &one); err == nil {
					r.Replies[i] = h
					r.Replies[i].Done = true
				}
			}
		})
	}
	wg.Wait()
	return r, nil
}

// recall releases one recalled lease.
func (lh *leaseHolder) recall(ctx context.Context, q *server.RecallRequest) (r server.RecallReply, err error) {
	s, current, err := lh.sess.CheckRecall(q.Caller)
	if !current {
		return r, err
	}
	in, unpin := lh.inodes.pin(q.Ino)
	defer unpin()
	in.mu.Lock()
	in.enterEpoch(s.Epoch)
	if in.hold.Awaits(q.Seq) {
		// The grant is in transit, so let it be used once. Wait only briefly: the reply may have been lost, and
		// the repeated request may be queued behind this recall.
		wctx, cancel := context.WithTimeout(ctx, grantWait)
		for in.hold.Awaits(q.Seq) && in.wait(wctx) == nil {
		}
		cancel()
	}
	if !in.hold.Recall(q.Seq, s.Epoch) {
		in.mu.Unlock()
		return r, nil
	}
	deferred := lh.flusher.deferrals.defers(in)
	in.mu.Unlock()
	if deferred {
		lh.sess.Step() // a leader of release 0.5 ignores the answer, but then waits for a minute
		return r, errDeferred
	}
	if q.Mode == server.Write { // perhaps to put another file in its place
		lh.linger(in)
	}
	in.mu.Lock()
	turn := time.Duration(0)
	if in.isDir() && in.changes.Names() > 0 {
		turn = in.names.alone.Add(turnFor).Sub(clock.Now())
	}
	in.mu.Unlock()
	clock.Sleep(ctx, turn)
	h, err := lh.revoke(ctx, vfs.Request{}, in)
	if err != nil {
		return r, err
	}
	in.mu.Lock()
	in.names.promised.ended = clock.Now()
	in.mu.Unlock()
	return server.RecallReply{Open: h.Open, At: h.At}, nil
}
