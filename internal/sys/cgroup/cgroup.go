// Package cgroup finds, reads, limits and prepares control groups.
//
// A Hierarchy is a mounted tree of either version, a Membership is a process's place in one, and a
// Dir is one group. Make prepares groups in the unified hierarchy (cgroup v2).
package cgroup

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// controllers are those that Make enables.
var controllers = []string{"memory", "cpu", "pids", "cpuset"}

// leaf is the child into which evacuate moves a group's own processes. Container runtimes know the name.
const leaf = "init"

// evacuate makes at most evacuations rounds, evacuationPause apart. Processes may fork meanwhile, and the kernel lists
// an exiting process but does not move it.
const evacuations, evacuationPause = 1000, 10 * time.Millisecond

// Make creates the group at path below the group top, and gives it and its future children the
// controllers that top has. If only the controllers fail, the group exists all the same: it
// still lists, freezes and times its processes.
func Make(top, path string) error {
	if err := os.MkdirAll(filepath.Join(top, path), 0o755); err != nil {
		return err
	}
	dir, problems := top, delegate(top)
	for part := range strings.SplitSeq(path, "/") {
		dir = filepath.Join(dir, part)
		problems = errors.Join(problems, delegate(dir))
	}
	return problems
}

// delegate enables the controllers for the children of dir. Only the machine's root group may
// have both controllers and processes, so elsewhere (the top of a container, a systemd unit)
// the processes move into a child first. Otherwise the kernel would accept cpu and pids, and
// make every child a group for threads that takes no process.
func delegate(dir string) error {
	has, enabled := Dir(dir).Words("cgroup.controllers"), Dir(dir).Words("cgroup.subtree_control")
	isRoot := Dir(dir).Read("cgroup.type") == ""
	var want []string
	for _, c := range controllers {
		if c == "cpuset" && isRoot { // before Linux 6.2, that would reset the affinity of every process in a group
			continue
		}
		if slices.Contains(has, c) && !slices.Contains(enabled, c) {
			want = append(want, "+"+c)
		}
	}
	if len(want) == 0 {
		return nil
	}
	enable := func() (problems error) {
		for _, c := range want { // one by one: cpu is refused while real-time threads run
			err := Dir(dir).Write("cgroup.subtree_control", c)
			if errors.Is(err, unix.EBUSY) {
				return err
			}
			problems = errors.Join(problems, err)
		}
		return problems
	}
	if isRoot {
		return enable()
	}
	return evacuate(dir, enable)
}

// evacuate moves the processes of dir into its child leaf, and calls whenEmpty. It starts over if that fails with
// EBUSY: a process may have entered since, and the kernel does not list one whose last threads are still exiting.
func evacuate(dir string, whenEmpty func() error) error {
	for range evacuations {
		pids := Dir(dir).Words("cgroup.procs")
		if len(pids) == 0 {
			if err := whenEmpty(); !errors.Is(err, unix.EBUSY) {
				return err
			}
		}
		if slices.Contains(pids, "0") { // of another PID namespace
			break
		}
		if err := os.MkdirAll(filepath.Join(dir, leaf), 0o755); err != nil {
			return err
		}
		for _, pid := range pids {
			// Other errors may pass, as when the process has exited. The next round tells.
			if err := Dir(filepath.Join(dir, leaf)).Write("cgroup.procs", pid); errors.Is(err, os.ErrPermission) {
				return err
			}
		}
		time.Sleep(evacuationPause)
	}
	return fmt.Errorf("control group %s has processes that cannot be moved, so its children get no controllers", dir)
}
