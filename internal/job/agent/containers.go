package agent

import (
	"context"
	"net"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
)

// ContainerHealth returns the result of a job's health command. A job that is no container is unchecked.
func (m *Manager) ContainerHealth(ctx context.Context, id ids.Job) (v container.Verdict, _ error) {
	j, err := m.running(id, 0)
	if err != nil {
		return v, err
	}
	if task, ok := j.task.(driver.Container); ok {
		return task.Health(ctx)
	}
	return v, nil
}

// ContainerMonitor connects the user of a job on this node, or root, to the monitor of its container.
func (m *Manager) ContainerMonitor(ctx context.Context, id ids.Job, uid uint32) (net.Conn, error) {
	j, err := m.running(id, uid)
	if err != nil {
		return nil, err
	}
	if task, ok := j.task.(driver.Container); ok {
		return task.Monitor(ctx)
	}
	return nil, errs.E(errs.NotSupported, "", "", "job %d does not run on runc; unum service update starts a version that does", id)
}
