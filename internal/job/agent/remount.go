package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
)

// No job runs without the shared file system: it would get errors that few scripts check, or
// write into the bare mount point. So when a daemon stops and the mount ends with it, each
// detached job is either paused until the next daemon has mounted again, or killed if it holds
// something of the old mount. When a daemon is killed, the mount's guard calls KillShims, and
// the next daemon records the reason.

// MountState describes the mount of the shared file system.
type MountState struct {
	Inherited bool        // this daemon took it over from the previous one
	Died      bool        // this daemon found a dead mount
	Up        func() bool // programs can use it now
}

// mountPoll is how often a waiting job looks whether the file system is mounted.
const mountPoll = 50 * time.Millisecond

// sharedMount keeps a job from running while the shared file system is not mounted.
type sharedMount struct{ j *job }

// leaveMount pauses or kills the detached jobs, because the mount is about to end.
func (m *Manager) leaveMount() {
	var wg sync.WaitGroup
	for _, j := range m.liveJobs() {
		if j.record().Spec.Detached {
			wg.Go(j.mount.pauseOrKill)
		}
	}
	wg.Wait()
}

// pauseOrKill prepares a detached job for the end of the mount.
func (sm *sharedMount) pauseOrKill() {
	j := sm.j
	cfg := &j.m.cfg
	if cfg.MountState == nil || sm.paused() {
		return
	}
	if err := sm.pause(); err != nil {
		j.killAndWait(fmt.Sprintf("the daemon was stopped, which unmounts %s, and %v", cfg.Mount, err))
	} else {
		cfg.Log.Info("job paused until the next daemon has mounted the file system", "job", j.l.Job)
	}
}

// mounted reports whether a job that starts now finds the shared file system.
func (m *Manager) mounted() bool {
	s := m.cfg.MountState
	return s == nil || s.Inherited || s.Up()
}

// await delays a job that arrives just after the daemon's start.
func (sm *sharedMount) await(*driver.Spec) error {
	j := sm.j
	for began := time.Now(); !j.m.mounted(); time.Sleep(mountPoll) {
		if closed(j.doomed) || j.m.stopping() || time.Since(began) > max(driver.StartTimeout, j.patience()) {
			return j.m.errUnmounted()
		}
	}
	return nil
}

func (m *Manager) errUnmounted() error {
	return errs.E(errs.Unavailable, "", "", "node %v has not mounted %s yet", m.cfg.Self, m.cfg.Mount)
}

// remounted reports whether jobs that the previous daemon left running have lost their mount.
func (m *Manager) remounted() bool { return m.cfg.MountState != nil && !m.cfg.MountState.Inherited }

// mountLost is the reason for the end of such a job.
func (m *Manager) mountLost() string {
	return fmt.Sprintf("it lost %s when the node's daemon ended", m.cfg.Mount)
}

func (sm *sharedMount) paused() bool {
	task, ok := sm.j.task.(driver.Pausable)
	return ok && task.Paused()
}

// pause makes a detached job wait for the next mount. The error says why it cannot; it may be left frozen then.
func (sm *sharedMount) pause() error {
	j := sm.j
	task, pausable := j.task.(driver.Pausable)
	switch rec := j.record(); {
	case !pausable:
		return errors.New("the job's driver cannot pause it")
	case j.restart != never && (j.patience() == 0 || rec.Local.Replica != nil):
		return errors.New("the job restarts rather than waits")
	case rec.Local.Root != nil:
		return errors.New("the job has a root of its own")
	case rec.Local.Visitor:
		return errors.New("the job belongs to another site, and must not get the new mount")
	case j.task.PID() == 0 || rec.State != jobstate.Running || j.move.Busy():
		return errors.New("the job was being started, moved or checkpointed")
	case !j.m.cfg.MountState.Up():
		return errors.New("the mount had ended already")
	}
	return task.Pause()
}

// unpause resumes a paused job once the new mount exists and the job may run.
func (sm *sharedMount) unpause(ctx context.Context) {
	j := sm.j
	for !j.m.cfg.MountState.Up() || j.lease.lapsed() {
		select {
		case <-time.After(mountPoll):
		case <-j.task.Done():
			return
		case <-ctx.Done():
			return
		}
	}
	if err := j.task.(driver.Pausable).Unpause(); err != nil {
		j.kill(j.m.killed(fmt.Sprintf("%s cannot be mounted for it again after the daemon's restart: %v", j.m.cfg.Mount, err)))
	}
}
