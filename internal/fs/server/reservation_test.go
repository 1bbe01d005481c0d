package server

import (
	"context"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/lease"
)

// reserving returns a leader with a session that is away and has the write lease on inode 5.
func reserving(t *testing.T) (*leadership, *detachedSession) {
	l, ss, _ := leads(t, &client{}, 2*Term)
	l.cfg.Patience = func() time.Duration { return time.Hour }
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.sessions.detach(ss, lease.Reach{}.WithExactly(5), 9)
	a.setAway(losses{})
	return l, a
}

func TestWhoTakesReservedFiles(t *testing.T) {
	for name, c := range map[string]struct {
		caller Caller
		uid    uint32
		ino    ids.Inode
		want   errs.Class
	}{
		"a program":                  {caller: Caller{Waits: true}, ino: 5, want: errs.Reserved},
		"a program, another file":    {caller: Caller{Waits: true}, ino: 6},
		"a job that is not fenced":   {caller: Caller{Waits: true, Replaces: 3}, ino: 5, want: errs.Reserved},
		"a server that takes over":   {ino: 5},
		"a client node that says so": {uid: 1000, ino: 5, want: errs.Busy},
	} {
		l, _ := reserving(t)
		c.caller.Session = 8
		l.sessions.add(&session{id: 8, node: 3, client: newClientSession(c.uid)})
		_, err := l.leases.acquire(withCaller(context.Background(), c.caller), 8, c.ino, Read, []ids.Inode{c.ino})
		if (err == nil) != (c.want == 0) || err != nil && !errs.Has(err, c.want) {
			t.Errorf("%s: %v, want class %v", name, err, c.want)
		}
	}
}

// A node that keeps resuming without answering its recalls must not keep a file for ever.
func TestStuckSessionGetsOneReservation(t *testing.T) {
	l, a := reserving(t)
	for at := clock.Awake().Add(-Reservation); at < a.ss.renewed; at = at.Add(2 * Term) {
		a.ss.stuck.note(at)
	}
	if left := l.sessions.reservedFor(a.ss); left != 0 {
		t.Errorf("%v are left", left)
	}
}

// Nor must a client node that falls silent again and again.
func TestClientsReservationsAreBounded(t *testing.T) {
	l, a := reserving(t)
	a.ss.client = newClientSession(1000)
	now := clock.Now()
	for held := time.Duration(0); l.sessions.reservedFor(a.ss) > 0; held += expireTick {
		if held > Reservation {
			t.Fatalf("it has held others up for %v", held)
		}
		l.guard.chargeReservation(now.Add(held), a)
	}
}
