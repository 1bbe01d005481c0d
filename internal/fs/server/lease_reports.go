package server

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const falseClaim = "it claims leases that another session holds"

// leaseReports asks sessions which leases they hold, and enters those into the table. A session reports to each new
// leader, and when it resumes.
type leaseReports struct {
	*tenure
	sessions  *sessionTable
	leases    *leaseManager
	guard     *clientGuard
	locks     *lockManager
	lifecycle *sessionLifecycle
}

// collectPage asks a session for one page of its leases, and sets req.After for the next page, or to 0 after the last.
// If why is not empty, the caller must end the session for that reason.
func (lr *leaseReports) collectPage(ss *session, req *TakeoverRequest, limit time.Duration) (answered bool, why string) {
	ctx, cancel := context.WithTimeout(lr.ctx, min(limit, takeoverLimit))
	defer cancel()
	var r TakeoverReply
	refused, err := lr.guard.askForLeases(ctx, ss, req, &r)
	switch {
	case err != nil:
		return false, ""
	case refused != nil:
		return true, refused.Error()
	case r.Unknown:
		return true, "its node does not recognize it"
	case req.Away && !lr.recallReaders(ctx, ss, r.Held):
		return false, ""
	case !lr.restore(ss, &r):
		return true, falseClaim
	}
	req.After = r.More
	return true, ""
}

// recallReaders recalls the read leases that others have got on inodes whose write lease a returning session keeps.
// It reports whether none is left.
func (lr *leaseReports) recallReaders(ctx context.Context, ss *session, held []Reclaimed) bool {
	var inos []ids.Inode
	lr.mu.Lock()
	a := lr.sessions.detachedOf(ss.id)
	for _, h := range held {
		if a != nil && ss.losesInPart() && a.losses[h.Ino] == meta.Seen {
			inos = append(inos, h.Ino)
		}
	}
	unknown := slices.ContainsFunc(lr.sessions.allDetached(), func(b *detachedSession) bool { return !b.away })
	lr.mu.Unlock()
	if len(inos) == 0 {
		return true
	}
	if unknown || !lr.isReady() { // not all readers have reported their leases yet
		return false
	}
	return lr.leases.recallAll(ctx, inos) == nil // detachedSession.returning keeps new readers out
}

// restore enters the reported leases into the table. It returns false on a conflict, which only a false report can
// cause. It releases tenure.mu between leases, so that renewals need not wait.
func (lr *leaseReports) restore(ss *session, r *TakeoverReply) bool {
	lr.mu.Lock()
	defer lr.mu.Unlock()
	ss.renewable = !ss.away              // renewals begin now; a session that is away must complete its report first
	if ss.client != nil && r.More != 0 { // renewals would let it delay the takeover without limit
		ss.renewable = false
	}
	for _, h := range r.Held {
		lr.overrule(ss, h)
		if h.Mode != Read && h.Mode != Write || lr.leases.grantIfFree(ss.id, h.Ino, h.Mode).Mode < h.Mode {
			if ss.client != nil {
				lr.guard.audit(ss, "claim leases", meta.NotPermitted(falseClaim))
			}
			return false
		}
		if h.Dir {
			lr.leases.markWrittenDir(h.Ino)
		}
		if h.Locks {
			lr.locks.restoreDelegate(h.Ino, ss.id)
		}
		lr.mu.Unlock()
		lr.mu.Lock()
	}
	for _, ino := range r.Open {
		lr.leases.NoteOpen(ss.id, ino)
	}
	ss.reported, ss.sent = r.More == 0, r.Sent
	if ss.losesInPart() {
		ss.refusal = r.Refusal
	}
	return true
}

// overrule ends the sessions of client nodes whose claims conflict with a more credible one: that of a trusted
// node, or a checked write lease against an unchecked read lease. The caller holds tenure.mu.
func (lr *leaseReports) overrule(by *session, claim Reclaimed) {
	if by.client != nil && by.away { // the others have their leases from this leader
		return
	}
	for _, h := range lr.leases.Holders(claim.Ino) {
		ss := lr.sessions.get(h.Session)
		if ss == nil || ss == by || ss.client == nil || h.Mode == Read && claim.Mode != Write || h.Mode == Write && by.client != nil {
			continue
		}
		if lr.leases.release(ss.id, claim.Ino, h.Seq); !ss.client.overruled {
			ss.client.overruled, ss.ending = true, true
			lr.guard.audit(ss, "claim leases", meta.NotPermitted(falseClaim))
			lr.spawn(func() {
				for lr.lifecycle.endSession(ss, falseClaim) != nil && clock.Sleep(lr.ctx, expireTick) {
				}
			})
		}
	}
}
