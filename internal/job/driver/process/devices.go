package process

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/unum-os/unum/internal/job/driver"
	unified "github.com/unum-os/unum/internal/sys/cgroup"
	"github.com/unum-os/unum/internal/sys/devfilter"
)

var _ driver.Confinable = (*task)(nil)

// DenyDevices prefers the unified hierarchy, where the task has a group already.
func (t *task) DenyDevices(devices []devfilter.Device) error {
	t.control.Lock()
	defer t.control.Unlock()
	t.spent = true
	proc, cg := t.parts()
	err := errors.New("the job has no group in cgroup v2")
	if dir := cg.with(func(d unified.Dir) bool { return d.Has("cgroup.controllers") }); dir != "" && slices.Contains(dir.Pids(), proc.Pid) {
		err = devfilter.Deny(dir, devices)
	}
	if err == nil || t.d.cg.devices == "" {
		return err
	}
	dir := filepath.Join(t.d.cg.devices, groupName(proc.Pid))
	os.Remove(dir) // one that an earlier shim with this PID has left would deny other devices
	if err = os.MkdirAll(dir, 0o755); err == nil {
		err = devfilter.Deny(unified.Dir(dir), devices)
	}
	if err == nil {
		err = unified.Dir(dir).Write("cgroup.procs", strconv.Itoa(proc.Pid))
	}
	if err != nil {
		os.Remove(dir)
		return err
	}
	t.addFence(dir)
	return nil
}
