package server

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// MethodPeek describes the root directory of an unused volume, without a session: Caller -> PeekReply. A listing of
// thousands of mount entries would otherwise open a session with each volume.
const MethodPeek = "vice.peek"

const (
	// peekTerm is how long after a peek's arrival no leadership begins to serve. It covers the system calls with which
	// ls -l describes one entry.
	peekTerm = 20 * time.Millisecond
	// ClientPeekTerm is peekTerm for the client, which counts from sending the request. The clocks may differ by a tenth.
	ClientPeekTerm = peekTerm * 9 / 10
)

// PeekReply was true at some instant during the call.
type PeekReply struct {
	InUse  bool        `cbor:"1,keyasint,omitempty"` // a node may have pending changes, so the caller needs a session
	Attr   meta.Attr   `cbor:"2,keyasint,omitzero"`
	Xattrs XattrsReply `cbor:"3,keyasint,omitzero"`
	Leased bool        `cbor:"4,keyasint,omitempty"` // it stays true for ClientPeekTerm
	Leader ids.Node    `cbor:"5,keyasint,omitempty"` // instead of all that: the node to ask
}

func (s *Server) peek(ctx context.Context, _ ids.Node, _ *Caller) (PeekReply, error) {
	leader, term := s.cfg.Replica.Leader()
	if leader != 0 && leader != s.cfg.Self {
		return PeekReply{Leader: leader}, nil
	}
	s.mu.Lock()
	now := clock.Now()
	idle := leader != 0 && s.lead == nil && (s.used == 0 || now.Sub(s.used) >= s.idleAfter) // so no proposal is on its way
	if idle {
		s.peeked = now
	}
	s.mu.Unlock()
	if _, err := s.cfg.Replica.ReadIndex(ctx); err != nil {
		return PeekReply{}, err
	}
	volume, _ := s.cfg.Group.Volume()
	r, err := read(s.cfg.State, func(v meta.View) (r PeekReply, err error) {
		if r.InUse, err = InUse(v); r.InUse || err != nil {
			return r, err
		}
		if r.Attr, err = v.GetAttr(volume.Root()); err == nil {
			r.Xattrs, err = xattrsOf(v, volume.Root())
		}
		return r, err
	})
	stillLeader, stillTerm := s.cfg.Replica.Leader()
	r.Leased = idle && !r.InUse && stillLeader == leader && stillTerm == term
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dropped { // an erased replica looks like an empty volume
		return PeekReply{}, s.stopped()
	}
	return r, err
}

// outlastPeeks waits until the leases of all earlier peeks have expired, also of those that a former leader answered.
func (l *leadership) outlastPeeks() {
	for left := l.peeked.Add(peekTerm).Sub(clock.Now()); left > 0 && clock.Sleep(l.ctx, left); {
		left = l.peeked.Add(peekTerm).Sub(clock.Now())
	}
}

// InUse reports whether a volume has sessions, a prepared transaction, or locks of NFS clients.
func InUse(v meta.View) (bool, error) {
	sessions, err := v.Sessions()
	if err != nil || len(sessions) > 0 {
		return true, err
	}
	domains, err := v.LockingDomains()
	if err != nil || len(domains) > 0 {
		return true, err
	}
	c, err := v.TxCounts()
	return c.Prepared != nil, err
}
