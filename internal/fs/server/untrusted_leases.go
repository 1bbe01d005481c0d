package server

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// stallGrace is how long a client node may take for a recall before the time counts against it.
	stallGrace = time.Second
	// maxStall is how much such time evicts the node, whatever progress it reports.
	maxStall = 8 * time.Second
	// uploadDiscount divides the time during which the node's data arrives: a block takes 10 s at 1 Mbit/s.
	uploadDiscount = 8
	// uploadGap is how long after a piece of data that still holds.
	uploadGap = 4 * time.Second
	// maxRecall is the age at which one recall evicts the node in any case. With Term and two expireTicks it
	// stays below the time limit of an operation.
	maxRecall = 13 * time.Second
	// stallRecovery is how many times as long as a stall it takes to forget it.
	stallRecovery = 5
	// evictedFor is how long an evicted node can neither renew nor open a session.
	evictedFor = 30 * time.Second
	// maxClaimPages bounds the pages in which a client node reports its leases.
	maxClaimPages = 4
	// permitLimit bounds a check for a client node that another node waits for. It may need another volume.
	permitLimit = time.Second
)

// stallBudget accounts for the time for which a client node has kept others waiting. It spans sessions, so that
// opening a new one gains nothing.
type stallBudget struct {
	spent     time.Duration
	last      clock.Instant // when the last stall ended
	evicted   clock.Instant // until when
	uploading clock.Instant // until when uploadDiscount applies
}

// charge adds a stall of length d that ends now, and reports whether it evicts the node. With expired, a recall
// has reached maxRecall.
func (b *stallBudget) charge(now clock.Instant, d time.Duration, expired bool) bool {
	if now < b.evicted {
		return false
	}
	quiet := max(0, now.Sub(b.last)-d)
	if now < b.uploading {
		d /= uploadDiscount
	}
	b.spent, b.last = max(0, b.spent-quiet/stallRecovery)+d, now
	if b.spent < maxStall && !expired {
		return false
	}
	b.evicted = now.Add(evictedFor)
	return true
}

func (n *clientNode) checkEvicted() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if left := n.stalls.evicted.Sub(clock.Now()); left > 0 {
		return errs.E(errs.Busy, "serve", "", "this node did not return its leases in time, and is evicted for another %v", left.Round(time.Second))
	}
	return nil
}

// chargeStalls runs every expireTick. An evicted session expires like any that is not renewed, so a client that
// was only slow loses no more than the files that others have taken.
func (l *leadership) chargeStalls() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := clock.Now()
	stalling, expired := l.table.Overdue(now, stallGrace), l.table.Overdue(now, maxRecall)
	for _, a := range l.apart {
		if a.ss.client != nil && a.ss.client.reporting {
			stalling = append(stalling, a.ss.id)
		}
	}
	for _, id := range stalling {
		ss := l.sessions[id]
		if ss == nil || ss.client == nil {
			continue
		}
		n := l.s.clientNode(ss.node)
		n.mu.Lock()
		evicts := n.stalls.charge(now, expireTick, slices.Contains(expired, id))
		n.mu.Unlock()
		if evicts {
			l.auditSession(ss, "keep leases", errs.E(errs.Busy, "", "", "evicted for %v: recalls were not answered in time", evictedFor))
		}
	}
}

// awaitRivals delays a client node's changes while the former leader may still claim their inodes. Until then the
// client's leases may be false, and overrule can take back neither a pinned lease nor a change.
func (l *leadership) awaitRivals(ctx context.Context, q *ApplyRequest) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if ss := l.sessions[q.Session]; ss == nil || ss.client == nil {
		return nil
	}
	rival := func(a *apart) bool {
		contested := func(ino ids.Inode) bool { return ino != 0 && a.bars(Write, ino) }
		return !a.away && slices.ContainsFunc(q.Ops, func(op meta.Op) bool {
			return slices.ContainsFunc(append(op.Dirs(), op.Ino, op.ToIno), contested)
		})
	}
	for i := slices.IndexFunc(l.apart, rival); i >= 0; i = slices.IndexFunc(l.apart, rival) {
		if err := l.news(ctx, l.apart[i]); err != nil {
			return err
		}
	}
	return nil
}

// relyOn reports whether a request's session has the write lease on an inode. A client node cannot release it
// before unpin, or another node could cache the state without the request's changes. The caller holds l.mu.
func (l *leadership) relyOn(q *ApplyRequest, ino ids.Inode) bool {
	if !l.writes(q.Session, ino) {
		return false
	}
	if ss := l.sessions[q.Session]; ss != nil && ss.client != nil && q.pins[ino] == nil {
		if q.pins == nil {
			q.pins = map[ids.Inode]func(clock.Instant) []lease.Effect{}
		}
		q.pins[ino] = l.table.Pin(q.Session, ino)
	}
	return true
}

func (l *leadership) unpin(q *ApplyRequest) {
	if q.pins == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for ino, unpin := range q.pins {
		l.answer(unpin(clock.Now()))
		wake(l.waiters.freed, ino)
	}
	q.pins = nil
}

// auditSession audits in the background. The caller holds l.mu.
func (l *leadership) auditSession(ss *session, what string, why error) {
	l.begin(func() {
		r, _ := l.asClient(ss) // the entry needs no rights
		r.audit(l.ctx, what, why)
	})
}

// askClaims asks a session for one page of its leases. If a client node claims what it cannot have, refused says so.
func (l *leadership) askClaims(ctx context.Context, ss *session, q *TakeoverRequest, reply *TakeoverReply) (refused, err error) {
	c := ss.client
	if c == nil {
		_, err = l.s.cfg.Peers.Call(ctx, ss.node, MethodTakeover, *q, nil, reply)
		return nil, err
	}
	l.mu.Lock()
	if q.After == 0 {
		c.pages = 0
	}
	c.reporting = true
	l.mu.Unlock()
	if _, err = l.s.cfg.Peers.Call(ctx, ss.node, MethodTakeover, *q, nil, reply); err == nil && !reply.Unknown {
		err = l.checkClaims(ctx, ss, reply)
		if denied(err) {
			refused, err = err, nil
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.reporting = false; err == nil {
		c.pages++
	}
	if c.pages > maxClaimPages {
		refused = errTooManyClaims
	}
	if refused != nil {
		l.auditSession(ss, "claim leases", refused)
	}
	return refused, err
}

var errTooManyClaims = meta.NotPermitted("the session claims too many leases")

// checkClaims checks the permissions for write leases. It skips paths, which would delay a takeover: a claimed
// lease or open file reveals nothing until a request has proved a path.
func (l *leadership) checkClaims(ctx context.Context, ss *session, reply *TakeoverReply) error {
	r, err := l.asClient(ss)
	if err != nil {
		return err
	}
	if max(len(reply.Held), len(reply.Open)) > takeoverPage {
		return errTooManyClaims
	}
	return r.view(ctx, func(v *userView) error {
		for i := range reply.Held {
			h := &reply.Held[i]
			if err := v.checkNumber(h.Ino); err != nil {
				return err
			}
			if h.Mode != Write {
				h.Dir, h.Locks = false, false
				continue
			}
			a, err := v.GetAttr(h.Ino)
			if err == nil {
				h.Dir, err = isDir(&a), v.mayLeaseForWriting(&a)
			}
			if err != nil && !errs.Has(err, errs.NotFound) {
				return err
			}
		}
		return nil
	})
}

// overrule ends the sessions of client nodes whose claims conflict with a more credible one: that of a trusted
// node, or a checked write lease against an unchecked read lease. The caller holds l.mu.
func (l *leadership) overrule(by *session, claim Reclaimed) {
	if by.client != nil && by.away { // the others have their leases from this leader
		return
	}
	for _, h := range l.table.Holders(claim.Ino) {
		ss := l.sessions[h.Session]
		if ss == nil || ss == by || ss.client == nil || h.Mode == Read && claim.Mode != Write || h.Mode == Write && by.client != nil {
			continue
		}
		if l.released(ss.id, claim.Ino, h.Seq); !ss.client.overruled {
			ss.client.overruled, ss.ending = true, true
			l.auditSession(ss, "claim leases", meta.NotPermitted(falseClaim))
			l.begin(func() {
				for l.endSession(ss, falseClaim) != nil && clock.Sleep(l.ctx, expireTick) {
				}
			})
		}
	}
}

// permitsSession reports whether a session's user has permissions on a directory. The caller does not hold l.mu.
func (l *leadership) permitsSession(ss *session, dir ids.Inode, want uint32) bool {
	if ss.client == nil {
		return true
	}
	r, err := l.asClient(ss)
	ctx, cancel := context.WithTimeout(l.ctx, permitLimit)
	defer cancel()
	return err == nil && r.view(ctx, func(v *userView) error {
		v.quick = true // dir comes from another node, and may be a file
		_, err := v.access(dir, want)
		return err
	}) == nil
}

// checkKeepers keeps a removed file for a client node only if its user could have opened it. The node's own word
// is not enough, because a kept file needs no path.
func (l *leadership) checkKeepers(q *ApplyRequest) {
	for i := range q.Ops {
		op := &q.Ops[i]
		if ino := op.Unnames(); ino == 0 || ino == meta.NoInode {
			continue
		}
		op.Keep = slices.DeleteFunc(op.Keep, func(id ids.Session) bool {
			l.mu.Lock()
			ss := l.sessions[id]
			proven := id == q.Session || ss == nil || ss.client == nil || ss.client.seen.has(op.Unnames()) && !ss.away
			l.mu.Unlock()
			dirs := op.Dirs()
			return !proven && !l.permitsSession(ss, dirs[len(dirs)-1], meta.MayExec)
		})
	}
}

// visibleMoves returns the moves whose new names a session's user may read.
func (l *leadership) visibleMoves(ss *session, moves []Move) []Move {
	return slices.DeleteFunc(slices.Clone(moves), func(m Move) bool { return !l.permitsSession(ss, m.Parent, meta.MayRead) })
}
