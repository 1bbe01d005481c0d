package agent

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

func (s peerServer) handleSignal(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var r proto.SignalReq
	if err := wire.Unmarshal(req, &r); err != nil {
		return nil, nil, err
	}
	j, err := s.m.running(r.Job, r.UID)
	switch {
	case err != nil:
		return nil, nil, err
	case r.Signal < 0 || r.Signal > proto.MaxSignal || r.Target < proto.ToSteps || r.Target > proto.ToRanks:
		return nil, nil, errs.E(errs.Invalid, "", "", "invalid signal %d or target %d", r.Signal, r.Target)
	case j.move.Busy(), !j.hasStarted():
		if r.Signal != 0 { // the caller repeats its request only for a few seconds
			j.move.StopCopying("it was sent a signal")
		}
		return nil, nil, errs.E(errs.Stale, "", "", "job %d is starting, moving or being checkpointed", r.Job)
	case j.queued && j.suspension.active():
		return nil, nil, errs.E(errs.Busy, "", "", "job %d is suspended", r.Job)
	}
	return nil, nil, j.steps.signal(r)
}

// signal sends a signal to each selected process once. The job is not being dumped.
func (t *stepTable) signal(r proto.SignalReq) error {
	t.mu.Lock()
	pids, parts, err := t.selectTargets(&r)
	t.mu.Unlock()
	if err == errNoProcesses {
		return t.j.signal(r.Signal)
	}
	for _, pid := range pids {
		unix.Kill(pid, unix.Signal(r.Signal)) // it may have just ended
	}
	faults := make([]error, len(parts))
	var wg sync.WaitGroup
	for i, p := range parts {
		wg.Go(func() { faults[i] = p.signal(t.j.m.cfg.RPC, r) })
	}
	wg.Wait()
	return errors.Join(err, errors.Join(faults...))
}

// errNoProcesses says that a job's driver does not list its processes, so the signal goes to the job as a whole.
var errNoProcesses = errors.New("the job has no separate processes")

func errNoSession(id ids.Job) error {
	return errs.E(errs.Stale, "", "", "the command of job %d has not reattached yet", id)
}

// selectTargets returns the processes and the parts that a signal is for, and marks the steps that it cancels. t.mu is held.
func (t *stepTable) selectTargets(r *proto.SignalReq) (pids []int, parts []*part, err error) {
	j := t.j
	task := t.adopt()
	if j.session.worker() == nil && r.Grace == 0 && r.Signal != int(unix.SIGKILL) {
		return nil, nil, errNoSession(j.l.Job)
	} else if task == nil {
		return nil, nil, errNoProcesses
	}
	if r.Grace > 0 {
		task.Linger(time.Duration(r.Grace)) // without that, the job ends with its program as usual
	}
	switch all := task.Processes(); r.Target {
	case proto.ToScript:
		return nil, nil, task.SignalFirst(r.Signal)
	case proto.ToTasks: // before there are any, the first process keeps the signal for them
		return all[min(max(len(all)-1, 0), 1):], nil, nil
	case proto.ToRanks:
		ends := slices.Contains([]unix.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM}, unix.Signal(r.Signal))
		if pids = ranks(all); len(pids) == 0 && ends && r.Grace == 0 { // no KILL follows, so mpirun's daemon must get it instead
			return nil, nil, errs.E(errs.NotFound, "", "", "job %d has no tasks", j.l.Job)
		}
		return pids, nil, nil
	case proto.ToAll:
		pids = t.withoutSteps(all, r.Signal == int(unix.SIGKILL) || r.Signal == int(unix.SIGCONT))
	case proto.ToStep:
		if live := t.live[r.Step]; live == nil || live.ended {
			return nil, nil, errs.E(errs.NotFound, "", "", "job %d has no step %d that runs", j.l.Job, r.Step)
		}
	}
	chosen := func(number uint32) bool { return r.Target != proto.ToStep || number == r.Step }
	for number, live := range t.live {
		if !chosen(number) {
			continue
		}
		tasks := t.tasks(live)
		remote := slices.DeleteFunc(slices.Clone(t.parts), func(p *part) bool { return p.srun != live.srun || p.abandoned })
		if live.relays && r.Signal != int(unix.SIGKILL) {
			tasks = ranks(tasks)
		}
		if len(tasks)+len(remote) == 0 && !live.ended && !live.orphaned() { // srun keeps the signal until it has started them
			tasks = []int{live.srun}
		}
		pids, parts = append(pids, tasks...), append(parts, remote...)
	}
	if r.Grace > 0 || r.Signal == int(unix.SIGKILL) {
		t.updateRunning(func(s *jobstate.Step) {
			if chosen(s.Number) && s.Fate == 0 {
				s.Fate = jobstate.StepCancelled
			}
		})
	}
	return pids, parts, nil
}

// ranks returns the tasks among the processes of a step that mpirun has started. It spares mpirun and its daemons, which
// forward only some signals, and kill the tasks a second after TERM.
func ranks(pids []int) (tasks []int) {
	for _, pid := range pids {
		if !slices.Equal(procinfo.StatusOf(pid).Words("Name"), []string{jobapi.RankName}) {
			continue
		}
		found := slices.DeleteFunc(slices.Collect(maps.Values(procinfo.Descendants(pid))), func(p int) bool { return !slices.Contains(pids, p) })
		if len(found) == 0 { // it keeps the signal until it has started its task
			found = []int{pid}
		}
		tasks = append(tasks, found...)
	}
	slices.Sort(tasks)
	return slices.Compact(tasks)
}

// signalRanks forwards a signal that the srun of a step with mpirun has received. Class NotFound: it has no tasks yet.
func (t *stepTable) signalRanks(number uint32, sig int) error {
	t.mu.Lock()
	t.adopt()
	live := t.live[number]
	begun := live != nil && (len(ranks(t.tasks(live))) > 0 || slices.ContainsFunc(t.parts, func(p *part) bool { return p.srun == live.srun }))
	t.mu.Unlock()
	if !begun {
		return errs.E(errs.NotFound, "", "", "step %d has no tasks", number)
	}
	if err := t.signal(proto.SignalReq{Signal: sig, Target: proto.ToStep, Step: number}); err != nil { // srun must not repeat the request
		return errs.E(errs.IO, "", "", "%s", errs.Line(err))
	}
	return nil
}

// withoutSteps removes the processes of the steps, unless keep is set. t.mu is held.
func (t *stepTable) withoutSteps(pids []int, keep bool) []int {
	if keep {
		return pids
	}
	inside := map[int]bool{}
	for _, live := range t.live {
		if inside[live.srun] = true; live.group != nil {
			for _, pid := range live.group.Processes() {
				inside[pid] = true
			}
		}
	}
	return slices.DeleteFunc(pids, func(pid int) bool { return inside[pid] })
}

// signalAll signals all processes of a queued job, and the process group of any other. During a dump, CRIU is among the
// job's processes, so only the group gets the signal. A grace period lets the others outlive the first.
func (t *stepTable) signalAll(sig int, grace time.Duration) {
	j := t.j
	if j.queued && !j.move.Busy() {
		t.signal(proto.SignalReq{Signal: sig, Target: proto.ToAll, Grace: int64(grace)}) // KILL follows in any case
		return
	}
	if task, ok := j.task.(driver.Batch); ok && j.queued && grace > 0 {
		task.Linger(grace)
	}
	j.signal(sig)
}
