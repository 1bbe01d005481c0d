package client

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/client/session"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

const (
	// MaxCommit bounds the encoded guards and operations of a commit, in bytes. The rest of a log entry
	// is for the leader's lists of sessions that have removed files open.
	MaxCommit = meta.MaxBatch - 64<<10
	// batchIdle is how long a batch that is not used keeps an idle volume's session.
	batchIdle = time.Minute
	// batchLimit bounds a call on a batch, which may send a megabyte over a slow, shared link.
	batchLimit = 5 * time.Minute
)

// ErrOutcomeUnknown is wrapped by the error of a commit that may have been applied, or may still be.
// Test for it before the error's class. For a numbered commit, LastCommit tells the outcome.
var ErrOutcomeUnknown = session.ErrOutcomeUnknown

// Batch prepares an atomic commit that bypasses the cache. It belongs to one session, and its methods fail
// with class IO once that has ended. It is safe for concurrent use, and needs no closing.
type Batch struct {
	c      *Client
	under  session.State
	stored uint64 // see meta.Command.Stored
}

// Begin starts a batch in the current session with a volume.
func (t *Tree) Begin(ctx context.Context, v ids.Volume) (*Batch, error) {
	return on(t, ctx, v.Root(), func(c *Client) (*Batch, error) { return c.newBatch(ctx) })
}

func (c *Client) newBatch(ctx context.Context) (*Batch, error) {
	b := &Batch{c: c}
	ctx, leave := b.enter(ctx)
	defer leave()
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	s, err := c.sess.Await(ctx)
	if err != nil {
		return nil, err
	}
	b.under, b.stored = s, c.sess.Collections()
	return b, nil
}

// enter bounds a call, and keeps the session from resting until batchIdle after it.
func (b *Batch) enter(ctx context.Context) (_ context.Context, leave func()) {
	b.c.sess.Enter()
	ctx, cancel := context.WithTimeout(ctx, max(batchLimit, b.c.sess.Limit()))
	return ctx, func() {
		cancel()
		time.AfterFunc(batchIdle, b.c.sess.Leave)
	}
}

// Reserve returns the first of n consecutive numbers for the Ino of OpCreate, which must be used in ascending
// order. An aborted commit uses none.
func (b *Batch) Reserve(ctx context.Context, n int) (first ids.Inode, err error) {
	if n == 0 {
		return 0, nil
	}
	ctx, leave := b.enter(ctx)
	defer leave()
	op := meta.Op{Kind: meta.OpReserve, Flags: meta.ReserveAtomic, Len: uint64(n)}
	r, _, _, err := b.c.sess.Apply(ctx, vfs.Request{}, b.under, []meta.Op{op}, session.Options{})
	if err != nil {
		return 0, err
	}
	return r.Results[0].Ino, result(op.Kind, &r.Results[0])
}

// Store stores one block for the batch's extents. The caller must not change data afterwards.
func (b *Batch) Store(ctx context.Context, data []byte) (ids.BlockName, error) {
	if len(data) == 0 || len(data) > ids.MaxBlock {
		return ids.BlockName{}, errs.E(errs.Invalid, "store block", "", "%d bytes, want 1 to %d", len(data), ids.MaxBlock)
	}
	ctx, leave := b.enter(ctx)
	defer leave()
	err := abandonable(ctx, func() error { return b.c.writer.checkSpace(ctx, vfs.Request{}, len(data)) })
	if err != nil {
		return ids.BlockName{}, err
	}
	return b.c.flusher.store(ctx, b.under, b.c.cfg.Blocks.Put, data)
}

// Commit durably applies all operations if all guards hold, and otherwise none; meta.CheckAtomic says which
// operations are allowed. The last result that mentions an inode has its final attributes. A number other
// than 0 is stored with the commit, for LastCommit.
//
// A failed guard has class NameTooOld or LockHeld, and a refused operation has its own class. After
// BlockTooOld, the caller starts again with a new batch.
//
// The leader recalls this node's leases too. The caller must therefore not serve a kernel request that
// has locked a page or a directory which the commit changes or guards.
func (b *Batch) Commit(ctx context.Context, number uint64, guards []meta.Guard, ops []meta.Op) ([]meta.Result, error) {
	if err := meta.CheckAtomic(guards, ops); err != nil {
		return nil, err
	}
	if n := len(wire.MustMarshal(meta.Command{Guards: guards, Ops: ops})); n > MaxCommit {
		return nil, errs.E(errs.TooLarge, "commit", "", "%d bytes, limit %d", n, MaxCommit)
	}
	ctx, leave := b.enter(ctx)
	defer leave()
	inline := 0
	for i := range ops {
		for _, e := range ops[i].Extents {
			inline += len(e.Data)
		}
	}
	if err := abandonable(ctx, func() error {
		// This node's earlier changes go first (P3).
		if err := b.c.flusher.settle(ctx, vfs.Request{}); err != nil || inline == 0 {
			return err
		}
		return b.c.writer.checkSpace(ctx, vfs.Request{}, inline)
	}); err != nil {
		return nil, err
	}
	commit := &server.Commit{Guards: guards, Number: number, Quota: b.c.cfg.limits()}
	r, err := b.c.sess.Commit(ctx, b.under, server.ApplyRequest{Ops: ops, Stored: b.stored, Commit: commit})
	if err == nil {
		b.c.backlog.noteCommit(ops, r.Results)
	}
	return r.Results, err
}

// abandonable waits for f until ctx ends. A flush that f has begun continues, because others rely on it.
func abandonable(ctx context.Context, f func() error) error {
	done := make(chan error, 1)
	go func() { done <- f() }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return opctx.Err(ctx, "earlier changes of this node are still being written")
	}
}

// LastCommit returns the number of this node's last numbered commit to a volume, or 0. No commit that this
// node has sent before the call takes effect after it.
func (t *Tree) LastCommit(ctx context.Context, v ids.Volume) (number uint64, err error) {
	return on(t, ctx, v.Root(), func(c *Client) (uint64, error) { return c.lastCommit(ctx) })
}

// lastCommit fences the current session. Opening that has ended the node's earlier ones.
func (c *Client) lastCommit(ctx context.Context) (uint64, error) {
	ctx, cancel := c.sess.Bounded(ctx)
	defer cancel()
	for {
		s, err := c.sess.Await(ctx)
		if err != nil {
			return 0, err
		}
		r, err := c.sess.Commit(ctx, s, server.ApplyRequest{Commit: &server.Commit{Fence: true}})
		if err == nil {
			return r.Commit.Number, nil
		}
		overtaken := r.Commit != nil // by the fence of a concurrent call
		if !overtaken && c.sess.ID() == s.ID {
			return 0, err
		}
	}
}
