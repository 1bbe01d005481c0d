package fusefs

import (
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// lastsFrom is how long a process has to serve until it counts as one that does not die
// of what an earlier one has left: longer than any request takes.
const lastsFrom = 30 * time.Second

// memory is what outlives the process; nil if nothing does.
func (m *Mount) memory() *Memory {
	if m.cfg.Keep == nil {
		return nil
	}
	return m.cfg.Keep.Memory
}

// savePatienceEvery is how soon the guard learns a new patience.
const savePatienceEvery = time.Second

// savePatience tells the guard, and that of a successor which dies before it serves, how long to keep the mount.
// A new successor only raises the value, because it may know an outdated setting until it has replayed its log.
func (m *Mount) savePatience() {
	memory := m.memory()
	if memory == nil {
		return
	}
	saved, now := &memory.head[headPatience], uint64(m.cfg.Patience())
	if now > saved.Load() || memory.head[headHeirs].Load() == 0 {
		saved.Store(now)
	}
}

// keep starts the guard. What cannot be asked for again (before Linux 6.9) is not
// kept: requests that this process had read when it was killed would hang.
func (m *Mount) keep() (*guard, error) {
	if !m.Lasts() {
		return startGuard(m.cfg.Dir, m.minor, m.limit, -1, nil)
	}
	m.memory().saveInit(m.initReq, m.answer)
	return startGuard(m.cfg.Dir, m.minor, m.limit, m.fd, m.memory())
}

// Lasts reports whether the next process can take the mount over when this one has ended
// without unmounting.
func (m *Mount) Lasts() bool {
	return m.memory() != nil && m.features().Resends
}

// Leave is called before this process ends without unmounting. If nobody takes the mount
// over within KeepFor or the patience, it is gone then.
func (m *Mount) Leave() error {
	told := make(chan error, 1)
	select {
	case m.leaving <- told:
		return errs.Wrap(<-told, "hand over the mount", m.cfg.Dir)
	case <-m.dead:
		return errs.E(errs.Unavailable, "hand over the mount", m.cfg.Dir, "the mount is no longer served")
	}
}
