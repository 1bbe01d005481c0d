package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

const (
	// flushLimit is how long a snapshot waits for a responsive client to ship its pending changes to slow disks.
	flushLimit = 20 * time.Second
	// flushAskSilent bounds the call to a client that is silent already.
	flushAskSilent = time.Second
	// flushAskVisitor is how long an idle visiting client has to confirm that it has no changes.
	flushAskVisitor = 250 * time.Millisecond
	// flushRetry is the pause before a client is asked again.
	flushRetry = 100 * time.Millisecond
)

// whyIdle is the reason for the only end of a session that loses nothing.
const whyIdle = "the volume is idle on that node"

// sessionLifecycle opens, renews, flushes and ends sessions.
type sessionLifecycle struct {
	*tenure
	propose     proposeFunc
	sessions    *sessionTable
	holds       *holdQueue
	fences      *fencer
	leases      *leaseManager
	reach       *ownReach
	opens       *openFiles
	watches     *watchHub
	lockWaiters inodeWaiters
}

// open commits a new session for a node, which ends its earlier ones. uid is the user of a client node, or 0. arrived
// is of clock.Awake.
func (sl *sessionLifecycle) open(ctx context.Context, from ids.Node, uid uint32, q *OpenRequest, arrived clock.Instant) (OpenReply, error) {
	sl.fences.adopt(ctx, from)
	r, err := sl.propose(ctx, &meta.Command{Open: &meta.OpenSession{Node: from, Nonce: q.Nonce, UID: uid}, Heard: q.Heard})
	if err != nil {
		return OpenReply{}, err
	}
	if r.Fences != nil {
		return OpenReply{Fences: r.Fences}, nil
	}
	sl.mu.Lock()
	var old []ids.Session
	for id, ss := range sl.sessions.all() {
		if ss.node == from && id < r.Session {
			old = append(old, id)
		}
	}
	over := false
	if ss := sl.sessions.get(r.Session); ss == nil {
		sl.sessions.add(&session{id: r.Session, node: from, renewed: arrived, renewable: true, reported: true, client: newClientSession(uid)})
	} else { // a repeated request; the client counts the term from this one
		over = ss.ending
		ss.renewed = max(ss.renewed, arrived)
	}
	sl.mu.Unlock()
	if over {
		return OpenReply{}, errs.E(errs.Unavailable, "open session", "", "session %d is being ended", r.Session)
	}
	for _, id := range old { // the log ended them with the same entry
		sl.watches.recordAbandoned(id)
		sl.forget(id)
	}
	if err := sl.reach.cover(ctx, r.Session); err != nil {
		return OpenReply{}, err
	}
	u, err := sl.cfg.State.totals()
	return OpenReply{Session: r.Session, Term: sl.term, Collections: u.Collections}, err
}

// renew prolongs a session, unless it leaves recalls unanswered. A majority has confirmed this leader since the request
// arrived.
func (sl *sessionLifecycle) renew(from ids.Node, q *RenewRequest, arrived, awake clock.Instant) (RenewReply, error) {
	u, err := sl.cfg.State.totals()
	if err != nil {
		return RenewReply{}, err
	}
	sl.mu.Lock()
	defer sl.mu.Unlock()
	ss := sl.sessions.get(q.Session)
	if ss == nil {
		if sl.isReady() {
			return RenewReply{}, errs.E(errs.Stale, "renew", "", "session %d has ended", q.Session)
		}
		return RenewReply{}, errs.E(errs.Unavailable, "renew", "", "the new leader is taking over")
	}
	if ss.node != from || ss.ending {
		return RenewReply{}, errs.E(errs.Stale, "renew", "", "session %d has ended", q.Session)
	}
	if !ss.renewable || ss.away {
		if a := sl.sessions.detachedOf(q.Session); a != nil {
			poke(a.wakeup)
		}
		return RenewReply{}, errs.E(errs.Unavailable, "renew", "", "the new leader is taking over")
	}
	if sl.fences.owesFence(ss) {
		return RenewReply{}, errs.E(errs.Busy, "renew", "", "a job of the node has been replaced")
	}
	patience := recallPatience
	if q.Steps != ss.steps { // the client is making progress, and may have much to ship to slow disks
		ss.steps, patience = q.Steps, recallLimit
	}
	if slices.Contains(sl.leases.Overdue(arrived, patience), ss.id) {
		ss.stuck.note(awake)
		return RenewReply{}, errs.E(errs.Busy, "renew", "", "a recall has not been answered")
	}
	ss.renewed, ss.forfeited = max(ss.renewed, awake), false
	if ss.mustEnd || ss.contested { // the silence is over, so lock requests must stop waiting for the session's end
		ss.mustEnd, ss.contested = false, false
		sl.lockWaiters.wakeAll()
	}
	sl.opens.acknowledge(q.Session, q.Acked)
	return RenewReply{Term: sl.term, Collections: u.Collections, Relocations: u.Relocations, TxProgress: sl.holds.current().progress()}, nil
}

// endSession commits the end of a session, and then drops what the session held.
func (sl *sessionLifecycle) endSession(ss *session, why string) error {
	sl.mu.Lock()
	ss.ending = true
	sl.mu.Unlock()
	if _, err := sl.propose(sl.ctx, &meta.Command{End: ss.id}); err != nil && !errs.Has(err, errs.Stale) {
		return err
	}
	sl.cfg.Log.Info("session ended", "session", uint64(ss.id), "node", ss.node.String(), "why", why)
	sl.count.ended.Add(1)
	if why != whyIdle {
		sl.watches.recordAbandoned(ss.id)
	}
	sl.forget(ss.id)
	return nil
}

// forget drops a session whose end is committed.
func (sl *sessionLifecycle) forget(id ids.Session) {
	sl.mu.Lock()
	sl.sessions.remove(id)
	sl.sessions.reattach(id)
	sl.leases.dropSession(id)
	sl.lockWaiters.wakeAll() // the session's locks are gone, and so are its leases
	sl.leases.wakeAllWaiters()
	sl.mu.Unlock()
}

// flushAll asks every client to ship its pending changes, and returns the nodes that were unresponsive or too slow. It
// asks sessions that are away only with askAway.
func (sl *sessionLifecycle) flushAll(ctx context.Context, askAway bool) (without []ids.Node) {
	ctx, cancel := context.WithTimeout(ctx, flushLimit)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	sl.mu.Lock()
	for _, ss := range sl.sessions.all() {
		if ss.away && !askAway {
			continue
		}
		wg.Go(func() {
			if !sl.flush(ctx, ss) {
				mu.Lock()
				without = append(without, ss.node)
				mu.Unlock()
			}
		})
	}
	sl.mu.Unlock()
	wg.Wait()
	slices.Sort(without)
	return slices.Compact(without)
}

// flush asks one client to ship its pending changes, and reports whether it has. A client that does not answer is
// waited for until its session expires. An expired session is still asked once, because its client is usually just
// idle.
func (sl *sessionLifecycle) flush(ctx context.Context, ss *session) bool {
	for {
		sl.mu.Lock()
		left := Term - clock.Awake().Sub(ss.renewed)
		sl.mu.Unlock()
		ask := flushAskSilent
		if left <= 0 && ss.isVisitor() { // a site that is down must not hold up local work
			ask = flushAskVisitor
		}
		cctx, cancel := context.WithTimeout(ctx, max(left, ask))
		_, err := sl.cfg.Peers.Call(cctx, ss.node, MethodSettle, sl.callerFor(ss.id), nil, nil)
		cancel()
		if err == nil {
			return true
		}
		if left <= 0 || !clock.Sleep(ctx, flushRetry) {
			return false
		}
	}
}
