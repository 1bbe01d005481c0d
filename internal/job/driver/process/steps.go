package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/shim"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A step's cgroup is a child of its job's, in one hierarchy. It has no controllers, so the job's limits and its freezer
// cover it.

const stepPrefix = "step-"

// stepParent returns the directory that has the steps' groups, or "".
func (g *cgroup) stepParent() unified.Dir {
	if g.file("cgroup.controllers") != "" {
		return unified.Dir(g.dirs[len(g.dirs)-1])
	}
	return g.with(func(d unified.Dir) bool { return d.Has("cpuacct.usage") })
}

// stepsIn returns the groups of steps in a job's directory.
func stepsIn(dir string) (steps []string) {
	var st unix.Stat_t
	if unix.Stat(dir, &st) != nil || st.Nlink <= 2 { // most jobs have none
		return nil
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), stepPrefix) {
			steps = append(steps, filepath.Join(dir, e.Name()))
		}
	}
	return steps
}

func (t *task) Processes() []int      { return t.firstAhead(t.firstPID()) }
func (r *recovered) Processes() []int { return r.firstAhead(r.firstPID()) }

func (t *task) firstAhead(first int) []int {
	pids := t.programPIDs()
	if i := slices.Index(pids, first); i > 0 {
		pids[0], pids[i] = pids[i], pids[0]
	}
	return pids
}

func (t *task) Terminate(limit time.Duration) error { return t.Linger(-limit) } // see shim.ToShim.Linger

func (t *task) Linger(limit time.Duration) error {
	if t.dir != "" { // a recovered task has no link
		return os.WriteFile(filepath.Join(t.dir, shim.LingerFile), fmt.Append(nil, int64(limit)), 0o600)
	}
	t.sending.Lock()
	defer t.sending.Unlock()
	if !t.running {
		return errNotRunning
	}
	return t.write(shim.ToShim{Linger: int64(limit)})
}

func (t *task) Enclose(step uint32, pid int) (driver.Step, error) {
	t.spend() // the result names its cgroup by a path that the next job would have too
	_, cg := t.parts()
	parent := cg.stepParent()
	if parent == "" {
		return nil, errors.New("the job has no cgroup")
	}
	g := stepGroup{unified.Dir(filepath.Join(string(parent), fmt.Sprint(stepPrefix, step))), cg, cg.oomKills()}
	if err := os.Mkdir(string(g.dir), 0o755); errors.Is(err, os.ErrExist) { // an earlier daemon has made it
		return g, nil
	} else if err != nil {
		return nil, err
	}
	if pid <= 0 { // the kernel would move this process
		return g, nil
	}
	// A process moves before its children are listed, so those that it starts later are born inside.
	if err := g.dir.Write("cgroup.procs", strconv.Itoa(pid)); err != nil {
		return nil, errors.Join(err, os.Remove(string(g.dir)))
	}
	// Tasks lead process groups. Other children are the shell's, such as gzip in "srun prog > >(gzip)", and outlive the step.
	next := slices.DeleteFunc(procinfo.Children(pid), func(child int) bool {
		leader, _ := syscall.Getpgid(child)
		return leader != child
	})
	for ; len(next) > 0; next = append(next[1:], procinfo.Children(next[0])...) {
		g.dir.Write("cgroup.procs", strconv.Itoa(next[0])) // it may have ended
	}
	return g, nil
}

// stepGroup implements driver.Step.
type stepGroup struct {
	dir   unified.Dir
	job   *cgroup
	kills uint64 // of the job for lack of memory, before the step
}

func (g stepGroup) Processes() []int {
	return slices.DeleteFunc(g.dir.Pids(), func(pid int) bool { return pid <= 0 })
}

func (g stepGroup) CPU() time.Duration {
	used, _ := g.dir.CPUTime()
	return used
}

func (g stepGroup) OverLimit() bool {
	return g.job.with(unified.Dir.OverLimit) != "" && g.job.oomKills() > g.kills
}

func (g *cgroup) oomKills() uint64 {
	if dir := g.with(unified.Dir.HasMemory); dir != "" {
		return dir.OOMKills()
	}
	return 0
}

func (g stepGroup) Remove() bool {
	err := os.Remove(string(g.dir))
	return err == nil || errors.Is(err, os.ErrNotExist)
}
