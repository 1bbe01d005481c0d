package waits

import (
	"errors"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

// Suspend calls freeze, which freezes the control group of a shim's descendants, and makes the calls that this has
// failed with EINTR repeat after the thaw. They get no deadline, because the daemon ends before that.
func (k *Keeper) Suspend(shim int, freeze func() error) error {
	defer k.Pause()()
	samples := sampleAll(threads(shim))
	if err := freeze(); err != nil {
		return err
	}
	for _, t := range threads(shim) {
		before, sampled := samples[t]
		if sampled {
			before.switches++ // for the freezer
		}
		if b, _ := t.blocked(); t.idle(sample{}) || !sampled && kinds[b.number] == nil {
			continue
		}
		if procinfo.StatOf(t.tid).State == 'D' { // its file operation goes on, and tracing would wait for that
			continue
		}
		err := ptrace.Trace(t.tid, func(via *ptrace.Tracee) error {
			c, err := interrupted(t, via, before)
			if c != nil && c.code == unix.EINTR { // the kernel repeats the others
				_, err = k.repair(c)
			}
			return err
		})
		// A thread that has a tracer already, or has ended, is left as it is.
		if err != nil && !errors.Is(err, unix.EPERM) && !errors.Is(err, unix.ESRCH) && !errors.Is(err, ptrace.ErrGone) {
			return err
		}
	}
	return nil
}
