package process

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// lobby is the group in which a shim waits while its own is replaced.
const lobby = "lobby"

// regroup gives an idle shim new cgroups and a new shim's processors. No limit, counter or frozen state of its last
// job remains. After an error the shim must be discarded.
func (d *Driver) regroup(b *sandbox) error {
	pid := b.proc.Pid
	for _, dir := range slices.Concat(b.cg.dirs, b.cg.fences) {
		if err := d.cg.vacate(filepath.Dir(dir), pid); err != nil {
			return err
		}
	}
	if err := b.cg.remove(); err != nil {
		return err
	}
	var err error
	if b.cg, err = d.cg.make(groupName(pid), pid); err != nil {
		return err
	}
	return b.cg.unbind(pid)
}

// unbind gives an idle shim all processors that jobs may use, and no others.
func (g *cgroup) unbind(shim int) error {
	all := g.usable()
	for range stopRounds { // a new thread inherits from its creator
		others := slices.DeleteFunc(procinfo.Threads(shim), func(tid int) bool { return affinity(tid) == all })
		if len(others) == 0 {
			return nil
		}
		for _, tid := range others {
			_ = unix.SchedSetaffinity(tid, &all) // it may have ended; the next round tells
		}
	}
	return errors.New("the shim does not accept its CPU affinity")
}

// vacate moves a shim out of its groups below base.
func (c *cgroups) vacate(base string, shim int) error {
	join := func(dir string) error { return unified.Dir(dir).Write("cgroup.procs", strconv.Itoa(shim)) }
	switch {
	case slices.Contains(c.v1, base):
		return join(base)
	case base != c.v2: // only some jobs join this hierarchy, and the others are in the daemon's group
		return join(strings.TrimSuffix(base, c.base))
	}
	dir := filepath.Join(base, lobby) // a group with controllers for its children takes no process
	if err := os.Mkdir(dir, 0o755); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	return join(dir)
}
