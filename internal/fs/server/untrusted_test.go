package server

import (
	"context"
	"crypto/cipher"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/lease"
	"github.com/unum-os/unum/internal/fs/meta"
)

func TestStallBudget(t *testing.T) {
	for name, c := range map[string]struct {
		stall, pause     time.Duration
		rounds           int
		uploads, evicted bool
	}{
		"a slow flush now and then":  {4 * time.Second, 30 * time.Second, 100, false, false},
		"answers at the last moment": {3 * time.Second, 2 * time.Second, 4, false, true},
		"blocks over a slow link":    {11 * time.Second, time.Second, 5, true, false},
		"uploads as an excuse":       {11 * time.Second, time.Second, 10, true, true},
		"uploads and never answers":  {maxRecall, 0, 1, true, true},
	} {
		var b stallBudget
		now, evicted := clock.Now(), false
		if c.uploads {
			b.uploading = now.Add(time.Hour)
		}
		for range c.rounds {
			for i := range c.stall / expireTick {
				now = now.Add(expireTick)
				evicted = b.charge(now, expireTick, stallGrace+i*expireTick > maxRecall) || evicted
			}
			now = now.Add(c.pause)
		}
		if evicted != c.evicted {
			t.Errorf("%s: evicted is %v", name, evicted)
		}
	}
}

// A client node that answers a new leader first must not end the session of a lease's true holder.
func TestEarlyFalseClaimIsOverruled(t *testing.T) {
	for name, c := range map[string]struct {
		holderUID  uint32
		lie, truth Mode
	}{"storage node": {0, Write, Read}, "client that may write": {2, Read, Write}} {
		l, holder, _ := leads(t, &client{}, 0)
		liar := &session{id: 8, node: 3, client: newClientSession(1)}
		l.sessions.add(liar)
		holder.client = newClientSession(c.holderUID)
		l.over = true // no audit
		l.expiry.reports.restore(liar, &TakeoverReply{Held: []Reclaimed{{Ino: 5, Mode: c.lie}}})
		if !l.expiry.reports.restore(holder, &TakeoverReply{Held: []Reclaimed{{Ino: 5, Mode: c.truth}}}) || !liar.ending {
			t.Errorf("%s: the false claim wins", name)
		}
	}
}

// during is a replica that calls a function while a proposal is in progress.
type during struct {
	*lone
	f func()
}

func (d during) Propose(ctx context.Context, cmd []byte) (any, uint64, error) {
	d.f()
	return d.lone.Propose(ctx, cmd)
}

func TestLeaseOutlastsClientsFlush(t *testing.T) {
	for _, own := range []bool{false, true} {
		l, ss, replica := leads(t, &client{}, 0)
		close(l.ready)
		ss.client = newClientSession(1)
		l.leases.grantIfFree(ss.id, 5, Write)
		l.cfg.Replica = during{replica, func() {
			l.leases.release(ss.id, 5, l.leases.grantIfFree(ss.id, 5, Write).Seq)
			if !l.leases.holdsWrite(ss.id, 5) {
				t.Errorf("own %v: the lease has ended before the change was applied", own)
			}
		}}
		q := ApplyRequest{Caller: Caller{Session: ss.id, Term: l.term}, Seq: 1, Own: own, Ops: []meta.Op{{Kind: meta.OpWrite, Ino: 5}}}
		if _, err := l.s.apply(t.Context(), ss.node, &q); err != nil || l.leases.holdsWrite(ss.id, 5) {
			t.Errorf("own %v: the release was forgotten, or %v", own, err)
		}
	}
}

// The former leader reports its leases while the new one already serves.
func TestFalseClaimIsNotUsedBeforeTheFormerLeaderAnswers(t *testing.T) {
	l, liar, replica := leads(t, &client{}, 0)
	close(l.ready)
	l.over = true // no audit, and the test answers for the former leader
	former, claim := &session{id: 8, node: 3}, &TakeoverReply{Held: []Reclaimed{{Ino: 5, Mode: Write}}}
	l.sessions.add(former)
	liar.client = newClientSession(1)
	l.expiry.detach(former, lease.Reach{}.With(5, Write, 6), 6)
	l.expiry.reports.restore(liar, claim)
	l.cfg.Replica = during{replica, func() { t.Error("the change was proposed under a false lease") }}
	for _, own := range []bool{false, true} {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		q := ApplyRequest{Caller: Caller{Session: liar.id, Term: l.term}, Seq: 1, Own: own, Ops: []meta.Op{{Kind: meta.OpWrite, Ino: 5}}}
		if _, err := l.s.apply(ctx, liar.node, &q); !errs.Has(err, errs.Timeout) {
			t.Errorf("own %v: %v", own, err)
		}
	}
	if !l.expiry.reports.restore(former, claim) || !liar.ending {
		t.Error("the false claim wins")
	}
}

// A ticket is accepted only as it was issued, and only from its holder.
func FuzzTicket(f *testing.F) {
	sealer := func(uid uint32) cipher.AEAD {
		return (&request{Clients: &Clients{}, s: &Server{}, who: principal.Principal{Node: 2, UID: uid}}).sealer()
	}
	own, other, want := sealer(1), sealer(2), stored{ids.BlockName{1}, 2, 3}
	f.Add(wire.MustMarshal(want))
	f.Add(own.Seal(nil, nil, wire.MustMarshal(want), nil))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, err := openTicket(own, b); err == nil && got != want {
			t.Errorf("a forged ticket stands for %+v", got)
		}
		sealed := own.Seal(nil, nil, b, nil)
		if _, err := openTicket(own, sealed); (err == nil) != (wire.Unmarshal(b, new(stored)) == nil) {
			t.Errorf("the holder's ticket: %v", err)
		}
		if _, err := openTicket(other, sealed); !denied(err) {
			t.Errorf("another user's ticket: %v", err)
		}
	})
}
