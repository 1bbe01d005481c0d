package sitefs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/vfs"
)

func (m *mount) changing(ctx context.Context, onlyLock bool) error {
	switch {
	case m == nil || m.revoked():
		return errs.Stale.Err()
	case m.storage.Status(m.number).ReadOnly && !onlyLock:
		return syscall.EROFS
	}
	if origin, ok := ctx.Value(vfs.OriginKey{}).(vfs.Origin); ok {
		if a := m.s.cfg.Authors.Of(origin.Thread()); a != authors.Outside {
			if _, known := m.writers.Load(a); !known {
				m.addWriter(a, m.s.files.Authors().Of(origin.Thread()), clock.Now())
			}
			if err := a.Check(); err != nil || onlyLock {
				return err
			}
			return cmp.Or(m.s.cfg.Irreversible(origin, m), a.Check()) // the job may have been replaced during the wait
		}
	}
	return nil
}

// JobEnded is client.Tree.JobEnded. The remote volumes have their own authors, so that no site can make the local ones refuse a change.
func (s *Service) JobEnded(j authors.Job, unlist func()) { s.files.JobEnded(j, unlist) }

// SecureJob makes a job's changes to remote volumes durable. It fails if any may be lost.
func (s *Service) SecureJob(ctx context.Context, job *authors.Author, uid uint32, began clock.Instant) error {
	for _, m := range s.mounts() {
		var err error
		if began < s.started && m.inherited && m.uid == uid && (m.unknownWriters || job.Sandbox() == 0) { // it may have written under the previous daemon
			err = m.secure(ctx, began)
		}
		if value, wrote := m.writers.Load(job); wrote && err == nil {
			w := value.(*writer)
			if err = m.secure(ctx, max(began, w.since)); errors.Is(err, authors.ErrLost) && m.spared(w) {
				err = nil
			}
			if err = cmp.Or(err, w.author.Check()); err == nil && job.Ended() {
				m.removeWriter(job)
			}
		}
		if err != nil {
			return errs.E(errs.IO, "", "", "%v: %s", m, errs.Line(err))
		}
	}
	return nil
}

func (m *mount) secure(ctx context.Context, since clock.Instant) error {
	err := m.s.files.SecureVolume(ctx, m.number, since)
	m.s.files.AwaitSaved(m.number) // mapped pages may turn out to be lost
	if m.revoked() && !errors.Is(err, authors.ErrLost) && m.s.files.Flushed(m.number) {
		err = nil
	}
	if err == nil && clock.Instant(m.slot[slotLost].Load()) >= since {
		return authors.ErrLost
	}
	return err
}

func (m *mount) spared(w *writer) bool {
	if w.author.Job() == nil {
		_, _ = m.s.files.Authors().Running() // after an error the job stays unknown
	}
	j := w.author.Job()
	return j != nil && !j.Opaque && m.s.files.Authors().Spared(w.author, w.since)
}

// evict ends the jobs that may rely on lost changes or locks.
func (m *mount) evict(why string) {
	m.slot[slotLost].Store(uint64(clock.Now()))
	running, _ := m.s.cfg.Authors.Running() // any others fail at their end
	for _, a := range running {
		if w, wrote := m.writers.Load(a); wrote && !m.spared(w.(*writer)) && !a.Ended() && !a.Job().Local {
			go a.Job().Kill(fmt.Sprintf("in %v: %s", m, why))
		}
	}
}

// Fenced saves, instead of flushing them, the pending changes that may be those of a replaced job.
func (s *Service) Fenced() {
	for _, m := range s.mounts() {
		pending := !s.files.Flushed(m.number)
		suspect := pending && m.unknownWriters
		for key, w := range m.writers.Range {
			a := key.(*authors.Author)
			orphan := w.(*writer).since < s.started && a.Job() == nil // it may have ended while no daemon ran
			suspect = suspect || a.Check() != nil || pending && (a.Ended() || orphan)
		}
		if suspect {
			s.files.Abandon(m.number, "jobs were replaced while this node was unresponsive")
		}
	}
}
