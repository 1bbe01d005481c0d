package server

import (
	"context"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func TestRenewalSet(t *testing.T) {
	servers, sessions := map[ids.Group]*Server{}, map[ids.Group]*session{}
	var all []RenewRequest
	for g := ids.Group(2); g < 6; g++ {
		l, ss, _ := leads(t, &client{}, 0)
		close(l.ready)
		servers[g], sessions[g] = l.s, ss
		all = append(all, RenewRequest{Caller: Caller{Group: g, Session: ss.id}})
	}
	rn := newRenewals(func(g ids.Group) *Server { return servers[g] })
	var unconfirmed Replica
	confirmations := 0
	rn.confirm = func(_ context.Context, replicas []Replica) []error {
		confirmations++
		failures := make([]error, len(replicas))
		if i := slices.Index(replicas, unconfirmed); i >= 0 {
			failures[i] = errs.NoQuorum.Err()
		}
		return failures
	}
	round := func(from ids.Node, q RenewSetRequest, want ...ids.Group) RenewSetReply {
		t.Helper()
		for _, ss := range sessions {
			ss.renewed = 0
		}
		r := rn.renew(t.Context(), from, &q, nil)
		for g, ss := range sessions {
			if renewed := ss.renewed != 0; renewed != slices.Contains(want, g) {
				t.Fatalf("%+v: group %d renewed: %v", q, g, renewed)
			}
		}
		return r
	}
	if r := round(2, RenewSetRequest{Set: 9, Update: all}, 2, 3, 4, 5); len(r.News) != 4 || confirmations != 1 {
		t.Fatalf("%+v after %d confirmations", r, confirmations)
	}
	if r := round(2, RenewSetRequest{Set: 9, Round: 1}, 2, 3, 4, 5); len(r.News)+len(r.Dropped) > 0 {
		t.Fatalf("nothing has changed: %+v", r)
	}
	for _, q := range []RenewSetRequest{{Set: 9, Round: 1}, {Set: 9, Round: 3}, {Set: 8, Round: 2}} {
		if r := round(2, q); !r.Unknown {
			t.Fatalf("%+v is out of order: %+v", q, r)
		}
	}
	if r := round(3, RenewSetRequest{Set: 9, Update: append(all, RenewRequest{Caller: Caller{Group: 77}})}); len(r.Dropped) != 5 {
		t.Fatalf("the sessions are another node's: %+v", r)
	}
	unconfirmed, sessions[4].away = servers[3].cfg.Replica, true
	r := round(2, RenewSetRequest{Set: 9, Round: 2, Remove: []ids.Group{5}}, 2)
	if slices.Sort(r.Dropped); !slices.Equal(r.Dropped, []ids.Group{3, 4}) {
		t.Fatalf("%+v", r)
	}
	unconfirmed, sessions[4].away = nil, false
	round(2, RenewSetRequest{Set: 9, Round: 3}, 2)

	busy := servers[2].lead
	busy.mu.Lock()
	r = rn.renew(t.Context(), 2, &RenewSetRequest{Update: all}, nil)
	busy.mu.Unlock()
	if !slices.Equal(r.Dropped, []ids.Group{2}) || r.Renewed != 3 {
		t.Errorf("one volume is busy: %+v", r)
	}
}
