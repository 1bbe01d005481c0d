package sitefs

import (
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/patience"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

// writer is a job that has changed or locked files of a mount. Only such a job depends on the other site.
type writer struct {
	author *authors.Author // as the remote volumes know it
	slot   *fusefs.Slot
	since  clock.Instant
	ended  time.Time // when a sweep first found it so
}

// writerKept exceeds the time between the end of a job and the start of its last flush.
const writerKept = 2*patience.Max + time.Hour

// The words of a writer's slot.
const (
	writerMount = 1 + iota
	writerLocal // see authors.Registry.Retain
	writerRemote
	writerSince
)

// addWriter takes a job's authors in the local and in the remote volumes.
func (m *mount) addWriter(local, remote *authors.Author, since clock.Instant) {
	s, w := m.s, &writer{author: remote, since: since}
	w.slot = s.cfg.Memory.Take(fusefs.SlotWriter, uint64(m.number), s.cfg.Authors.Retain(local), s.files.Authors().Retain(remote), uint64(since))
	if _, known := m.writers.LoadOrStore(local, w); known {
		s.release(local, w)
	}
}

func (m *mount) removeWriter(local *authors.Author) {
	if w, known := m.writers.LoadAndDelete(local); known {
		m.s.release(local, w.(*writer))
	}
}

func (s *Service) release(local *authors.Author, w *writer) {
	s.cfg.Memory.Free(w.slot)
	s.cfg.Authors.Release(local)
	s.files.Authors().Release(w.author)
}

// restoreWriters adopts the previous daemon's slots.
func (s *Service) restoreWriters(slots []*fusefs.Slot) {
	locals, remotes := s.cfg.Authors.Inherited(), s.files.Authors().Inherited()
	for _, slot := range slots {
		m := s.mount(ids.Volume(slot[writerMount].Load()))
		local, remote := locals[slot[writerLocal].Load()], remotes[slot[writerRemote].Load()]
		switch {
		case m == nil: // the memory was full
		case local == nil || remote == nil: // that daemon died before it had adopted them
			slot[writerLocal].Store(0) // so that no later author matches
			m.unknownWriters = true
			continue
		default:
			m.addWriter(local, remote, clock.Instant(slot[writerSince].Load()))
		}
		s.cfg.Memory.Free(slot)
	}
}

func (m *mount) forgetEnded() {
	for a, value := range m.writers.Range {
		switch w := value.(*writer); {
		case !a.(*authors.Author).Ended():
		case w.ended.IsZero():
			w.ended = time.Now()
		case time.Since(w.ended) > writerKept:
			m.removeWriter(a.(*authors.Author))
		}
	}
}
