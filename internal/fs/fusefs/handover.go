package fusefs

import (
	"context"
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

// ignoreResend makes new mounts keep requests in the inbox on every kernel. It is for tests.
var ignoreResend bool

// prepareMemory stores what the next process must know of a new connection, before its first request is read.
func (m *Mount) prepareMemory() {
	memory := m.memory()
	if memory == nil {
		return
	}
	memory.saveInit(m.initReq, m.answer)
	if !m.features().Resends || ignoreResend {
		memory.head[headInbox].Store(1)
		m.inbox = memory.inbox
	}
}

// keep starts the guard.
func (m *Mount) keep() (*guard, error) {
	return startGuard(m.cfg.Dir, m.minor, m.limit, m.fd, m.memory())
}

// HandOver writes the mappings back, calls flush and then Leave. With unflushed, it goes on if that takes longer than
// limit or fails, and leaves the changes to the next process.
func (m *Mount) HandOver(limit time.Duration, unflushed bool, flush func(context.Context) error) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	done, synced := make(chan error, 1), make(chan struct{})
	go func() {
		m.Sync()
		close(synced)
		done <- flush(ctx)
	}()
	select {
	case err = <-done:
	case <-ctx.Done():
		err = errs.E(errs.Timeout, "hand over", m.cfg.Dir, "pending changes could not be flushed within %v", limit)
	}
	if err != nil && !unflushed {
		return err
	}
	select {
	case <-synced:
		return m.Leave()
	case <-time.After(limit): // a thread that waits in the mount would make the guard fail programs' calls
		return err
	}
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
