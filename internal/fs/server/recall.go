package server

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// deferredFor is the pause before a deferred recall is repeated. It is below stallGrace.
const deferredFor = 250 * time.Millisecond

// recall asks a session for one lease, until the session has released the lease or has ended.
func (lm *leaseManager) recall(e lease.Effect) {
	began := time.Now()
	req := RecallRequest{Caller: lm.callerFor(e.Session), Ino: e.Ino, Seq: e.Seq, Mode: e.Mode}
	for lm.ctx.Err() == nil {
		lm.mu.Lock()
		ss := lm.sessions.get(e.Session)
		h, held := lm.table.Find(e.Session, e.Ino)
		over := ss == nil || !held || h.Seq != e.Seq
		if ss == nil && held { // given to a request that outlived its session
			lm.dropSession(e.Session)
		}
		if over {
			lm.freed.wake(e.Ino)
		}
		lm.mu.Unlock()
		if over {
			return
		}
		ctx, cancel := context.WithTimeout(lm.ctx, Term)
		var r RecallReply
		var err error
		if !forgetful || h.Mode != Read {
			_, err = lm.cfg.Peers.Call(ctx, ss.node, MethodRecall, req, nil, &r)
		}
		if err == nil {
			if r.Open { // recorded now, because the client may report the close before the lease counts as released
				lm.mu.Lock()
				lm.table.HadOpen(e.Session, e.Ino, r.At)
				lm.mu.Unlock()
			}
			err = lm.confirm(ctx) // otherwise the holder may have reported the lease to the next leader, and still use it
		}
		cancel()
		if err == nil {
			lm.count.recalls.Observe(time.Since(began).Seconds())
			lm.mu.Lock()
			lm.release(e.Session, e.Ino, e.Seq)
			lm.mu.Unlock()
			return
		}
		pause := 50 * time.Millisecond
		if errs.Has(err, errs.Reserved) && lm.deferRecall(ss, e) {
			pause = deferredFor
		}
		if !clock.Sleep(lm.ctx, pause) {
			return
		}
	}
}

// deferRecall accepts a holder's answer that it must keep a lease for now, and reports whether it has. Such a node is
// alive, and ending its session would lose its changes (P13). A client node is believed only while the disks are full.
func (lm *leaseManager) deferRecall(ss *session, e lease.Effect) bool {
	blocks, measured := lm.cfg.Blocks.(Compactable)
	full := measured && tight(blocks)
	lm.mu.Lock()
	defer lm.mu.Unlock()
	if ss.client != nil && !(full && lm.holdsWrite(ss.id, e.Ino) && lm.sessions.reservationOf(ss) > 0) {
		return false
	}
	lm.dispatch(lm.table.Defer(clock.Now(), e.Session, e.Ino, e.Seq))
	return true
}

// sendAway returns the error for a request that a deferred recall of ino keeps out, or nil if it should queue again. A
// client asks again by itself, as after awaitReservation.
func (lm *leaseManager) sendAway(ctx context.Context, ino ids.Inode) error {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	c := callerIn(ctx)
	asker := lm.sessions.get(c.Session)
	for _, h := range lm.table.Holders(ino) {
		if holder := lm.sessions.get(h.Session); asker != nil && holder != nil && h.Recalled {
			class := errs.Reserved
			if !c.Waits || asker.isVisitor() { // the class may not reach it
				class = errs.Busy
			}
			return errs.E(class, "", "", "%v keeps the file until it can store its changes, or the log of a checkpoint", holder.node).
				WithRemedy("unum status; if the disks are full, free space, or remove on %v the files that it has just written", holder.node)
		}
	}
	return nil
}

// recallMany recalls several leases of one session with one call. Each lease that the reply does not release is then
// recalled separately.
func (lm *leaseManager) recallMany(es []lease.Effect) {
	began := time.Now()
	lm.mu.Lock()
	ss := lm.sessions.get(es[0].Session)
	lm.mu.Unlock()
	var r RecallManyReply
	if ss != nil && !forgetful {
		q := RecallManyRequest{Caller: lm.callerFor(ss.id), Recalls: make([]Recall, len(es))}
		for i, e := range es {
			q.Recalls[i] = Recall{Ino: e.Ino, Seq: e.Seq, Mode: e.Mode}
		}
		ctx, cancel := context.WithTimeout(lm.ctx, Term)
		_, err := lm.cfg.Peers.Call(ctx, ss.node, MethodRecallMany, q, nil, &r)
		if err == nil && lm.recordOpenFiles(es, r.Replies) {
			err = lm.confirm(ctx) // as in recall
		}
		cancel()
		if err != nil {
			r.Replies = nil
		}
	}
	lm.mu.Lock()
	defer lm.mu.Unlock()
	for i, e := range es {
		if i < len(r.Replies) && r.Replies[i].Done {
			lm.count.recalls.Observe(time.Since(began).Seconds())
			lm.release(e.Session, e.Ino, e.Seq)
		} else {
			lm.spawn(func() { lm.recall(e) })
		}
	}
}

// recordOpenFiles records which of the recalled files were open, and reports whether the replies release any lease.
func (lm *leaseManager) recordOpenFiles(es []lease.Effect, rs []RecallReply) (any bool) {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	for i, r := range rs[:min(len(rs), len(es))] {
		if r.Done && r.Open {
			lm.table.HadOpen(es[i].Session, es[i].Ino, r.At)
		}
		any = any || r.Done
	}
	return any
}
