package session

import (
	"context"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// nameJobsFor is how long after a refusal of class Reserved all requests say which job they replace. Finding that out
// is too slow for every request.
const nameJobsFor = 2 * time.Second

// callerFor returns the header of ctx's request under st, which says whether it may take an unresponsive node's files.
func (s *Session) callerFor(ctx context.Context, st State) server.Caller {
	k := s.Caller(st)
	k.Waits = !vfs.IsTakingOver(ctx)
	if k.Waits && s.meetsReservations() {
		k.Replaces = s.hooks.Replaces(threadOf(ctx))
	}
	return k
}

// noteReserved follows a refusal of class Reserved.
func (s *Session) noteReserved(ctx context.Context, why error) {
	if !s.meetsReservations() {
		s.refusedSince.Store(int64(clock.Now()))
	}
	s.refusedAt.Store(int64(clock.Now()))
	s.hooks.Reserved(threadOf(ctx), why)
}

func (s *Session) meetsReservations() bool {
	at := clock.Instant(s.refusedAt.Load())
	return at != 0 && clock.Now().Sub(at) < nameJobsFor
}

// ReservedPause returns the pause after such a refusal. It is short at first, because a successor needs only a second attempt.
func (s *Session) ReservedPause() time.Duration {
	return min(max(RetryFirst, clock.Now().Sub(clock.Instant(s.refusedSince.Load()))), RetryMost)
}

// threadOf returns the thread that waits for ctx, or 0 for the daemon's own work.
func threadOf(ctx context.Context) uint32 {
	if origin := opctx.Program(ctx).Origin; origin != nil {
		return origin.Thread()
	}
	return 0
}
