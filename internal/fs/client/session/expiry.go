package session

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// invalidateLimit is how long a takeover waits for Hooks.Expired, which may be waiting for a program that
// has locked a page and is itself waiting for the session.
const invalidateLimit = time.Second

// LostError returns the error of an operation whose session was lost.
func LostError() error {
	return errs.E(errs.IO, "", "", "this node was cut off for longer than the session timeout")
}

// doubt puts the session in doubt. It returns a channel that is closed when Hooks.Expired has returned.
func (s *Session) doubt() <-chan struct{} {
	s.mu.Lock()
	if s.doubted != nil {
		defer s.mu.Unlock()
		return s.doubted
	}
	done := make(chan struct{})
	s.doubted = done
	id := s.state.ID
	s.mu.Unlock()
	s.parted.CompareAndSwap(0, int64(clock.Now()))
	s.cfg.Log.Warn("session not renewed in time: programs block until it is renewed", "session", uint64(id))
	go func() {
		defer close(done)
		s.hooks.Expired()
	}()
	return done
}

// Lose gives up the session of an epoch, unless it has already ended.
func (s *Session) Lose(epoch uint64, why string) {
	s.mu.Lock()
	if s.state.Epoch != epoch || s.state.ID == 0 {
		s.mu.Unlock()
		return
	}
	old := s.state
	s.losing = true
	s.resuming.Store(false)
	s.replaying.Store(false)
	s.cfg.Slot[SlotLosing].Store(1) // if this process is killed, the next one repeats the recovery
	s.expires.Store(0)
	s.state = State{Epoch: epoch + 1}
	s.wake()
	s.mu.Unlock()
	s.cfg.Log.Warn("session lost", "session", uint64(old.ID), "why", why)
	s.hooks.Lost(old, why, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.losing = false
		s.set(s.state)
		s.wake()
	})
}

// Losing reports whether the recovery from a lost session is in progress.
func (s *Session) Losing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.losing
}

// AwaitRecovery waits until it is not.
func (s *Session) AwaitRecovery() {
	for {
		s.mu.Lock()
		losing, changed := s.losing, s.changed
		s.mu.Unlock()
		if !losing {
			return
		}
		<-changed
	}
}

// CheckRecall returns the state, and whether a recall concerns its leases.
func (s *Session) CheckRecall(from server.Caller) (st State, current bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	st = s.state
	switch {
	case s.losing:
		err = errs.E(errs.Unavailable, "recall", "", "this node is closing a lost session")
	case from.Session == st.ID && from.Term > st.Term: // a new leader takes over first
		err = errs.E(errs.Unavailable, "recall", "", "this node has not yet seen term %d", from.Term)
	}
	return st, err == nil && from.Session == st.ID && from.Term == st.Term, err
}

// Takeover moves the session to the leader from, and returns the new state and the start of the reply.
// Earlier requests no longer bring leases, so the caller can list them all.
//
// If the session was away, Takeover first calls Hooks.Returned.
func (s *Session) Takeover(q *server.TakeoverRequest, from ids.Node) (st State, r server.TakeoverReply, err error) {
	unknown := server.TakeoverReply{Unknown: true}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.losing:
		return st, r, errs.E(errs.Unavailable, "takeover", "", "this node is closing a lost session")
	case q.Session != s.state.ID:
		return st, unknown, nil
	case q.Term < s.state.Term:
		return st, r, errs.E(errs.Stale, "takeover", "", "this node has already seen term %d", s.state.Term)
	case q.Away && s.Alive(): // a late request
		return st, r, errs.E(errs.Unavailable, "takeover", "", "the session has been renewed")
	}
	if q.Away && q.After == 0 {
		away := s.state
		s.mu.Unlock()
		select {
		case <-s.doubt():
		case <-time.After(invalidateLimit):
		}
		err = s.hooks.Returned(away, q)
		s.mu.Lock()
		if err != nil {
			return st, r, err
		}
		if s.state.Epoch != away.Epoch {
			return st, unknown, nil
		}
	}
	st = s.state
	st.Term = q.Term
	if q.After == 0 {
		st.takeovers++
	}
	s.set(st)
	s.leader.Store(uint64(from))
	s.wake()
	return st, server.TakeoverReply{Sent: s.seq, Refusal: s.refusal}, nil
}

// Parted returns since when a session has been needed and missing, or 0.
func (s *Session) Parted() clock.Instant { return clock.Instant(s.parted.Load()) }

// Tick reports that the process has run for d since the last call.
func (s *Session) Tick(d time.Duration) {
	if s.Parted() == 0 {
		s.missed.Store(0)
	} else {
		s.missed.Add(int64(d))
	}
}

// Missed returns for how long the process has run without a session that it needs.
func (s *Session) Missed() time.Duration { return time.Duration(s.missed.Load()) }

// Futile reports whether the leader has been unresponsive for as long as an operation may take. Read-only
// operations then fail at once, so that a login or "ls /" does not hang.
func (s *Session) Futile() bool { return s.Missed() >= s.Limit()-server.ClientTerm }

// MarkGone records that the volume was deleted, so that no session opens again. It reports whether that
// is news.
func (s *Session) MarkGone() bool { return !s.gone.Swap(true) }

// Gone reports whether the volume was deleted.
func (s *Session) Gone() bool { return s.gone.Load() }

// GoneError is the error of operations after MarkGone. The files of another site still exist, so rm -f must not succeed.
func (s *Session) GoneError() error {
	if v, _ := s.cfg.Group.Volume(); v.Remote() {
		return errs.E(errs.Stale, "", "", "the access to the volume has ended")
	}
	return errs.E(errs.NotFound, "", "", "the volume no longer exists")
}
