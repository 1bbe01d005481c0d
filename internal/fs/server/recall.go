package server

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/lease"
)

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
		if !clock.Sleep(lm.ctx, 50*time.Millisecond) {
			return
		}
	}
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
