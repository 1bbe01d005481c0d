package server

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// MethodRenewSet renews all sessions that the caller has with this node: RenewSetRequest -> RenewSetReply.
const MethodRenewSet = "vice.renewset"

const (
	// confirmLimit bounds how long one volume without a majority can delay the renewal of the others, and setLimit how
	// long a busy one can. A client waits a second for the reply.
	confirmLimit = 500 * time.Millisecond
	setLimit     = 800 * time.Millisecond
	// setWorkers is how many members are renewed at a time, so that a busy volume does not stop the others.
	setWorkers = 8
)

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
	Renewed int         `cbor:"4,keyasint,omitempty"` // how many; the client checks that it has as many members left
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
	var members []setCandidate
	var replicas []Replica
	for g, m := range set.members {
		if l := rn.of(g).current(); l != nil {
			c := setCandidate{l, m.request}
			c.request.Steps += q.Steps
			members, replicas = append(members, c), append(replicas, l.cfg.Replica)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, setLimit)
	defer cancel()
	confirming, stop := context.WithTimeout(ctx, confirmLimit)
	defer stop()
	confirmed := make(chan setCandidate, len(members))
	for i, err := range rn.confirm(confirming, replicas) {
		if err == nil {
			confirmed <- members[i]
		}
	}
	close(confirmed)
	renewed := renewEach(ctx, confirmed, func(c setCandidate) (r Renewal, err error) {
		if err = cmp.Or(ctx.Err(), c.l.checkTerm()); err == nil && caller != nil {
			err = caller.in(c.l).mayRenew(c.request.Session)
		}
		if r.Group = c.request.Group; err == nil {
			r.Reply, err = c.l.lifecycle.renew(from, &c.request, arrived, awake)
		}
		if err == nil && caller != nil {
			r.Status = caller.in(c.l).status()
		}
		return r, err
	})
	for g, m := range set.members {
		switch now, ok := renewed[g]; {
		case !ok:
			delete(set.members, g)
			reply.Dropped = append(reply.Dropped, g)
		case now.Group != m.told.Group || now.Reply != m.told.Reply || !bytes.Equal(now.Status, m.told.Status):
			m.told, reply.News = now, append(reply.News, now)
		}
	}
	reply.Renewed = len(set.members)
	if caller != nil { // a client that has used up its share fails in the next round
		_ = caller.Gate.AdmitWork(from, time.Duration(len(members))*costItem, true)
	}
	return reply
}

// setCandidate is a member with the leadership that it had when the request arrived.
type setCandidate struct {
	l       *leadership
	request RenewRequest
}

// renewEach returns the renewals that have succeeded before ctx has ended.
func renewEach(ctx context.Context, todo <-chan setCandidate, renew func(setCandidate) (Renewal, error)) map[ids.Group]Renewal {
	n := len(todo)
	results, renewed := make(chan *Renewal, n), make(map[ids.Group]Renewal, n)
	for range min(n, setWorkers) {
		go func() {
			for c := range todo {
				if r, err := renew(c); err == nil {
					results <- &r
				} else {
					results <- nil
				}
			}
		}()
	}
	for range n {
		select {
		case r := <-results:
			if r != nil {
				renewed[r.Group] = *r
			}
		case <-ctx.Done():
			return renewed
		}
	}
	return renewed
}

// renew prolongs one session.
func (s *Server) renew(ctx context.Context, from ids.Node, q *RenewRequest) (RenewReply, error) {
	arrived, awake := clock.Now(), clock.Awake()
	l, err := s.leading()
	if err == nil {
		err = l.confirmLeader(ctx)
	}
	if err != nil {
		return RenewReply{}, err
	}
	return l.lifecycle.renew(from, q, arrived, awake)
}
