package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// maxCPUs is how many processors a unix.CPUSet can hold.
const maxCPUs = 1024

// HasCpuset reports whether a group of the unified hierarchy has the cpuset controller.
func (d Dir) HasCpuset() bool { return d.Has("cpuset.cpus.effective") }

// EffectiveCPUs returns the processors that a group of the unified hierarchy may use; none without the controller.
func (d Dir) EffectiveCPUs() unix.CPUSet { return parseCPUs(d.Read("cpuset.cpus.effective")) }

// parseCPUs reads a list such as 0-3,8. It returns no processors for anything else.
func parseCPUs(list string) (set unix.CPUSet) {
	for part := range strings.SplitSeq(list, ",") {
		from, to, _ := strings.Cut(part, "-")
		first, ok1 := number(from)
		last, ok2 := number(cmp.Or(to, from))
		if !ok1 || !ok2 {
			return unix.CPUSet{}
		}
		for cpu := first; cpu <= min(last, maxCPUs-1); cpu++ {
			set.Set(int(cpu))
		}
	}
	return set
}

// Confine restricts the group to these processors. No affinity of its processes can then exceed them.
func (d Dir) Confine(cpus []int) error {
	list := make([]string, len(cpus))
	for i, cpu := range cpus {
		list[i] = strconv.Itoa(cpu)
	}
	return d.Write("cpuset.cpus", strings.Join(list, ","))
}

// MakeCpuset creates the groups along path below d, a group of a version 1 hierarchy. Such a group takes no process
// until it has processors and memory nodes, so each gets those of d. Groups that exist get them again.
func (d Dir) MakeCpuset(path string) error {
	cpus, mems := d.Read("cpuset.cpus"), d.Read("cpuset.mems")
	if cpus == "" || mems == "" {
		return fmt.Errorf("control group %s has no processors", d)
	}
	for part := range strings.SplitSeq(path, "/") {
		d = Dir(filepath.Join(string(d), part))
		if err := os.Mkdir(string(d), 0o755); err != nil && !errors.Is(err, os.ErrExist) {
			return err
		}
		// An ancestor's balancing covers the group. With its own, each change would rebuild the scheduler's domains.
		if err := errors.Join(d.Write("cpuset.sched_load_balance", "0"), d.Write("cpuset.mems", mems), d.Write("cpuset.cpus", cpus)); err != nil {
			return err
		}
	}
	return nil
}
