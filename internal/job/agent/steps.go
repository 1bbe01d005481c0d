package agent

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// The steps of a queued job are in its record, and so follow it through migrations, checkpoints and daemon restarts.
// Each daemon then finds the running ones again by the PID of their srun.

const (
	// stepLook is how often a job's running steps are measured, and checked for an srun that was killed.
	stepLook = 200 * time.Millisecond
	// stepsReportEvery is the shortest pause between two reports of a job's steps to the cluster state.
	stepsReportEvery = time.Second
	// maxRunningSteps bounds the steps of one job that run at once. Each has a cgroup.
	maxRunningSteps = 4096
)

// stepTable runs the steps and parts of a job. It holds what this daemon knows of them besides the record.
type stepTable struct {
	j       *job
	changes atomic.Uint64 // counts starts and ends

	mu       sync.Mutex // guards what follows, and is held while the record's steps change
	live     map[uint32]*liveStep
	parts    []*part
	watching bool
}

// liveStep is a step that runs, or whose processes have yet to end.
type liveStep struct {
	srun   int // 0: it had ended before this daemon looked
	born   uint64
	group  driver.Step   // nil without cgroups
	cpu    time.Duration // of group, when it was last added to the record
	ended  bool
	relays bool // see jobstate.Step
}

// enclosing returns the job that a process belongs to, or nil.
func (m *Manager) enclosing(pid int) (*job, error) {
	shims := ancestors(pid)
	m.mu.Lock()
	jobs, recovered := slices.Collect(maps.Values(m.jobs)), m.recovered
	m.mu.Unlock()
	i := slices.IndexFunc(jobs, func(j *job) bool { return shims[j.task.PID()] })
	switch {
	case i < 0 && (!recovered || m.strays.expected()):
		return nil, errs.E(errs.Stale, "", "", "the daemon has not adopted its jobs yet")
	case i < 0:
		return nil, nil
	}
	return jobs[i], nil
}

// stepOwner returns the queued job for which a process works, or nil.
func (m *Manager) stepOwner(pid int) (*job, error) {
	j, err := m.enclosing(pid)
	if j == nil || j.queued {
		return j, err
	}
	if a := m.parent(j.record().Local.Allocation); a != nil && a.session.worker() == j {
		return a, nil
	}
	return nil, nil
}

// ancestors returns a process and its ancestors.
func ancestors(pid int) map[int]bool {
	all := map[int]bool{}
	for ; pid > 1 && !all[pid]; pid = procinfo.StatOf(pid).Parent {
		all[pid] = true
	}
	return all
}

// running returns the record's steps that run.
func (t *stepTable) running() []jobstate.Step {
	return slices.DeleteFunc(slices.Clone(t.j.record().Steps), func(s jobstate.Step) bool { return s.State != jobstate.StepRunning })
}

// updateRunning calls f for each step that runs, unless the record is final. t.mu is held.
func (t *stepTable) updateRunning(f func(*jobstate.Step)) {
	j := t.j
	j.mu.Lock()
	defer j.mu.Unlock()
	if closed(j.over) {
		return
	}
	steps := slices.Clone(j.rec.Steps)
	for i := range steps {
		if steps[i].State == jobstate.StepRunning {
			f(&steps[i])
		}
	}
	j.rec.Steps = jobstate.TrimSteps(steps, jobstate.MaxSteps+len(t.live), false)
}

// changed stores a start or an end, and has the lease's renewal report it.
func (t *stepTable) changed() {
	t.changes.Add(1)
	t.j.meta.saveChange()
}

// begin records a step that the process srun has started.
func (t *stepTable) begin(s jobstate.Step, srun int) error {
	j := t.j
	t.mu.Lock()
	defer t.mu.Unlock()
	task := t.adopt()
	switch live := t.live[s.Number]; {
	case task == nil:
		return errs.E(errs.NotSupported, "", "", "job %d cannot have steps", j.l.Job)
	case live != nil && live.srun == srun && !live.ended: // srun has repeated its report
		return nil
	case live != nil:
		return errs.E(errs.Exists, "", "", "job %d already has a step %d", j.l.Job, s.Number)
	case j.killed() != nil:
		return errs.E(errs.Interrupted, "", "", "job %d is ending: %s", j.l.Job, j.killed().Text)
	case len(t.live) >= maxRunningSteps:
		return errs.E(errs.TooLarge, "", "", "job %d runs %d steps at once, which is the limit", j.l.Job, maxRunningSteps)
	}
	t.enclose(task, &s, srun)
	j.mu.Lock()
	j.rec.Steps = append(slices.Clip(j.rec.Steps), s)
	j.mu.Unlock()
	t.changed()
	t.watchLocked()
	return nil
}

// enclose makes a step live. t.mu is held.
func (t *stepTable) enclose(task driver.Batch, s *jobstate.Step, srun int) {
	j := t.j
	number := s.Number
	live := &liveStep{relays: s.Relays, srun: srun, born: procinfo.StatOf(srun).Born}
	if group, err := task.Enclose(number, srun); err == nil {
		live.group, live.cpu = group, group.CPU()
	} else if srun != 0 {
		j.m.cfg.Log.Warn("cannot give a step a cgroup; its srun forwards its signals", "job", j.l.Job, "step", number, "err", err)
	}
	if j.killed() == nil { // else its processes have had TERM
		task.Terminate(queuedGrace) // without that, a step that outlives the script is killed at once
	}
	if t.live == nil {
		t.live = map[uint32]*liveStep{}
	}
	t.live[number] = live
}

// adopt makes the steps live that began under another daemon. It returns the task that has them, or nil.
// t.mu is held.
func (t *stepTable) adopt() driver.Batch {
	w := t.j.session.worker()
	if w == nil {
		return nil
	}
	task, ok := w.task.(driver.Batch)
	if !ok {
		return nil
	}
	var outer map[int]int
	for _, s := range t.running() { // a step within a step comes later, and so keeps its processes
		if t.live[s.Number] != nil {
			continue
		}
		if outer == nil {
			outer = map[int]int{}
			for _, pid := range task.Processes() {
				outer[procinfo.StatusOf(pid).Inner()] = pid
			}
		}
		t.enclose(task, &s, outer[s.PID])
	}
	return task
}

// reportEnd records the end that an srun reports, and kills what its tasks have left behind.
func (t *stepTable) reportEnd(end *jobstate.Step) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.adopt()
	if live := t.live[end.Number]; live != nil && !live.ended {
		t.end(live, end)
	}
}

// end ends a live step. t.mu is held.
func (t *stepTable) end(live *liveStep, end *jobstate.Step) {
	live.ended = true
	cpu, now := live.moreCPU(), t.j.m.cfg.Clock.Wall().UnixNano()
	starved := live.group != nil && end.State != jobstate.StepCompleted && live.group.OverLimit()
	t.updateRunning(func(s *jobstate.Step) {
		if s.Number != end.Number {
			return
		}
		if s.CPU += int64(cpu); starved {
			s.Fate = jobstate.StepOutOfMemory
		}
		s.Code, s.Signal = end.Code, end.Signal
		closeStep(s, end.State, now)
	})
	t.changed()
	t.killLeftovers(live)
}

func closeStep(s *jobstate.Step, state jobstate.StepState, now int64) {
	s.State, s.End, s.PID, s.Fate = cmp.Or(s.Fate, state), max(now, s.Start), 0, 0
}

// killLeftovers kills the processes that are left of an ended step, unless they are in the job's grace period.
func (t *stepTable) killLeftovers(live *liveStep) {
	if live.group == nil || t.j.killed() != nil {
		return
	}
	for _, pid := range live.group.Processes() {
		if pid != live.srun { // it has yet to exit with the step's code
			unix.Kill(pid, unix.SIGKILL)
		}
	}
}

// moreCPU returns the CPU time that the step has used here since the last call.
func (l *liveStep) moreCPU() time.Duration {
	if l.group == nil {
		return 0
	}
	before := l.cpu
	l.cpu = max(before, l.group.CPU()) // a group that was removed reads as 0
	return l.cpu - before
}

func (l *liveStep) orphaned() bool {
	stat := procinfo.StatOf(l.srun)
	return l.srun == 0 || stat.Born != l.born || stat.State == 'Z'
}

// tasks returns the processes of a step on this node, without srun and its front ends. t.mu is held.
func (t *stepTable) tasks(l *liveStep) []int {
	if l.group == nil {
		return nil
	}
	return slices.DeleteFunc(l.group.Processes(), func(pid int) bool {
		return pid == l.srun || slices.ContainsFunc(t.parts, func(p *part) bool { return p.caller == pid && p.srun == l.srun })
	})
}

// watch watches the steps that a job has brought from another daemon.
func (t *stepTable) watch() {
	if len(t.running()) > 0 {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.watchLocked()
	}
}

func (t *stepTable) watchLocked() {
	if t.watching {
		return
	}
	t.watching = true
	go func() {
		for more := true; more; more = t.poll() {
			select {
			case <-time.After(stepLook):
			case <-t.j.left:
				return
			}
		}
	}()
}

// poll measures the running steps, and ends those without an srun. It reports whether any are left.
func (t *stepTable) poll() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.j.move.Busy() || closed(t.j.over) || t.adopt() == nil {
		return true
	}
	use := map[uint32]jobstate.Step{}
	for number, live := range t.live {
		switch {
		case live.ended && (live.group == nil || live.group.Remove()):
			delete(t.live, number)
		case live.ended:
			t.killLeftovers(live)
		case live.orphaned():
			t.end(live, &jobstate.Step{Number: number, State: jobstate.StepCancelled, Signal: int32(unix.SIGKILL)})
		default:
			u := jobstate.Step{CPU: int64(live.moreCPU())}
			for _, pid := range t.tasks(live) {
				u.Peak += int64(procinfo.StatOf(pid).RSS) * int64(os.Getpagesize())
			}
			use[number] = u
		}
	}
	t.updateRunning(func(s *jobstate.Step) { s.CPU, s.Peak = s.CPU+use[s.Number].CPU, max(s.Peak, use[s.Number].Peak) })
	t.watching = len(t.live) > 0
	return t.watching
}

// cancelRunning records the steps that have outlived the job's program as cancelled.
func (t *stepTable) cancelRunning(x *exitState) {
	j := t.j
	starved := x.OverLimit && !j.memory.outlivesKills()
	t.mu.Lock()
	defer t.mu.Unlock()
	now := j.m.cfg.Clock.Wall().UnixNano()
	t.updateRunning(func(s *jobstate.Step) {
		if s.Signal = int32(unix.SIGKILL); starved {
			s.Fate = jobstate.StepOutOfMemory
		}
		closeStep(s, jobstate.StepCancelled, now)
	})
}

// version increases with each start or end of a step.
func (t *stepTable) version() uint64 { return t.changes.Load() }

func (s peerServer) handleGather(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var q proto.GatherReq
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	pieces, err := s.m.meetings.Join(ctx, q.UID, &q.Gather)
	return pieces, nil, err
}
