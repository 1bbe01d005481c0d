package session

import (
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/server"
)

// BeginRefusal precedes dropping a part of the changes of a session that is away. If this process is killed before the
// session has resumed, the next one gives it up.
func (s *Session) BeginRefusal(id ids.Session) {
	s.While(id, func() { s.cfg.Slot[SlotLosing].Store(1) })
}

// EndRefusal follows it. The leader will refuse the requests sent so far, and release the locks on the given files.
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
