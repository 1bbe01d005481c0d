package session

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/client/opctx"
	"github.com/unum-os/unum/internal/fs/server"
)

// BeginRefusal precedes dropping a part of the changes of a session that is away. If this process is killed before the
// session has resumed, the next one gives it up.
func (s *Session) BeginRefusal(id ids.Session) {
	s.While(id, func() {
		s.cfg.Slot[SlotLosing].Store(1)
		s.wake() // see Acquire
	})
}

// CountLoss raises State.Losses, and returns it.
func (s *Session) CountLoss() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.Losses = s.losses.Add(1)
	return s.state.Losses
}

// Losses returns State.Losses without locking.
func (s *Session) Losses() uint64 { return s.losses.Load() }

// EndRefusal follows BeginRefusal. The leader will refuse the requests sent so far, and release the locks on the given files.
func (s *Session) EndRefusal(id ids.Session, unlock []ids.Inode) {
	s.While(id, func() { s.refusal = server.Refusal{At: clock.Now(), Unlock: slices.Concat(s.refusal.Unlock, unlock)} })
}

// Unlocked returns the files that EndRefusal was given since the session was last renewed.
func (s *Session) Unlocked() []ids.Inode {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.refusal.Unlock
}

// renewedAt forgets a refusal that the leader has accepted. The caller holds s.mu.
func (s *Session) renewedAt(sent clock.Instant) {
	if s.refusal.At != 0 && sent.Add(server.ClientTerm) > clock.Now() {
		s.refusal = server.Refusal{}
		s.cfg.Slot[SlotLosing].Store(0)
	}
}

type refusedKey struct{}

// UnlessRefused returns a context whose waits for the session fail soon after refused has become true.
func UnlessRefused(ctx context.Context, refused func() bool) context.Context {
	return context.WithValue(ctx, refusedKey{}, refused)
}

func isRefused(ctx context.Context) bool {
	refused, ok := ctx.Value(refusedKey{}).(func() bool)
	return ok && refused()
}

// Acquire takes a semaphore whose holder may be waiting for the session. why explains a timeout.
func (s *Session) Acquire(ctx context.Context, semaphore chan<- struct{}, why string) error {
	_, err := s.AcquireUnless(ctx, semaphore, nil, why)
	return err
}

// AcquireUnless is Acquire that gives up without an error when needless is closed.
func (s *Session) AcquireUnless(ctx context.Context, semaphore chan<- struct{}, needless <-chan struct{}, why string) (acquired bool, err error) {
	for {
		var recheck <-chan time.Time
		_, changed := s.watch()
		if !s.Alive() {
			if isRefused(ctx) {
				return false, LostError()
			}
			recheck = time.After(recheckEvery)
		}
		select {
		case semaphore <- struct{}{}: // without ctx.Done, which makes the FUSE listener hand over
			return true, nil
		default:
		}
		select {
		case semaphore <- struct{}{}:
			return true, nil
		case <-needless:
			return false, nil
		case <-ctx.Done():
			return false, opctx.Err(ctx, why)
		case <-changed:
		case <-recheck:
		}
	}
}
