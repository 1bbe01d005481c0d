package server

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/change"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Methods of the leader for transactions, which only storage nodes may call. Those that wait for another transaction
// are separate, so that its steps do not queue behind them.
const (
	MethodTxFlush    = "vice.txflush"    // Caller -> Empty: all responsive sessions have flushed
	MethodTxRecall   = "vice.txrecall"   // TxRecallRequest -> TxReply
	MethodTxPrepare  = "vice.txprepare"  // TxRequest with meta.TxPrepare -> TxReply
	MethodTxStep     = "vice.txstep"     // TxRequest with another step -> TxReply
	MethodTxProgress = "vice.txprogress" // TxRequest with only an ID -> Empty: its coordinator has advanced
)

// txRetry is the pause before a leader tries again to apply a committed transaction.
const txRetry = 100 * time.Millisecond

// TxRequest asks for one step. For a prepared transaction, meta.TxCommit applies all chunks.
type TxRequest struct {
	Caller
	Tx     meta.TxCommand `cbor:"3,keyasint"`
	Stored uint64         `cbor:"4,keyasint,omitempty"` // see meta.Command.Stored
}

// TxReply answers a TxRequest.
type TxReply struct {
	First   ids.Inode      `cbor:"1,keyasint,omitempty"` // of the reserved numbers
	Outcome meta.TxOutcome `cbor:"2,keyasint,omitempty"`
	// Yield says that nothing was done, and that the transaction must release its holds for an older one.
	Yield bool `cbor:"3,keyasint,omitempty"`
}

// TxRecallRequest brings into the log whatever an ordinary reader of some inodes would see.
type TxRecallRequest struct {
	Caller
	ID     meta.TxID   `cbor:"3,keyasint"`
	Inos   []ids.Inode `cbor:"4,keyasint,omitempty"`
	All    bool        `cbor:"5,keyasint,omitempty"` // recall read leases too
	Locker ids.Session `cbor:"6,keyasint,omitempty"` // has a lock in the way, and is ended if it is unresponsive

	Holding  bool             `cbor:"7,keyasint,omitempty"` // the transaction is prepared
	Excludes meta.TxExclusion `cbor:"8,keyasint,omitempty"` // also wait for the transactions that conflict with this
}

func (s *Server) txFlush(ctx context.Context, _ ids.Node, _ *Caller) (Empty, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return Empty{}, err
	}
	l.settle(ctx, false) // what it misses becomes a conflict
	return Empty{}, l.leads(ctx)
}

func (s *Server) txRecall(ctx context.Context, _ ids.Node, q *TxRecallRequest) (TxReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return TxReply{}, err
	}
	inTheWay := slices.DeleteFunc(slices.Clone(l.tx.hold.Load().all()), func(h *hold) bool {
		return h.id == q.ID || !h.covers(q.Inos...) && (q.Excludes == meta.TxExcludesNone || !q.Excludes.Conflicts(h.record.Excludes))
	})
	if yield, err := l.awaitHolds(ctx, inTheWay, q.ID, q.Holding); yield || err != nil {
		return TxReply{Yield: yield}, err
	}
	mode := lockMode
	if q.All {
		mode = Write
	}
	l.mu.Lock()
	l.want(q.Locker)
	leased := slices.DeleteFunc(q.Inos, func(ino ids.Inode) bool {
		return l.barrier(mode, []ids.Inode{ino}) == nil &&
			!slices.ContainsFunc(l.table.Holders(ino), func(h lease.Holder) bool { return q.All || h.Mode == Write })
	})
	l.mu.Unlock()
	claim, err := l.claimMany(ctx, 0, leased)
	if err != nil {
		return TxReply{}, err
	}
	l.unclaim(claim)
	return TxReply{}, l.leads(ctx)
}

func (s *Server) txPrepare(ctx context.Context, _ ids.Node, q *TxRequest) (TxReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return TxReply{}, err
	}
	q.Tx.Step = meta.TxPrepare
	h := l.tx.hold.Load().of(q.Tx.ID)
	repeated := h != nil
	if !repeated {
		if h, err = s.cfg.State.hold(q.Tx.ID, q.Tx.Ops); err != nil {
			return TxReply{}, err
		}
		h.record.Excludes = q.Tx.Excludes
		// A transaction prepares the root volume first.
		if yield, err := l.admit(ctx, h, s.cfg.Group != ids.RootGroup); yield || err != nil {
			return TxReply{Yield: yield}, err
		}
		if h.claim, err = l.claimMany(ctx, 0, h.inos); err != nil {
			l.tx.remove(h)
			return TxReply{}, err
		}
	}
	defer l.dropHold(h.id)
	h.preparing.Lock()
	defer h.preparing.Unlock()
	if !repeated {
		l.tx.enforce(h)
	} else if l.tx.hold.Load().of(h.id) != h {
		return TxReply{}, errCommitting
	}
	_, err = l.proposeTx(&q.Tx, 0)
	return TxReply{}, err
}

func (s *Server) txProgress(ctx context.Context, _ ids.Node, q *TxRequest) (Empty, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return Empty{}, err
	}
	if h := l.tx.hold.Load().of(q.Tx.ID); h != nil {
		h.steps.Add(1)
	}
	return Empty{}, nil
}

// proposeTx ends the leadership if a step's fate is unknown, because the hold must match the log.
func (l *leadership) proposeTx(c *meta.TxCommand, stored uint64) (*meta.Results, error) {
	res, err := l.propose(l.ctx, &meta.Command{Tx: c, Stored: stored})
	if err != nil && undecided(err) {
		l.end(errs.E(errs.NotLeader, "serve", "", "a transaction's step was not confirmed: %w", err))
	}
	return res, err
}

func (s *Server) txStep(ctx context.Context, _ ids.Node, q *TxRequest) (r TxReply, err error) {
	l, err := s.serving(ctx)
	if err != nil {
		return r, err
	}
	switch c, h := &q.Tx, l.tx.hold.Load().of(q.Tx.ID); {
	case c.Step == meta.TxPrepare || c.Step == meta.TxApply:
		return r, errs.E(errs.Invalid, "transaction", "", "step %d", c.Step)
	case c.Step == meta.TxCommit && h != nil:
		l.mu.Lock()
		if !h.applying.Swap(true) {
			l.begin(func() { l.applyTx(h) })
		}
		l.mu.Unlock()
		if err := l.awaitEnd(ctx, h); err != nil {
			return r, err
		}
	default:
		res, err := l.proposeTx(c, q.Stored)
		if err != nil {
			return r, err
		}
		if l.dropHold(c.ID); len(res.Ops) > 0 {
			r.First = res.Ops[0].Ino
		}
	}
	r.Outcome, err = read(s.cfg.State, func(v meta.View) (meta.TxOutcome, error) { return v.TxOutcome(q.Tx.ID) })
	return r, err
}

// applyTx applies a prepared transaction's remaining chunks.
func (l *leadership) applyTx(h *hold) {
	for h.claim == 0 && l.ctx.Err() == nil { // an earlier leader prepared it, and may have had its files open
		if claim, err := l.claimMany(l.ctx, 0, h.inos); err == nil {
			defer l.unclaim(claim)
			break
		}
		clock.Sleep(l.ctx, txRetry)
	}
	var announce []func()
	var events change.Commit
	for l.ctx.Err() == nil && l.tx.hold.Load().of(h.id) == h {
		ops, results, err := l.applyChunk(h.id)
		if err != nil && clock.Sleep(l.ctx, txRetry) {
			l.s.cfg.Log.Warn("cannot apply a transaction yet", "id", h.id.String(), "err", err)
		}
		events.Add(ops, results)
		var moves []meta.Op
		var moved []meta.Result
		for i, r := range results {
			if op := &ops[i]; r.Err != 0 {
				l.s.cfg.Log.Error("an operation of a committed transaction was refused", "id", h.id.String(), "why", r.Why)
			} else if op.Kind == meta.OpRename && (isDir(&r.Attrs[0]) || op.Flags&meta.RenameExchange != 0) {
				moves, moved = append(moves, *op), append(moved, r)
			}
		}
		announce = append(announce, func() { l.moved(0, moves, moved) })
		if l.dropHold(h.id); err == nil {
			h.steps.Add(1)
		}
	}
	for _, f := range announce {
		f()
	}
	if l.ctx.Err() == nil { // otherwise it may be incomplete, and watchers compare listings at the next leader
		l.watches.publish(&events)
	}
}

func (l *leadership) applyChunk(id meta.TxID) ([]meta.Op, []meta.Result, error) {
	var q ApplyRequest
	rec, err := read(l.s.cfg.State, func(v meta.View) (rec meta.TxRecord, err error) {
		rec, q.Ops, err = v.TxNext(id)
		return rec, err
	})
	if err = cmp.Or(err, l.created(l.ctx, &q)); err != nil {
		return nil, nil, err
	}
	if rec.Applied == 0 && rec.Chunks > 1 {
		l.tx.stepwise.Add(1)
	}
	removed := l.s.keep(l, &q)
	res, err := l.proposeTx(&meta.TxCommand{Step: meta.TxApply, ID: id, Seq: rec.Applied, Keepers: meta.TxKeepers(q.Ops)}, 0)
	if removed(); err != nil {
		return nil, nil, err
	}
	l.s.count.done(q.Ops)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.changed(0, q.Ops, res.Ops)
	return q.Ops, res.Ops, nil
}
