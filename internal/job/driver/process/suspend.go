package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// stopRounds bounds the rounds in which stop signals processes, which may fork meanwhile.
const stopRounds = 100

// marked reports whether a file exists in the directory of a detached job.
func (t *task) marked(file string) bool {
	return t.dir != "" && exists(filepath.Join(t.dir, file))
}

func (t *task) Suspended() bool {
	t.control.Lock()
	defer t.control.Unlock()
	return t.suspended()
}

// suspended is Suspended with t.control held.
func (t *task) suspended() bool {
	_, cg := t.parts()
	if !cg.canFreeze() {
		return t.marked(suspendedFile)
	}
	return cg.frozen() && (t.dir == "" || t.marked(suspendedFile))
}

// Suspend leaves the shim running, so that it still enforces the lease and delivers signals.
func (t *task) Suspend() error {
	t.control.Lock()
	defer t.control.Unlock()
	proc, cg := t.parts()
	switch {
	case len(t.programPIDs()) == 0:
		return errNotRunning
	case t.dir == "" && !cg.canFreeze(): // its caller would be told of a SIGSTOP, and stop too
		return errors.New("an attached job cannot be suspended on a machine without cgroup v2")
	}
	var err error
	if t.dir != "" {
		err = os.WriteFile(filepath.Join(t.dir, suspendedFile), nil, 0o600)
	}
	switch {
	case err != nil:
	case !cg.canFreeze():
		err = t.stop()
	case cg.frozen(): // paused, or suspended already
		err = errors.Join(t.separate(), cg.freeze())
	default:
		if err = t.separate(); err == nil {
			err = t.waits.Suspend(proc.Pid, cg.freeze)
		}
	}
	if err != nil {
		return fmt.Errorf("the job cannot be suspended: %w", errors.Join(err, t.resume()))
	}
	t.d.processors.hold(t, unix.CPUSet{}) // the queue gives its CPUs to others
	return nil
}

// stop replaces the freezer on a machine without cgroup v2. The processes can notice it, but unlike the freezer of
// version 1 it lets SIGKILL through.
func (t *task) stop() error {
	stopped := map[int]bool{}
	for range stopRounds {
		pids := slices.DeleteFunc(t.programPIDs(), func(pid int) bool { return stopped[pid] })
		if len(pids) == 0 {
			return nil
		}
		slices.Sort(pids) // parents first, so that no shell sees its command stop
		if err := signalAll(pids, unix.SIGSTOP); err != nil {
			return err
		}
		for _, pid := range pids {
			stopped[pid] = true
		}
	}
	return errors.New("it starts processes faster than they can be stopped")
}

func (t *task) Continue() error {
	t.control.Lock()
	defer t.control.Unlock()
	t.rebind()
	return t.resume()
}

// resume undoes all or part of a suspension. A paused task stays frozen. t.control is held.
func (t *task) resume() (err error) {
	switch _, cg := t.parts(); {
	case t.Paused():
	case cg.canFreeze():
		err = cg.thaw()
	case t.marked(suspendedFile):
		pids := t.programPIDs()
		slices.Sort(pids)
		slices.Reverse(pids)
		err = signalAll(pids, unix.SIGCONT)
	}
	if err == nil && t.marked(suspendedFile) {
		err = os.Remove(filepath.Join(t.dir, suspendedFile))
	}
	return err
}
