package agent

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// LocalJobs returns this node's jobs as the node's home needs them.
func (m *Manager) LocalJobs() proto.LocalJobs { return localJobs{m} }

// localJobs implements proto.LocalJobs.
type localJobs struct{ m *Manager }

func (l localJobs) Enclosing(pid int) (*jobstate.Job, error) {
	j, err := l.m.enclosing(pid)
	if j == nil {
		return nil, err
	}
	return new(j.record()), nil
}

// InBorrowingJob looks at the process's ancestors: a job can change its environment, but its processes stay below its
// shim.
func (l localJobs) InBorrowingJob(pid int) bool {
	if procinfo.Namespace(pid, "pid") == procinfo.Namespace(os.Getpid(), "pid") {
		return false
	}
	shims := ancestors(pid)
	return slices.ContainsFunc(l.m.liveJobs(), func(j *job) bool { return shims[j.task.PID()] && j.borrowing.applies() })
}

func (l localJobs) RootOf(parent ids.Job, uid uint32) *jobstate.Root {
	j := l.m.parent(parent)
	if j == nil {
		return nil
	}
	if r := j.record(); r.Spec.UID == uid && r.Local.Root != nil && r.Local.Root.Node != l.m.cfg.Self {
		return r.Local.Root
	}
	return nil
}

func (l localJobs) RefreshRoot(parent ids.Job) {
	j := l.m.parent(parent)
	if j == nil {
		return
	}
	if view := j.root.currentView(); view != nil {
		view.Sync(context.Background()) // if that node is silent the job finds out
	}
}

func (l localJobs) BindCaller(c *jobstate.Caller, parent ids.Job) {
	if j := l.m.parent(parent); j != nil && j.record().Spec.Restart {
		c.Incarnation, c.Bound = j.record().Incarnation, true
		c.Root, c.RootIncarnation = parent, c.Incarnation
	} else if j != nil {
		c.Bound = j.bound()
		c.Root, c.RootIncarnation = j.boundTo()
	}
}

func (l localJobs) Permit(parent ids.Job) time.Duration {
	var until clock.Instant
	switch j := l.m.parent(parent); {
	case j == nil && (parent == 0 || l.m.strays.none()):
		return 0
	case j == nil: // it may yet be reattached
	case j.restart != never: // fenceSteps does not wait for the extension of a planned restart
		until = min(j.lease.until(), l.m.cfg.Session())
	case j.bound():
		if a, ok := j.supervisor.(*attachment); ok {
			a.mu.Lock()
			until = a.permit
			a.mu.Unlock()
		}
	default:
		return 0
	}
	return cmp.Or(until.Sub(clock.Now()), -1)
}

// CommandLost counts the outage as the parent's if the command was a gang's step, or if the parent was frozen
// meanwhile. A script that ignores exit codes would otherwise succeed without that work.
func (l localJobs) CommandLost(c proto.LostCommand) {
	j := l.m.parent(c.Parent)
	if j == nil || j.restart == never || j.record().Spec.UID != c.UID || j.killed() != nil {
		return
	}
	j.mu.Lock()
	gang, thawed := j.l.Batch != nil && j.l.Batch.Immobile == immobileGang, j.lease.lastThaw()
	j.mu.Unlock()
	if step := gang && c.MayBeStep; !step && !j.lease.lapsed() && thawed <= c.Contact {
		return
	}
	j.kill(j.m.killed(cutReason(fmt.Sprintf("its command on node %v was lost: %s", c.Node, c.Why))))
	select {
	case <-j.task.Done():
	case <-time.After(proto.KillTimeout):
	}
}

func (l localJobs) AddPart(r proto.PartRequest) proto.Part {
	j := cmp.Or(l.m.parent(r.Allocation), l.m.parent(r.Parent)) // the latter is a part itself
	if j == nil || j.record().Spec.UID != r.UID {
		return nil
	}
	return j.steps.addPart(r.Job, r.Node, r.Caller)
}

func (l localJobs) ReportStep(pid int, uid uint32, r *jobapi.StepReport, resolve func(string) (ids.Node, error)) error {
	m := l.m
	j, err := m.stepOwner(pid)
	switch {
	case j == nil:
		return err
	case uid != 0 && uid != j.record().Spec.UID: // the caller's PID may have been reused
		return nil
	case !j.move.Idle(): // the record that goes with its processes may have been taken already
		return errs.E(errs.Stale, "", "", "job %d is being moved or checkpointed", j.l.Job)
	case r.Signal != 0:
		return j.steps.signalRanks(r.Step.Number, r.Signal)
	case r.Step.State < jobstate.StepRunning || r.Step.State > jobstate.StepOutOfMemory:
		return errs.E(errs.Invalid, "", "", "unknown state %d of a step", r.Step.State)
	case r.Step.State != jobstate.StepRunning:
		j.steps.reportEnd(&r.Step)
		return nil
	}
	s := jobstate.Step{Number: r.Step.Number, Name: jobstate.CutStepName(r.Step.Name), State: jobstate.StepRunning, Tasks: r.Step.Tasks, CPUs: r.Step.CPUs,
		NodeCount: r.Step.NodeCount, Relays: r.Step.Relays, Start: m.cfg.Clock.Wall().UnixNano(), PID: procinfo.StatusOf(pid).Inner()}
	for _, host := range r.Hosts[:min(len(r.Hosts), jobstate.MaxStepNodes)] {
		if n, err := resolve(host); err == nil { // otherwise the start of that part fails
			s.Nodes = append(s.Nodes, n)
		}
	}
	if s.NodeCount == 1 && len(r.Hosts) == 0 { // the variables of a job that has migrated name its former node
		s.Nodes = append(s.Nodes, m.cfg.Self)
	}
	return j.steps.begin(s, pid)
}

func (l localJobs) PermitAddress(ctx context.Context, uid uint32, fromClient bool, address string) error {
	if l.m.cfg.Addresses == nil {
		return errNoAddresses
	}
	return l.m.cfg.Addresses.Permit(ctx, uid, fromClient, address)
}

func (l localJobs) Fenced(ctx context.Context, n ids.Node, job ids.Job, upTo ids.Incarnation) bool {
	return l.m.Fenced(ctx, n, job, upTo)
}
