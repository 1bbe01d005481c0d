package server

import (
	"bytes"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// MethodRenewSet renews all sessions that the caller has with this node: RenewSetRequest -> RenewSetReply.
const MethodRenewSet = "vice.renewset"

// confirmLimit bounds how long one volume without a majority can delay the renewal of the others. It is half of what
// a client waits for the reply.
const confirmLimit = 500 * time.Millisecond

// RenewSetRequest stands for one RenewRequest for each member of a set of sessions. Both ends remember the set, so the
// request lists only its changes. Round 0 starts with an empty set. Any other round must follow the previous one, so
// that a lost message cannot make the two ends disagree about the members.
type RenewSetRequest struct {
	Set    uint64         `cbor:"1,keyasint"` // chosen at random for round 0
	Round  uint64         `cbor:"2,keyasint,omitempty"`
	Remove []ids.Group    `cbor:"3,keyasint,omitempty"`
	Update []RenewRequest `cbor:"4,keyasint,omitempty"` // new members, and those whose request has changed
	Steps  uint64         `cbor:"5,keyasint,omitempty"` // is added to that of each member
}

// RenewSetReply says that all members but the dropped ones were renewed.
type RenewSetReply struct {
	Unknown bool        `cbor:"1,keyasint,omitempty"` // nothing was renewed; the client starts again with round 0
	Dropped []ids.Group `cbor:"2,keyasint,omitempty"` // they have left the set; MethodRenew tells why
	News    []Renewal   `cbor:"3,keyasint,omitempty"` // of the updated members, and those whose reply has changed
}

// Renewal is the reply for one member of a set.
type Renewal struct {
	Group  ids.Group  `cbor:"1,keyasint"`
	Reply  RenewReply `cbor:"2,keyasint"`
	Status []byte     `cbor:"3,keyasint,omitempty"` // an encoded Status, for a client node
}

// renewalSet is the leader's copy of a node's set.
type renewalSet struct {
	id, round uint64
	used      clock.Instant
	members   map[ids.Group]*setMember
}

type setMember struct {
	request RenewRequest
	told    Renewal // zero if nothing was told since the request changed
}

// renewals serves MethodRenewSet for all groups.
type renewals struct {
	of      func(ids.Group) *Server
	confirm func(context.Context, []Replica) []error

	mu     sync.Mutex
	sets   map[ids.Node]*renewalSet // without those that a call is using
	pruned clock.Instant
}

func newRenewals(of func(ids.Group) *Server) *renewals {
	return &renewals{of: of, confirm: confirmEach, sets: map[ids.Node]*renewalSet{}}
}

// confirmEach is Replica.Confirm for replicas that have no common host.
func confirmEach(ctx context.Context, replicas []Replica) []error {
	failures := make([]error, len(replicas))
	var wg sync.WaitGroup
	for i, r := range replicas {
		wg.Go(func() { failures[i] = r.Confirm(ctx) })
	}
	wg.Wait()
	return failures
}

// take returns the set that a request continues, for the caller's exclusive use, or nil.
func (rn *renewals) take(from ids.Node, q *RenewSetRequest) *renewalSet {
	if q.Round == 0 {
		return &renewalSet{id: q.Set, members: map[ids.Group]*setMember{}}
	}
	rn.mu.Lock()
	defer rn.mu.Unlock()
	set := rn.sets[from]
	if set == nil || set.id != q.Set || set.round != q.Round {
		return nil
	}
	delete(rn.sets, from)
	return set
}

// put keeps a set for its next round, and forgets the sets whose sessions have expired.
func (rn *renewals) put(from ids.Node, set *renewalSet) {
	rn.mu.Lock()
	defer rn.mu.Unlock()
	now := clock.Awake()
	set.round, set.used, rn.sets[from] = set.round+1, now, set
	if now.Sub(rn.pruned) > Term {
		rn.pruned = now
		maps.DeleteFunc(rn.sets, func(_ ids.Node, s *renewalSet) bool { return now.Sub(s.used) > Term })
	}
}

func (rn *renewals) serve(ctx context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var q RenewSetRequest
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	return rn.renew(ctx, from, &q, nil), nil, nil
}

// renew does for each member what Server.renew does, with one confirmation for all. caller is nil for a trusted node.
func (rn *renewals) renew(ctx context.Context, from ids.Node, q *RenewSetRequest, caller *request) (reply RenewSetReply) {
	arrived, awake := clock.Now(), clock.Awake()
	set := rn.take(from, q)
	if set == nil {
		return RenewSetReply{Unknown: true}
	}
	defer rn.put(from, set)
	for _, g := range q.Remove {
		delete(set.members, g)
	}
	for _, u := range q.Update {
		set.members[u.Group] = &setMember{request: u}
	}
	drop := func(g ids.Group) {
		delete(set.members, g)
		reply.Dropped = append(reply.Dropped, g)
	}
	type candidate struct {
		*setMember
		l *leadership
	}
	candidates, replicas := make([]candidate, 0, len(set.members)), make([]Replica, 0, len(set.members))
	for g, m := range set.members {
		l := rn.of(g).current()
		if l == nil || caller != nil && caller.in(l).mayRenew(m.request.Session) != nil {
			drop(g)
			continue
		}
		candidates, replicas = append(candidates, candidate{m, l}), append(replicas, l.s.cfg.Replica)
	}
	ctx, cancel := context.WithTimeout(ctx, confirmLimit)
	defer cancel()
	for i, err := range rn.confirm(ctx, replicas) {
		c, request := candidates[i], candidates[i].request
		request.Steps += q.Steps
		now := Renewal{Group: request.Group}
		if err == nil {
			err = c.l.still()
		}
		if err == nil {
			now.Reply, err = c.l.renew(from, &request, arrived, awake)
		}
		if err != nil {
			drop(request.Group)
			continue
		}
		if caller != nil {
			now.Status = caller.in(c.l).status()
		}
		if now.Group != c.told.Group || now.Reply != c.told.Reply || !bytes.Equal(now.Status, c.told.Status) {
			c.told, reply.News = now, append(reply.News, now)
		}
	}
	if caller != nil { // a client that has used up its share fails in the next round
		_ = caller.Gate.AdmitWork(from, time.Duration(len(candidates))*costItem, true)
	}
	return reply
}

// renew prolongs one session.
func (s *Server) renew(ctx context.Context, from ids.Node, q *RenewRequest) (RenewReply, error) {
	arrived, awake := clock.Now(), clock.Awake()
	l, err := s.leading()
	if err == nil {
		err = l.leads(ctx)
	}
	if err != nil {
		return RenewReply{}, err
	}
	return l.renew(from, q, arrived, awake)
}

// renew prolongs a session, unless it leaves recalls unanswered. A majority has confirmed this leader since the request
// arrived.
func (l *leadership) renew(from ids.Node, q *RenewRequest, arrived, awake clock.Instant) (RenewReply, error) {
	u, err := l.s.cfg.State.totals()
	if err != nil {
		return RenewReply{}, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	ss := l.sessions[q.Session]
	if ss == nil {
		select {
		case <-l.ready:
			return RenewReply{}, errs.E(errs.Stale, "renew", "", "session %d has ended", q.Session)
		default:
			return RenewReply{}, errs.E(errs.Unavailable, "renew", "", "the new leader is taking over")
		}
	}
	if ss.node != from || ss.ending {
		return RenewReply{}, errs.E(errs.Stale, "renew", "", "session %d has ended", q.Session)
	}
	if !ss.greeted || ss.away {
		if a := l.apartOf(q.Session); a != nil {
			poke(a.there)
		}
		return RenewReply{}, errs.E(errs.Unavailable, "renew", "", "the new leader is taking over")
	}
	patience := recallPatience
	if q.Steps != ss.steps { // it may have much to ship first, to slow disks
		ss.steps, patience = q.Steps, recallLimit
	}
	if slices.Contains(l.table.Overdue(arrived, patience), ss.id) {
		return RenewReply{}, errs.E(errs.Busy, "renew", "", "a recall has not been answered")
	}
	ss.renewed = max(ss.renewed, awake)
	if ss.wanted || ss.contested { // it was silent for a moment, and nobody is to wait for its end
		ss.wanted, ss.contested = false, false
		wakeAll(l.locks)
	}
	l.grown(q.Session, q.Acked)
	return RenewReply{Term: l.term, Collections: u.Collections, Relocations: u.Relocations, TxProgress: l.tx.hold.Load().progress()}, nil
}
