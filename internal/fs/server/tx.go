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
	l.lifecycle.flushAll(ctx, false) // what it misses becomes a conflict
	return Empty{}, l.confirmLeader(ctx)
}

func (s *Server) txRecall(ctx context.Context, _ ids.Node, q *TxRecallRequest) (TxReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return TxReply{}, err
	}
	return l.tx.recall(ctx, q)
}

func (s *Server) txPrepare(ctx context.Context, _ ids.Node, q *TxRequest) (TxReply, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return TxReply{}, err
	}
	return l.tx.prepare(ctx, q)
}

func (s *Server) txProgress(ctx context.Context, _ ids.Node, q *TxRequest) (Empty, error) {
	l, err := s.serving(ctx)
	if err != nil {
		return Empty{}, err
	}
	if h := l.holds.current().of(q.Tx.ID); h != nil {
		h.steps.Add(1)
	}
	return Empty{}, nil
}

func (s *Server) txStep(ctx context.Context, _ ids.Node, q *TxRequest) (r TxReply, err error) {
	l, err := s.serving(ctx)
	if err != nil {
		return r, err
	}
	return l.tx.step(ctx, q)
}

// transactions carries out the steps of transactions, and keeps the holds in force equal to those that the log has
// prepared.
type transactions struct {
	*tenure
	propose   proposeFunc
	sessions  *sessionTable
	holds     *holdQueue
	leases    *leaseManager
	opens     *openFiles
	programs  *programs
	watches   *watchHub
	mutations *mutator
}

// restoreHolds takes over an earlier leader's holds.
func (tr *transactions) restoreHolds() error {
	c, err := read(tr.cfg.State, meta.View.TxCounts)
	for _, id := range c.Prepared {
		h, err := tr.cfg.State.hold(id, nil)
		if err != nil {
			return err
		}
		tr.holds.enqueue(h)
		tr.holds.enforce(h)
	}
	return err
}

// releaseHold ends a transaction's hold, unless the log has it prepared.
func (tr *transactions) releaseHold(id meta.TxID) {
	h := tr.holds.current().of(id)
	if h == nil {
		return
	}
	h.preparing.Lock()
	defer h.preparing.Unlock()
	c, err := read(tr.cfg.State, meta.View.TxCounts)
	if err != nil {
		tr.end(err)
	}
	if tr.ctx.Err() == nil && !slices.Contains(c.Prepared, id) && tr.holds.current().of(id) == h {
		tr.leases.unclaim(h.claim)
		tr.holds.remove(h)
	}
}

// recall waits for the conflicting transactions, and then recalls the leases that q names.
func (tr *transactions) recall(ctx context.Context, q *TxRecallRequest) (TxReply, error) {
	inTheWay := slices.DeleteFunc(slices.Clone(tr.holds.current().all()), func(h *hold) bool {
		return h.id == q.ID || !h.covers(q.Inos...) && (q.Excludes == meta.TxExcludesNone || !q.Excludes.Conflicts(h.record.Excludes))
	})
	if yield, err := tr.holds.awaitHolds(ctx, inTheWay, q.ID, q.Holding); yield || err != nil {
		return TxReply{Yield: yield}, err
	}
	mode := lockMode
	if q.All {
		mode = Write
	}
	tr.mu.Lock()
	tr.sessions.endIfSilent(q.Locker)
	leased := slices.DeleteFunc(q.Inos, func(ino ids.Inode) bool {
		return tr.sessions.blocker(mode, []ids.Inode{ino}) == nil &&
			!slices.ContainsFunc(tr.leases.Holders(ino), func(h lease.Holder) bool { return q.All || h.Mode == Write })
	})
	tr.mu.Unlock()
	claim, err := tr.leases.claimMany(ctx, 0, leased)
	if err != nil {
		return TxReply{}, err
	}
	tr.leases.unclaim(claim)
	return TxReply{}, tr.confirmLeader(ctx)
}

// prepare claims a transaction's inodes, puts its hold into force and commits the prepare step.
func (tr *transactions) prepare(ctx context.Context, q *TxRequest) (_ TxReply, err error) {
	q.Tx.Step = meta.TxPrepare
	h := tr.holds.current().of(q.Tx.ID)
	repeated := h != nil
	if !repeated {
		if h, err = tr.cfg.State.hold(q.Tx.ID, q.Tx.Ops); err != nil {
			return TxReply{}, err
		}
		h.record.Excludes = q.Tx.Excludes
		// A transaction prepares the root volume first.
		if yield, err := tr.holds.admit(ctx, h, tr.cfg.Group != ids.RootGroup); yield || err != nil {
			return TxReply{Yield: yield}, err
		}
		if h.claim, err = tr.leases.claimMany(ctx, 0, h.inos); err == nil {
			err = tr.programs.spare(ctx, 0, h.inos, q.Tx.Ops, &h.id)
		}
		if err != nil {
			tr.leases.unclaim(h.claim)
			tr.holds.remove(h)
			return TxReply{}, err
		}
	}
	defer tr.releaseHold(h.id)
	h.preparing.Lock()
	defer h.preparing.Unlock()
	if !repeated {
		tr.holds.enforce(h)
	} else if tr.holds.current().of(h.id) != h {
		return TxReply{}, errCommitting
	}
	_, err = tr.proposeStep(&q.Tx, 0)
	return TxReply{}, err
}

// step commits any step but the prepare step.
func (tr *transactions) step(ctx context.Context, q *TxRequest) (r TxReply, err error) {
	switch c, h := &q.Tx, tr.holds.current().of(q.Tx.ID); {
	case c.Step == meta.TxPrepare || c.Step == meta.TxApply:
		return r, errs.E(errs.Invalid, "transaction", "", "step %d", c.Step)
	case c.Step == meta.TxCommit && h != nil:
		tr.mu.Lock()
		if !h.applying.Swap(true) {
			tr.spawn(func() { tr.applyPrepared(h) })
		}
		tr.mu.Unlock()
		if err := tr.holds.awaitEnd(ctx, h); err != nil {
			return r, err
		}
	default:
		res, err := tr.proposeStep(c, q.Stored)
		if err != nil {
			return r, err
		}
		if tr.releaseHold(c.ID); len(res.Ops) > 0 {
			r.First = res.Ops[0].Ino
		}
	}
	r.Outcome, err = read(tr.cfg.State, func(v meta.View) (meta.TxOutcome, error) { return v.TxOutcome(q.Tx.ID) })
	return r, err
}

// proposeStep ends the leadership if a step's fate is unknown, because the hold must match the log.
func (tr *transactions) proposeStep(c *meta.TxCommand, stored uint64) (*meta.Results, error) {
	res, err := tr.propose(tr.ctx, &meta.Command{Tx: c, Stored: stored})
	if err != nil && undecided(err) {
		tr.end(errs.E(errs.NotLeader, "serve", "", "a transaction's step was not confirmed: %w", err))
	}
	return res, err
}

// applyPrepared applies a prepared transaction's remaining chunks.
func (tr *transactions) applyPrepared(h *hold) {
	for h.claim == 0 && tr.ctx.Err() == nil { // an earlier leader prepared it, and may have had its files open
		if claim, err := tr.leases.claimMany(tr.ctx, 0, h.inos); err == nil {
			defer tr.leases.unclaim(claim)
			break
		}
		clock.Sleep(tr.ctx, txRetry)
	}
	var announce []func()
	var events change.Commit
	for tr.ctx.Err() == nil && tr.holds.current().of(h.id) == h {
		ops, results, err := tr.applyChunk(h.id)
		if err != nil && clock.Sleep(tr.ctx, txRetry) {
			tr.cfg.Log.Warn("cannot apply a transaction yet", "id", h.id.String(), "err", err)
		}
		events.Add(ops, results)
		var moves []meta.Op
		var moved []meta.Result
		for i, r := range results {
			if op := &ops[i]; r.Err != 0 {
				tr.cfg.Log.Error("an operation of a committed transaction was refused", "id", h.id.String(), "why", r.Why)
			} else if op.Kind == meta.OpRename && (isDir(&r.Attrs[0]) || op.Flags&meta.RenameExchange != 0) {
				moves, moved = append(moves, *op), append(moved, r)
			}
		}
		announce = append(announce, func() { tr.mutations.announceMoves(0, moves, moved) })
		if tr.releaseHold(h.id); err == nil {
			h.steps.Add(1)
		}
	}
	for _, f := range announce {
		f()
	}
	if tr.ctx.Err() == nil { // otherwise it may be incomplete, and watchers compare listings at the next leader
		tr.watches.publish(&events)
	}
}

// applyChunk commits the next chunk of a transaction, and returns its operations and their results.
func (tr *transactions) applyChunk(id meta.TxID) ([]meta.Op, []meta.Result, error) {
	var q ApplyRequest
	rec, err := read(tr.cfg.State, func(v meta.View) (rec meta.TxRecord, err error) {
		rec, q.Ops, err = v.TxNext(id)
		return rec, err
	})
	if err = cmp.Or(err, tr.opens.awaitCreates(tr.ctx, &q)); err != nil {
		return nil, nil, err
	}
	if rec.Applied == 0 && rec.Chunks > 1 {
		tr.holds.beginStepwise()
	}
	removed := tr.opens.beginRemovals(&q)
	res, err := tr.proposeStep(&meta.TxCommand{Step: meta.TxApply, ID: id, Seq: rec.Applied, Keepers: meta.TxKeepers(q.Ops)}, 0)
	if removed(); err != nil {
		return nil, nil, err
	}
	tr.count.done(q.Ops)
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.mutations.recordChanges(0, q.Ops, res.Ops)
	return q.Ops, res.Ops, nil
}
