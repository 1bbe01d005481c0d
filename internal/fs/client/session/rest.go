package session

import (
	"context"
	"errors"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/server"
)

// A resting client has no session, so an unused volume costs the node nothing. If the leader does not hear of
// the old session's end, it lets it expire, which delays no other node because the session holds nothing.

// Enter begins an operation. The client does not rest until Leave is called.
func (s *Session) Enter() {
	if !s.cfg.Rests {
		return
	}
	s.users.Add(1)
	if s.resting.Load() { // or Rest is deciding
		s.mu.Lock()
		woke := s.resting.Swap(false)
		if woke {
			s.wake()
		}
		s.mu.Unlock()
		if woke && s.cfg.Woke != nil {
			s.cfg.Woke()
		}
	}
}

// Leave ends an operation.
func (s *Session) Leave() {
	if s.cfg.Rests {
		s.users.Add(-1)
	}
}

// Rest releases the session if no operation is in progress and idle reports that nothing is leased, open,
// locked or pending. idle runs under the session's mutex.
func (s *Session) Rest(idle func() bool) {
	if !s.cfg.Rests || s.resting.Load() {
		return
	}
	if old := s.rest(idle); old.ID != 0 { // a session with the leader's own node would not expire
		ctx, cancel := context.WithTimeout(context.Background(), renewLimit)
		defer cancel()
		if err := s.call(ctx, server.MethodEnd, s.Caller(old), &server.Empty{}); err != nil {
			s.cfg.Log.Debug("cannot end the session", "session", uint64(old.ID), "err", err)
		}
	}
}

// rest returns the session that it has released, if any.
func (s *Session) rest(idle func() bool) (old State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resting.Store(true) // first, so that Enter waits for the decision
	if s.users.Load() > 0 || s.losing || len(s.inFlight) > 0 || !idle() {
		s.resting.Store(false)
		return old
	}
	if old = s.state; old.ID != 0 {
		s.cfg.Log.Debug("session released: the volume is idle", "session", uint64(s.state.ID))
	}
	s.expires.Store(0)
	s.parted.Store(0)
	s.set(State{Epoch: s.state.Epoch + 1})
	s.wake()
	return old
}

// Resting reports whether the client rests.
func (s *Session) Resting() bool { return s.resting.Load() }

// StartResting makes a client without a session rest. It is called before the first operation.
func (s *Session) StartResting() { s.resting.Store(s.cfg.Rests) }

// ErrResting is the cause that ends Run until the volume is used again.
var ErrResting = errors.New("the volume is idle")

// StopIfResting calls stop with ErrResting if the client rests, before any later operation begins.
func (s *Session) StopIfResting(stop context.CancelCauseFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.resting.Load() {
		stop(ErrResting)
	}
}

// Peek makes one attempt to read the volume's root without a session. It does not use findLeader, whose question marks
// the volume as in use.
func (s *Session) Peek(ctx context.Context) (server.PeekReply, error) {
	ctx, cancel := context.WithTimeout(ctx, renewLimit)
	defer cancel()
	if s.leader.Load() == 0 {
		if members := s.cfg.Members(); len(members) > 0 {
			s.leader.CompareAndSwap(0, uint64(members[0]))
		}
	}
	for range maxReferrals + 1 {
		var r server.PeekReply
		if err := s.call(ctx, server.MethodPeek, server.Caller{Group: s.cfg.Group}, &r); err != nil || r.Leader == 0 {
			return r, err
		}
		s.leader.Store(uint64(r.Leader))
	}
	return server.PeekReply{}, errs.E(errs.NotLeader, server.MethodPeek, "", "the volume's leader keeps changing")
}

// maxReferrals is how often Peek follows a node's hint at the leader.
const maxReferrals = 2
