package process

import (
	"runtime"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/migrate/inspect"
	"github.com/unum-os/unum/internal/job/migrate/waits"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/shim"
)

var errEnded = errs.E(errs.NotFound, "", "", "the job has ended")

func (t *task) Locate() (inspect.Job, error) {
	t.mu.Lock()
	proc, program := t.proc, t.program
	t.mu.Unlock()
	if proc == nil {
		return inspect.Job{}, errEnded
	}
	return inspect.Job{Shim: proc.Pid, Program: program, Tree: t.d.cfg.Mount}, nil
}

func (t *task) Connect() (*shim.Door, inspect.Job, error) {
	proc, _ := t.parts()
	if proc == nil {
		return nil, inspect.Job{}, errEnded
	}
	if t.dir != "" {
		t.spend()
	}
	_ = t.escapeLimits() // it fails before a restore, which must begin inside them; Cgroups covers other failures
	mine, theirs, err := newLink()
	if err != nil {
		return nil, inspect.Job{}, err
	}
	door, err := shim.Knock(proc, mine, theirs)
	if err != nil {
		return nil, inspect.Job{}, err
	}
	if door.Job != uint64(t.id) { // the shim has been recycled
		door.Close()
		return nil, inspect.Job{}, errEnded
	}
	return door, inspect.Job{Shim: proc.Pid, Program: door.Program, Tree: t.d.cfg.Mount}, nil
}

func (t *task) Waits() *waits.Keeper { return &t.waits }

// Cgroups returns those of the shim, where CRIU runs.
func (t *task) Cgroups() []string {
	_ = t.escapeLimits() // the result shows whether it has
	t.control.Lock()
	defer t.control.Unlock()
	_, cg := t.parts()
	if t.separated {
		cg = cg.ofShim()
	}
	return cg.lineage()
}

func (t *task) ReservePIDs(pids []int) { t.d.pids.lend(t.id, pids) }

func (t *task) CreateFresh() (*ringbuf.Set, error) {
	if err := raisePIDLimit(pidLimitFile(), t.d.pids.log); err != nil {
		return nil, err
	}
	box, err := t.d.spawn(t.namespaces)
	if err != nil {
		return nil, err
	}
	t.occupy(box)
	t.sending.Lock()
	t.link, t.restoring = box.link, true
	t.sending.Unlock()
	return box.set, nil
}

func (t *task) Expect(spec *driver.Spec, terminal int) error {
	t.numbers = t.d.NextPIDs()
	// A quota would slow down the restore, so Resume sets it. The processes must be born in the cpu group, though.
	early := jobstate.Limits{Memory: spec.Limits.Memory, Urgent: spec.Limits.Urgent}
	if spec.Limits.MilliCPUs > 0 {
		early.MilliCPUs = max(spec.Limits.MilliCPUs, int64(runtime.NumCPU())*1000)
	}
	if err := t.limit(early, restoreAllowance); err != nil {
		t.Kill()
		return err
	}
	t.bind(spec.Limits)
	t.deferred = jobstate.Limits{MilliCPUs: spec.Limits.MilliCPUs, Urgent: spec.Limits.Urgent}
	s := t.shimSpec(spec)
	s.Arrives, s.Terminal = true, terminal
	return t.give(t.link, s, &driver.Spec{})
}

func (t *task) Restored(program int, cpu time.Duration) {
	t.mu.Lock()
	t.program, t.cg = program, &cgroup{t.cg.dirs, t.cg.fences, t.cg.cpu() - cpu}
	t.mu.Unlock()
	t.cg.followNice(program)
}

func (t *task) Resume(door *shim.Door, streams shim.Streams, lease clock.Instant, note []byte) error {
	if err := t.limit(t.deferred, 0); err != nil {
		return err
	}
	_ = t.escapeLimits() // watch tries again, and reports a failure
	t.sending.Lock()
	t.restoring = false
	t.sending.Unlock()
	if _, err := door.Do(shim.Order{Run: &shim.Run{Program: t.program, Deadline: t.extend(lease), Note: note, Streams: streams}}); err != nil {
		return err
	}
	var from shim.FromShim
	t.link.SetReadDeadline(t.d.startDeadline())
	if err := shim.Read(t.link, &from); err != nil || from.Started == 0 {
		return errs.E(errs.IO, "", "", "the shim did not accept the job")
	}
	t.link.SetReadDeadline(time.Time{})
	return nil
}
