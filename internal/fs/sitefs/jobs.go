package sitefs

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/patience"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// writer is a job that has changed a mount. Only such a job depends on the other site.
type writer struct {
	since clock.Instant
	ended time.Time // when a sweep first found it so
}

// writerKept exceeds the time between the end of a job and the start of its last flush.
const writerKept = 2*patience.Max + time.Hour

func (m *mount) changing(ctx context.Context) error {
	switch {
	case m == nil || m.revoked():
		return errs.Stale.Err()
	case m.storage.Status(m.number).ReadOnly:
		return syscall.EROFS
	}
	if origin, ok := ctx.Value(vfs.OriginKey{}).(vfs.Origin); ok {
		if a := m.s.cfg.Authors.Of(origin.Thread()); a != authors.Outside {
			m.writers.LoadOrStore(a, &writer{since: clock.Now()})
			return a.Check()
		}
	}
	return nil
}

func (m *mount) forgetEnded() {
	for a, value := range m.writers.Range {
		switch w := value.(*writer); {
		case !a.(*authors.Author).Ended():
		case w.ended.IsZero():
			w.ended = time.Now()
		case time.Since(w.ended) > writerKept:
			m.writers.Delete(a)
		}
	}
}

// SecureJob makes a job's changes to remote volumes durable. It fails if any may be lost.
func (s *Service) SecureJob(ctx context.Context, job *authors.Author, uid uint32, began clock.Instant) error {
	for _, m := range s.mounts() {
		since := began
		if began >= s.started || m.uid != uid { // otherwise it may have written under the previous daemon
			w, wrote := m.writers.Load(job)
			if !wrote {
				continue
			}
			since = w.(*writer).since
		}
		err := s.files.SecureVolume(ctx, m.number, since)
		if lost := clock.Instant(m.slot[slotLost].Load()); lost >= since {
			err = authors.ErrLost
		} else if m.revoked() && !errors.Is(err, authors.ErrLost) && s.files.Flushed(m.number) {
			err = nil
		}
		if err != nil {
			return errs.E(errs.IO, "", "", "%v: %s", m, errs.Line(err))
		}
		if job.Ended() {
			m.writers.Delete(job)
		}
	}
	return nil
}

// Fenced saves all pending changes instead of flushing them, because some may be those of a job that has been replaced.
func (s *Service) Fenced() {
	for _, m := range s.mounts() {
		if !s.files.Flushed(m.number) {
			s.files.Abandon(m.number, "jobs were replaced while this node was unresponsive")
		}
	}
}
