package agent

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/driver/runc"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/driver/wasm"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// newDrivers creates the drivers of this node. A job's proto.Launch.Driver selects one by its key in
// m.drivers. To add a way of executing jobs, implement driver.Driver and add an entry here.
func (m *Manager) newDrivers() (err error) {
	cfg := &m.cfg
	m.process, err = process.New(process.Config{Self: cfg.Self, Log: cfg.Log, Dir: cfg.Dir, Exe: cfg.Exe, Cgroup: cfg.Cgroup, CgroupParent: cfg.CgroupParent,
		Socket: cfg.Socket, Mount: cfg.Mount, Output: cfg.Output, PIDs: cfg.Numbers, Jobs: m.jobCount, Patience: cfg.Patience,
		Ended: func(ctx context.Context, id ids.Job) bool {
			r, err := cfg.Registry.Get(ctx, id)
			return errs.Has(err, errs.NotFound) || err == nil && r.State != jobstate.Running
		}})
	m.containers = &runc.Driver{Self: cfg.Self, Process: m.process, Log: cfg.Log, Dir: cfg.Dir, Mount: cfg.Mount, Space: cfg.Output, Heirs: cfg.Heirs}
	m.drivers = map[string]driver.Driver{
		"":                m.process,
		vm.Name:           &vm.Driver{Self: cfg.Self, Process: m.process, Patience: cfg.Patience, Mount: cfg.Mount, Local: func(ino ids.Inode) bool { return cfg.Tree != nil && cfg.Tree.Local(ino) }},
		container.Driver:  m.containers,
		jobapi.WasmDriver: wasm.Driver{Driver: m.process},
	}
	return err
}

// checkDriver refuses a job whose driver this node lacks.
func (m *Manager) checkDriver(name string) error {
	if m.drivers[name] == nil {
		return errs.E(errs.NotSupported, "", "", "node %v has no job driver %q", m.cfg.Self, name)
	}
	return nil
}
