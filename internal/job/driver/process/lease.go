package process

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"time"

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

// leaseWriteWait bounds the wait for a write of the lease file. It is well below the interval between two renewals.
const leaseWriteWait = 200 * time.Millisecond

// Renew uses the job's directory, because the link has ended with the earlier daemon. The lock works while the disk is
// stalled. The job would otherwise freeze on a node that keeps its session, and no other node would take it over.
// The file outlives this daemon, which the lock does not.
func (r *recovered) Renew(until clock.Instant) error {
	r.prepareThaw(r.extend(0))
	end := r.extend(until)
	if r.leaseDir == nil || shim.LockLease(r.leaseDir, end) != nil {
		return writeLease(r.dir, end)
	}
	if !r.writingLease.CompareAndSwap(false, true) {
		return nil
	}
	written := make(chan struct{})
	go func() {
		_ = writeLease(r.dir, end) // the lock has renewed the lease, even on a disk that has become read-only
		r.writingLease.Store(false)
		close(written)
	}()
	select {
	case <-written:
	case <-time.After(leaseWriteWait):
	}
	return nil
}

func writeLease(dir string, end int64) error {
	f, err := os.OpenFile(filepath.Join(dir, shim.LeaseFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = f.WriteAt(binary.LittleEndian.AppendUint64(nil, uint64(end)), 0)
	return err
}
