package process

import (
	"encoding/binary"
	"os"
	"path/filepath"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/job/shim"
)

// The files and the sibling cgroup that the shim must know when it freezes a job.
const (
	suspendedFile = shim.SuspendedFile
	pausedFile    = shim.PausedFile
	shimSuffix    = shim.GroupSuffix
)

func (t *task) Renew(until clock.Instant) error {
	if t.dir != "" {
		t.prepareThaw(t.extend(0))
	}
	t.extend(until)
	t.sending.Lock()
	defer t.sending.Unlock()
	if t.restoring {
		return nil
	}
	return t.write(shim.ToShim{Deadline: deadline(until)})
}

// prepareThaw makes the calls repeat that the shim's freeze has failed with EINTR, if that deadline has passed.
func (t *task) prepareThaw(end int64) {
	if proc, cg := t.parts(); end <= deadline(clock.Now()) && proc != nil && cg.frozen() {
		_ = t.waits.Suspend(proc.Pid, func() error { return nil }) // the program then sees EINTR, as after a system suspend
	}
}

func (t *task) RunUntil(until clock.Instant) error {
	t.mu.Lock()
	last := t.permit
	t.permit = max(last, until)
	t.mu.Unlock()
	if until > clock.Now() {
		t.prepareThaw(deadline(last))
	}
	t.sending.Lock()
	defer t.sending.Unlock()
	return t.write(shim.ToShim{RunUntil: deadline(until)})
}

func (t *task) InheritedLease() clock.Instant {
	b, _ := os.ReadFile(filepath.Join(t.dir, shim.LeaseFile))
	if len(b) != 8 {
		return 0
	}
	now := clock.Now()
	return now + clock.Instant(int64(binary.LittleEndian.Uint64(b))-deadline(now))
}

// Renew uses a file, because the link has ended with the earlier daemon.
func (r *recovered) Renew(until clock.Instant) error {
	r.prepareThaw(r.extend(0))
	r.extend(until)
	f, err := os.OpenFile(filepath.Join(r.dir, shim.LeaseFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteAt(binary.LittleEndian.AppendUint64(nil, uint64(deadline(until))), 0)
	return err
}
