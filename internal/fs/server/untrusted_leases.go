package server

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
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
	if b.spend(now, d) < maxStall && !expired {
		return false
	}
	b.evicted = now.Add(evictedFor)
	return true
}

// spend adds a stall of length d that ends now, and returns the time that is not forgotten yet.
func (b *stallBudget) spend(now clock.Instant, d time.Duration) time.Duration {
	quiet := max(0, now.Sub(b.last)-d)
	if now < b.uploading {
		d /= uploadDiscount
	}
	b.spent, b.last = max(0, b.spent-quiet/stallRecovery)+d, now
	return b.spent
}

func (n *clientNode) checkEvicted() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if left := n.stalls.evicted.Sub(clock.Now()); left > 0 {
		return errs.E(errs.Busy, "serve", "", "this node did not return its leases in time, and is evicted for another %v", left.Round(time.Second))
	}
	return nil
}

// clientGuard makes the checks of client nodes that other parts need outside those nodes' own requests: it evicts nodes
// that delay recalls, verifies the leases that they report, and limits what they are told.
type clientGuard struct {
	*tenure
	sessions   *sessionTable
	leases     leaseRecords
	clientNode func(ids.Node) *clientNode
	asClient   func(*session) (*request, error)
}

// chargeStalls runs every expireTick. An evicted session expires like any that is not renewed, so a client that
// was only slow loses no more than the files that others have taken.
func (cg *clientGuard) chargeStalls() {
	cg.mu.Lock()
	defer cg.mu.Unlock()
	now := clock.Now()
	stalling, expired := cg.leases.Overdue(now, stallGrace), cg.leases.Overdue(now, maxRecall)
	for _, a := range cg.sessions.allDetached() {
		if a.ss.client != nil && a.ss.client.reporting {
			stalling = append(stalling, a.ss.id)
		}
		if a.ss.client != nil && a.ss.holdsUp {
			cg.chargeReservation(now, a)
		}
	}
	for _, id := range stalling {
		ss := cg.sessions.get(id)
		if ss == nil || ss.client == nil {
			continue
		}
		n := cg.clientNode(ss.node)
		n.mu.Lock()
		evicts := n.stalls.charge(now, expireTick, slices.Contains(expired, id))
		n.mu.Unlock()
		if evicts {
			ss.forfeited = true
			cg.audit(ss, "keep leases", errs.E(errs.Busy, "", "", "evicted for %v: recalls were not answered in time", evictedFor))
		}
	}
}

// chargeReservation keeps a client node from holding others up for good by falling silent again and again. The caller holds
// tenure.mu.
func (cg *clientGuard) chargeReservation(now clock.Instant, a *detachedSession) {
	n := cg.clientNode(a.ss.node)
	n.mu.Lock()
	defer n.mu.Unlock()
	if a.ss.holdsUp = false; n.heldUp.spend(now, expireTick) > Reservation {
		a.ss.forfeited = true
		a.notify()
	}
}

// audit audits in the background. The caller holds tenure.mu.
func (cg *clientGuard) audit(ss *session, what string, why error) {
	cg.spawn(func() {
		r, _ := cg.asClient(ss) // the entry needs no rights
		r.audit(cg.ctx, what, why)
	})
}

// askForLeases asks a session for one page of its leases. If a client node claims what it cannot have, refused says so.
func (cg *clientGuard) askForLeases(ctx context.Context, ss *session, q *TakeoverRequest, reply *TakeoverReply) (refused, err error) {
	c := ss.client
	if c == nil {
		_, err = cg.cfg.Peers.Call(ctx, ss.node, MethodTakeover, *q, nil, reply)
		return nil, err
	}
	cg.mu.Lock()
	if q.After == 0 {
		c.pages = 0
	}
	c.reporting = true
	cg.mu.Unlock()
	if _, err = cg.cfg.Peers.Call(ctx, ss.node, MethodTakeover, *q, nil, reply); err == nil && !reply.Unknown {
		err = cg.checkLeaseReport(ctx, ss, reply)
		if denied(err) {
			refused, err = err, nil
		}
	}
	cg.mu.Lock()
	defer cg.mu.Unlock()
	if c.reporting = false; err == nil {
		c.pages++
	}
	if c.pages > maxClaimPages {
		refused = errTooManyClaims
	}
	if refused != nil {
		cg.audit(ss, "claim leases", refused)
	}
	return refused, err
}

var errTooManyClaims = meta.NotPermitted("the session claims too many leases")

// checkLeaseReport checks the permissions for write leases. It skips paths, which would delay a takeover: a claimed
// lease or open file reveals nothing until a request has proved a path.
func (cg *clientGuard) checkLeaseReport(ctx context.Context, ss *session, reply *TakeoverReply) error {
	r, err := cg.asClient(ss)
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

// permits reports whether a session's user has permissions on a directory. The caller does not hold tenure.mu.
func (cg *clientGuard) permits(ss *session, dir ids.Inode, want uint32) bool {
	if ss.client == nil {
		return true
	}
	r, err := cg.asClient(ss)
	ctx, cancel := context.WithTimeout(cg.ctx, permitLimit)
	defer cancel()
	return err == nil && r.view(ctx, func(v *userView) error {
		v.quick = true // dir comes from another node, and may be a file
		_, err := v.access(dir, want)
		return err
	}) == nil
}

// checkKeepers keeps a removed file for a client node only if its user could have opened it. The node's own word
// is not enough, because a kept file needs no path.
func (cg *clientGuard) checkKeepers(q *ApplyRequest) {
	for i := range q.Ops {
		op := &q.Ops[i]
		if ino := op.Unnames(); ino == 0 || ino == meta.NoInode {
			continue
		}
		op.Keep = slices.DeleteFunc(op.Keep, func(id ids.Session) bool {
			cg.mu.Lock()
			ss := cg.sessions.get(id)
			proven := id == q.Session || ss == nil || ss.client == nil || ss.client.seen.has(op.Unnames()) && !ss.away
			cg.mu.Unlock()
			dirs := op.Dirs()
			return !proven && !cg.permits(ss, dirs[len(dirs)-1], meta.MayExec)
		})
	}
}

// visibleMoves returns the moves whose new names a session's user may read.
func (cg *clientGuard) visibleMoves(ss *session, moves []Move) []Move {
	return slices.DeleteFunc(slices.Clone(moves), func(m Move) bool { return !cg.permits(ss, m.Parent, meta.MayRead) })
}
