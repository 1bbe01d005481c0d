package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// cgroups is where the control groups of a node's jobs are made: below base in
// each hierarchy that is mounted. It is empty on a machine that has none.
type cgroups struct {
	v1 []string // base directories of the hierarchies used, freezer, pids, ...
	v2 string   // base directory in the unified hierarchy
	// cpu is the base directory in a version 1 hierarchy that has only the cpu controller. Only jobs with limits join
	// it, and it lies below the daemon's own group, so that they stay within that group's quota.
	cpu string
	// cpuset is the same for the cpuset controller, and only bound jobs join it.
	cpuset string
	// devices is the same for the devices controller, and only jobs that cgroup v2 cannot keep from devices join it.
	devices string

	top, base string // v2 is base below top, which is not ours
}

// v1Controllers are the hierarchies a job is put in: to count its time, to find
// its processes, and to limit its memory.
var v1Controllers = []string{"cpuacct", "memory", "pids", "freezer"}

// openCgroups makes the base directories; in the unified hierarchy, below the group parent.
// The error says which hierarchies could not be used; the rest can.
func openCgroups(parent, base string) (*cgroups, error) {
	c := &cgroups{base: base}
	all, err := unified.Hierarchies()
	if err != nil {
		return c, err
	}
	var problems error
	seen := map[string]bool{}
	for _, h := range all {
		if h.Has("cpu") && !slices.ContainsFunc(v1Controllers, h.Has) {
			c.cpu = filepath.Join(h.DirOf(unified.Memberships(os.Getpid())), base)
		}
		if h.Has("cpuset") && !h.Has("cpu") && !slices.ContainsFunc(v1Controllers, h.Has) {
			c.cpuset = filepath.Join(h.DirOf(unified.Memberships(os.Getpid())), base)
		}
		if h.Has("devices") && !h.Has("cpu") && !h.Has("cpuset") && !slices.ContainsFunc(v1Controllers, h.Has) {
			c.devices = filepath.Join(h.DirOf(unified.Memberships(os.Getpid())), base)
		}
		if h.Unified || seen[h.Mount] || !slices.ContainsFunc(v1Controllers, h.Has) {
			continue
		}
		seen[h.Mount] = true
		d := filepath.Join(h.Mount, base)
		if err := os.MkdirAll(d, 0o755); err != nil {
			problems = errors.Join(problems, err)
			continue
		}
		c.v1 = append(c.v1, d)
	}
	if mount := unified.Mount(); mount != "" {
		c.top = filepath.Join(mount, parent)
		problems = errors.Join(problems, c.makeUnified())
		if d := filepath.Join(c.top, base); exists(d) {
			c.v2 = d
		}
	}
	return c, problems
}

// makeUnified makes the base directory in the unified hierarchy, and limits its memory.
func (c *cgroups) makeUnified() error {
	err := unified.Make(c.top, c.base)
	limit := filepath.Join(c.top, c.base, "memory.max")
	var info unix.Sysinfo_t
	if !exists(limit) || unix.Sysinfo(&info) != nil {
		return err
	}
	total := uint64(info.Totalram) * uint64(info.Unit)
	if n, ok := unified.Dir(unified.Mount()).Number("memory.max"); ok { // a container's, which the daemon shares
		total = min(total, n)
	}
	return errors.Join(err, os.WriteFile(limit, fmt.Append(nil, unified.JobsMemory(total)), 0))
}

// bases returns the base directories.
func (c *cgroups) bases() []string {
	if c.v2 == "" {
		return c.v1
	}
	return append(slices.Clip(c.v1), c.v2)
}

// allBases returns the base directories, and those that only some jobs join, which may not exist.
func (c *cgroups) allBases() []string {
	return slices.DeleteFunc(slices.Concat([]string{c.cpu}, c.bases(), c.fenceBases()), func(dir string) bool { return dir == "" })
}

// fenceBases returns the base directories for cgroup.fences, or "" for a missing one.
func (c *cgroups) fenceBases() []string { return []string{c.cpuset, c.devices} }

// close removes the base directories where nothing is left in them, and those
// made on the way to them, which other nodes of this machine may use.
func (c *cgroups) close() {
	if c.v2 != "" {
		os.Remove(filepath.Join(c.v2, lobby))
	}
	for _, d := range c.allBases() {
		for range 1 + strings.Count(c.base, "/") {
			if os.Remove(d) != nil {
				break
			}
			d = filepath.Dir(d)
		}
	}
}

// sweep removes the empty groups that an earlier daemon left, except those named in keep, which still say how
// their jobs ended.
func (c *cgroups) sweep(keep map[string]bool) {
	for _, base := range c.allBases() {
		es, err := os.ReadDir(base)
		if err != nil {
			continue
		}
		for _, e := range es {
			if e.IsDir() && !keep[strings.TrimSuffix(e.Name(), shimSuffix)] {
				dir := filepath.Join(base, e.Name())
				for _, step := range stepsIn(dir) {
					os.Remove(step)
				}
				os.Remove(dir) // busy where something lives
			}
		}
	}
}

// cgroup is one job's.
type cgroup struct {
	dirs []string
	// fences are version 1 groups that restrict where the job runs. They count nothing, and the shim stays in them.
	fences []string
	past   time.Duration // processor time of the jobs before, of the same shim
}

// next returns the cgroup for the shim's next job.
func (g *cgroup) next() *cgroup { return &cgroup{g.dirs, g.fences, g.past + g.cpu()} }

// make makes the groups of a job and puts pid into them.
func (c *cgroups) make(name string, pid int) (*cgroup, error) {
	g := &cgroup{}
	var problems error
	if c.v2 != "" && !exists(c.v2) { // systemd removes the groups of a unit that restarts
		problems = c.makeUnified()
	}
	for _, base := range c.bases() {
		d := filepath.Join(base, name)
		err := os.Mkdir(d, 0o755)
		if errors.Is(err, os.ErrExist) && os.Remove(d) == nil { // an earlier shim with this PID may have left it limited or frozen
			err = os.Mkdir(d, 0o755)
		}
		if err != nil && !errors.Is(err, os.ErrExist) {
			problems = errors.Join(problems, err)
			continue
		}
		g.dirs = append(g.dirs, d)
		if err := unified.Dir(d).Write("cgroup.procs", strconv.Itoa(pid)); err != nil {
			problems = errors.Join(problems, err)
		}
	}
	return g, problems
}

// addCPU puts a shim into the version 1 hierarchy of the cpu controller, if there is one, and returns g with that group.
func (c *cgroups) addCPU(g *cgroup, shim int) (*cgroup, error) {
	d := filepath.Join(c.cpu, groupName(shim))
	if c.cpu == "" || slices.Contains(g.dirs, d) {
		return g, nil
	}
	os.Remove(d) // one that an earlier shim with this PID has left would still have its quota
	if err := os.MkdirAll(d, 0o755); err != nil {
		return g, err
	}
	if err := unified.Dir(d).Write("cgroup.procs", strconv.Itoa(shim)); err != nil {
		return g, errors.Join(err, os.Remove(d))
	}
	return &cgroup{append([]string{d}, g.dirs...), g.fences, g.past}, nil
}

// find returns the groups into which an earlier daemon has put a shim.
func (c *cgroups) find(shim int, past time.Duration) *cgroup {
	g, name := &cgroup{past: past}, groupName(shim)
	for _, base := range c.allBases() {
		d := filepath.Join(base, name)
		if was := strings.TrimSuffix(unified.Of(shim), shimSuffix); base == c.v2 && filepath.Base(was) == name {
			d = filepath.Join(unified.Mount(), was) // only one of the two daemons may run under systemd
		}
		switch {
		case !exists(d):
		case slices.Contains(c.fenceBases(), base):
			g.fences = append(g.fences, d)
		default:
			g.dirs = append(g.dirs, d)
		}
	}
	return g
}

// file returns the path of a file of the group in the unified hierarchy, or "".
func (g *cgroup) file(name string) string {
	if len(g.dirs) == 0 {
		return ""
	}
	if path := filepath.Join(g.dirs[len(g.dirs)-1], name); exists(path) {
		return path
	}
	return ""
}

// with returns the directory that has a controller, or "".
func (g *cgroup) with(controller func(unified.Dir) bool) unified.Dir {
	for _, d := range g.dirs {
		if controller(unified.Dir(d)) {
			return unified.Dir(d)
		}
	}
	return ""
}

// setNice gives the group the CPU weight of a nice value, which by itself counts only inside the group.
func (g *cgroup) setNice(nice int) {
	if path := g.file("cpu.weight.nice"); path != "" {
		_ = os.WriteFile(path, fmt.Append(nil, nice), 0) // the job then has the default weight
	}
}

// followNice is setNice for a restored program, which is given by its PID in the job's namespace.
func (g *cgroup) followNice(program int) {
	if g.file("cpu.weight.nice") == "" {
		return
	}
	for _, pid := range g.pids() {
		if procinfo.StatusOf(pid).Inner() != program {
			continue
		}
		if priority, err := unix.Getpriority(unix.PRIO_PROCESS, pid); err == nil {
			g.setNice(20 - priority) // the system call's encoding
		}
		return
	}
}

// freezeLimit is how long the processes of a group may take to freeze.
const freezeLimit = 5 * time.Second

// freeze returns when no process of the group runs. It interrupts blocking calls as SIGSTOP does (see
// waits.Keeper.Suspend), but no parent is told. Unlike with the freezer of version 1, SIGKILL still works.
func (g *cgroup) freeze() error {
	path := g.file("cgroup.freeze")
	if path == "" {
		return errors.New("this machine does not have cgroup v2")
	}
	if err := os.WriteFile(path, []byte("1"), 0); err != nil {
		return err
	}
	for end := time.Now().Add(freezeLimit); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		if b, err := os.ReadFile(g.file("cgroup.events")); err != nil || strings.Contains(string(b), "frozen 1") {
			return err
		}
	}
	return fmt.Errorf("its processes did not freeze within %v", freezeLimit)
}

func (g *cgroup) canFreeze() bool { return g.file("cgroup.freeze") != "" }

// frozen reports whether the group itself, and not only an ancestor, was told to freeze.
func (g *cgroup) frozen() bool {
	b, _ := os.ReadFile(g.file("cgroup.freeze"))
	return strings.TrimSpace(string(b)) == "1"
}

func (g *cgroup) thaw() error { return os.WriteFile(g.file("cgroup.freeze"), []byte("0"), 0) }

// pids returns the processes in the group and its steps.
func (g *cgroup) pids() []int {
	if len(g.dirs) == 0 {
		return nil
	}
	pids := unified.Dir(g.dirs[0]).Pids()
	for _, step := range stepsIn(g.dirs[0]) {
		pids = append(pids, unified.Dir(step).Pids()...)
	}
	return pids
}

// cpu returns the processor time that the job has used so far.
func (g *cgroup) cpu() time.Duration {
	for _, d := range g.dirs {
		if used, ok := unified.Dir(d).CPUTime(); ok {
			return used - g.past
		}
	}
	return 0
}

// starved reports whether the kernel has killed a process of the group for want of memory. A shim of which that is
// known gets no other job.
func (g *cgroup) starved() bool {
	return slices.ContainsFunc(g.dirs, func(d string) bool { return unified.Dir(d).OOMKilled() })
}

// usage returns the resident memory of the group's processes other than the shim, and whether all are stopped.
func (g *cgroup) usage(shim int) (rss int64, stopped bool) {
	there, halted := 0, 0
	for _, pid := range g.pids() {
		if pid == shim {
			continue
		}
		st := procinfo.StatOf(pid)
		if st.State == 0 || st.State == 'Z' {
			continue
		}
		there++
		if st.State == 'T' {
			halted++
		}
		rss += int64(st.RSS) * int64(os.Getpagesize())
	}
	return rss, there > 0 && halted == there
}

// removeLimit is how long a group is tried to be removed, in pauses that double.
const removeLimit = time.Second

// remove removes the groups. Processes of a namespace that has just ended may
// still be leaving; the kernel says EBUSY until they have.
func (g *cgroup) remove() error {
	var problems error
	for _, d := range slices.Concat(stepsIn(string(g.stepParent())), g.dirs, g.fences, g.ofShim().dirs) {
		var err error
		pauses := backoff.New(time.Millisecond, removeLimit)
		for wait := pauses.Next(); wait < removeLimit; wait = pauses.Next() {
			if err = os.Remove(d); err == nil || errors.Is(err, os.ErrNotExist) {
				err = nil
				break
			}
			time.Sleep(wait)
		}
		problems = errors.Join(problems, err)
	}
	return problems
}

// lineage returns the directories of the group and of all groups above it.
func (g *cgroup) lineage() (dirs []string) {
	for _, dir := range g.dirs {
		for ; exists(filepath.Join(dir, "cgroup.procs")); dir = filepath.Dir(dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
