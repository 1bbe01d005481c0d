package proc

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/procinfo"
)

// cgroups is where the control groups of a node's jobs are made: below base in
// each hierarchy that is mounted. It is empty on a machine that has none.
type cgroups struct {
	v1 []string // base directories of the hierarchies used, freezer, pids, ...
	v2 string   // base directory in the unified hierarchy, if it has controllers

	depth int // how many directories base is below the hierarchy's root
}

// v1Controllers are the hierarchies a job is put in: to count its time, to find
// its processes, and for limits to come.
var v1Controllers = []string{"cpuacct", "memory", "pids", "freezer"}

// openCgroups makes the base directories. The error says which hierarchies could
// not be used; the rest can.
func openCgroups(base string) (*cgroups, error) {
	c := &cgroups{depth: 1 + strings.Count(base, "/")}
	b, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return c, err
	}
	var problems error
	seen := map[string]bool{}
	for line := range strings.SplitSeq(string(b), "\n") {
		f := strings.Fields(line)
		if len(f) < 4 {
			continue
		}
		switch f[2] {
		case "cgroup":
			opts := strings.Split(f[3], ",")
			for _, want := range v1Controllers {
				for _, o := range opts {
					if o == want && !seen[f[1]] {
						seen[f[1]] = true
						d := filepath.Join(f[1], base)
						if err := os.MkdirAll(d, 0o755); err != nil {
							problems = errors.Join(problems, err)
							continue
						}
						c.v1 = append(c.v1, d)
					}
				}
			}
		case "cgroup2":
			ctl, err := os.ReadFile(filepath.Join(f[1], "cgroup.controllers"))
			if err != nil || (!bytes.Contains(ctl, []byte("memory")) && !bytes.Contains(ctl, []byte("pids"))) || c.v2 != "" {
				continue
			}
			d := f[1]
			for _, part := range strings.Split(base, "/") {
				// Without the controllers the group still finds and counts.
				for _, k := range []string{"+cpu", "+memory", "+pids"} {
					os.WriteFile(filepath.Join(d, "cgroup.subtree_control"), []byte(k), 0)
				}
				d = filepath.Join(d, part)
				if err := os.Mkdir(d, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
					problems = errors.Join(problems, err)
					d = ""
					break
				}
			}
			c.v2 = d
		}
	}
	return c, problems
}

// close removes the base directories where nothing is left in them, and those
// made on the way to them, which other nodes of this machine may use.
func (c *cgroups) close() {
	for _, d := range append(c.v1[:len(c.v1):len(c.v1)], c.v2) {
		for range c.depth {
			if d == "" || os.Remove(d) != nil {
				break
			}
			d = filepath.Dir(d)
		}
	}
}

// sweep removes groups that an earlier life of the daemon left and nothing is in.
func (c *cgroups) sweep() {
	for _, base := range append(c.v1[:len(c.v1):len(c.v1)], c.v2) {
		if base == "" {
			continue
		}
		es, err := os.ReadDir(base)
		if err != nil {
			continue
		}
		for _, e := range es {
			if e.IsDir() {
				os.Remove(filepath.Join(base, e.Name())) // busy where something lives
			}
		}
	}
}

// cgroup is one job's.
type cgroup struct {
	dirs []string
	past time.Duration // processor time of the jobs before, of the same shim
}

// anew returns the group for the next job of its shim.
func (g *cgroup) anew() *cgroup { return &cgroup{g.dirs, g.past + g.cpu()} }

// make makes the groups of a job and puts pid into them.
func (c *cgroups) make(name string, pid int) (*cgroup, error) {
	g := &cgroup{}
	var problems error
	bases := c.v1
	if c.v2 != "" {
		bases = append(bases[:len(bases):len(bases)], c.v2)
	}
	for _, base := range bases {
		d := filepath.Join(base, name)
		if err := os.Mkdir(d, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
			problems = errors.Join(problems, err)
			continue
		}
		g.dirs = append(g.dirs, d)
		if err := os.WriteFile(filepath.Join(d, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0); err != nil {
			problems = errors.Join(problems, err)
		}
	}
	return g, problems
}

// find returns the groups a job was put in by an earlier life of the daemon.
func (c *cgroups) find(name string, past time.Duration) *cgroup {
	g := &cgroup{past: past}
	bases := c.v1
	if c.v2 != "" {
		bases = append(bases[:len(bases):len(bases)], c.v2)
	}
	for _, base := range bases {
		d := filepath.Join(base, name)
		if _, err := os.Stat(d); err == nil {
			g.dirs = append(g.dirs, d)
		}
	}
	return g
}

// pids returns the processes in the group.
func (g *cgroup) pids() []int {
	var out []int
	if len(g.dirs) == 0 {
		return nil
	}
	b, err := os.ReadFile(filepath.Join(g.dirs[0], "cgroup.procs"))
	if err != nil {
		return nil
	}
	for _, f := range strings.Fields(string(b)) {
		if n, err := strconv.Atoi(f); err == nil {
			out = append(out, n)
		}
	}
	return out
}

// cpu returns the processor time that the job has used so far.
func (g *cgroup) cpu() time.Duration {
	for _, d := range g.dirs {
		if b, err := os.ReadFile(filepath.Join(d, "cpuacct.usage")); err == nil {
			n, _ := strconv.ParseInt(strings.TrimSpace(string(b)), 10, 64)
			return time.Duration(n) - g.past
		}
		if b, err := os.ReadFile(filepath.Join(d, "cpu.stat")); err == nil {
			for line := range strings.SplitSeq(string(b), "\n") {
				if v, ok := strings.CutPrefix(line, "usage_usec "); ok {
					n, _ := strconv.ParseInt(v, 10, 64)
					return time.Duration(n)*time.Microsecond - g.past
				}
			}
		}
	}
	return 0
}

// starved reports whether the kernel has killed a process of the group for want of memory. A shim of which that is
// known gets no other job.
func (g *cgroup) starved() bool {
	for _, d := range g.dirs {
		for _, name := range []string{"memory.oom_control", "memory.events"} {
			b, _ := os.ReadFile(filepath.Join(d, name))
			if _, n, has := strings.Cut(string(b), "\noom_kill "); has && !strings.HasPrefix(n, "0") {
				return true
			}
		}
	}
	return false
}

// look returns the resident memory of the group's processes but one, the shim, and whether
// all of them are stopped.
func (g *cgroup) look(shim int) (rss int64, stopped bool) {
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
	for _, d := range g.dirs {
		var err error
		for wait := time.Millisecond; wait < removeLimit; wait *= 2 {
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
