package process

import (
	"errors"
	"fmt"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
)

// The program is born in its shim's cgroup, so the limits go there before it starts. Soon afterwards the shim
// moves to a sibling group (task.separate). From then on no limit and no suspension affects the shim, its lease,
// or the images of a CRIU that it starts.

const (
	// shimAllowance is the memory, in bytes, that a shim may allocate before it leaves its job's cgroup.
	shimAllowance = 4 << 20
	// restoreAllowance is the same for a shim and the CRIU that restores its job.
	restoreAllowance = 16 << 20
	// urgentWeight is how many times the default CPU share an urgent job gets for each of its CPUs. More would delay
	// other jobs' shims.
	urgentWeight = 20
	// maxWeight is the largest multiple of the default share that cgroup v2 accepts.
	maxWeight = 100
)

// oomGroupFile, in cgroup v2, makes the kernel kill all processes of a group if it must kill one.
const oomGroupFile = "memory.oom.group"

var errNoMemoryController = errors.New("the memory cgroup controller is not available to its jobs")

// limit enforces l on a shim's cgroup, and returns the cgroup, which may have grown. The error is a *driver.StartError.
func (d *Driver) limit(g *cgroup, shim int, l jobstate.Limits, allowance uint64) (*cgroup, error) {
	if l.Memory > 0 {
		if err := g.limitMemory(uint64(l.Memory) + allowance); err != nil {
			return g, d.cannotLimit("memory", err)
		}
	}
	if l.MilliCPUs <= 0 && !l.Urgent {
		return g, nil
	}
	g, err := d.cg.addCPU(g, shim)
	dir := g.with(unified.Dir.HasCPU)
	if dir == "" || len(dir.Pids()) == 0 {
		// Every queued job asks for CPUs, so a refusal would make the queue useless in many containers.
		d.noCPU.Do(func() {
			d.cfg.Log.Warn("cannot limit the CPU use of jobs: the cpu cgroup controller is unavailable", "err", err)
		})
		return g, nil
	}
	if l.MilliCPUs > 0 {
		if err := dir.LimitCPU(float64(l.MilliCPUs) / 1000); err != nil {
			return g, d.cannotLimit("CPU", err)
		}
	}
	if l.Urgent {
		if err := dir.WeighCPU(min(max(int(l.MilliCPUs*urgentWeight/1000), urgentWeight), maxWeight)); err != nil {
			return g, d.cannotLimit("CPU", err)
		}
	}
	return g, nil
}

func (d *Driver) cannotLimit(what string, why error) error {
	return &driver.StartError{Code: jobapi.CodeFailed, Lacks: true, Text: fmt.Sprintf("node %v cannot enforce a %s limit: %v", d.cfg.Self, what, why)}
}

// limitMemory lets the group use that many bytes beyond what it holds now.
func (g *cgroup) limitMemory(bytes uint64) error {
	dir := g.with(unified.Dir.HasMemory)
	if dir == "" || len(dir.Pids()) == 0 { // the shim could not join
		return errNoMemoryController
	}
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return err
	}
	m := dir.Memory()
	held := m.Used - min(m.Used, m.ActiveFile+m.InactiveFile)
	return dir.LimitMemory(held+bytes, info.Totalswap > 0)
}

// limit enforces l on the task, whose program does not exist or does not run yet.
func (t *task) limit(l jobstate.Limits, allowance uint64) error {
	if l == (jobstate.Limits{}) {
		return nil
	}
	proc, cg := t.parts()
	cg, err := t.d.limit(cg, proc.Pid, l, allowance)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cg, t.limited = cg, true
	return err
}

// LimitProcesses bounds the processes and threads of a task that has started. The error is a *driver.StartError.
func (t *task) LimitProcesses(most int) error {
	t.control.Lock()
	defer t.control.Unlock()
	_, cg := t.parts()
	err := errors.New("the pids cgroup controller is not available to its jobs")
	if dir := cg.with(func(d unified.Dir) bool { return d.Has("pids.max") }); dir != "" {
		if err = t.separate(); err == nil {
			err = dir.Write("pids.max", strconv.Itoa(most))
		}
	}
	if err != nil {
		return t.d.cannotLimit("process", err)
	}
	return nil
}

// isLimited reports whether this daemon or an earlier one has limited the task.
func (t *task) isLimited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limited
}

func (g *cgroup) memoryLimited() bool {
	return g.with(func(d unified.Dir) bool { _, ok := d.MemoryLimit(); return ok }) != ""
}

// hasLimits reports whether the group has a memory limit or a CPU quota.
func (g *cgroup) hasLimits() bool {
	return g.memoryLimited() || g.with(func(d unified.Dir) bool { _, ok := d.CPULimit(); return ok }) != ""
}

// escapeLimits moves the shim of a limited task out of the program's cgroup, once the program exists.
func (t *task) escapeLimits() error {
	t.control.Lock()
	defer t.control.Unlock()
	if !t.isLimited() {
		return nil
	}
	return t.separate()
}

// separate moves the shim to a cgroup of its own. It fails while the shim has no child, because a later child would
// be born outside the job's cgroup. t.control is held.
func (t *task) separate() error {
	if t.separated {
		return nil
	}
	proc, cg := t.parts()
	if len(t.programPIDs()) == 0 {
		return errNotRunning
	}
	t.leaving = true
	for _, dir := range cg.ofShim().dirs {
		if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
		if err := unified.Dir(dir).Write("cgroup.procs", strconv.Itoa(proc.Pid)); err != nil {
			return err
		}
	}
	t.separated = true
	// Only now may the kernel kill the whole group at once. That ends a script even while no daemon runs.
	if path := cg.file(oomGroupFile); path != "" && cg.memoryLimited() && !t.isSpared() {
		_ = os.WriteFile(path, []byte("1"), 0) // watch ends the job otherwise
	}
	return nil
}

// ofShim returns the sibling group to which the shim may move.
func (g *cgroup) ofShim() *cgroup {
	own := &cgroup{}
	for _, dir := range g.dirs {
		own.dirs = append(own.dirs, dir+shimSuffix)
	}
	return own
}
