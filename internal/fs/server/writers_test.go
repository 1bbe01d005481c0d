package server

import (
	"maps"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

func serversOf(l *leadership) *Servers {
	return &Servers{count: l.count, by: map[ids.Group]*Server{l.cfg.Group: l.s}}
}

func TestHandOverWaitsForSilentSessions(t *testing.T) {
	l, ss, _ := leads(t, &client{}, -time.Hour)
	check := func(what string, cheap bool) {
		t.Helper()
		if err := serversOf(l).CheckHandOver(l.cfg.Group); (err == nil) != cheap {
			t.Errorf("%s: %v", what, err)
		}
	}
	check("during the takeover", false)
	close(l.ready)
	check("with a renewed session", true)
	l.holds.inForce.Store(&holdList{new(hold)})
	check("with a prepared transaction", false)
	l.holds.inForce.Store(nil)
	a := l.sessions.detach(ss, lease.Reach{}, 1)
	check("with a session that has not reported", false)
	l.sessions.reattach(ss.id)
	ss.reported, ss.renewed = true, clock.Awake().Add(-2*RenewEvery)
	check("with a silent session", false)
	a = l.sessions.detach(ss, a.reach, a.next)
	a.setAway(losses{})
	check("with a session that is away", true)
}

func TestOnlyClientsCommitsAreCounted(t *testing.T) {
	l, ss, _ := leads(t, &client{}, 0)
	for _, c := range []meta.Command{{Barrier: true}, {Session: ss.id, Ops: []meta.Op{{Kind: meta.OpDrop}}}, {Session: ss.id, Seq: 1, Ops: []meta.Op{{Kind: meta.OpDrop}}}} {
		if _, err := l.proposer.propose(t.Context(), &c); err != nil {
			t.Fatal(err)
		}
	}
	if got := serversOf(l).TakeCommits(); !maps.Equal(got[l.cfg.Group], map[ids.Node]int{ss.node: 1}) {
		t.Errorf("commits: %v", got)
	}
	if got := serversOf(l).TakeCommits(); len(got) > 0 {
		t.Errorf("an idle volume has an entry: %v", got)
	}
}
