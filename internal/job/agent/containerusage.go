package agent

import (
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// startedContainer is the task of a job that runs on runc.
type startedContainer interface {
	Nested() bool
	Processes() []int
}

// ContainerStarted reports whether a job of this node is a container whose start is complete.
func (m *Manager) ContainerStarted(id ids.Job) bool {
	j, err := m.running(id, 0)
	if err != nil {
		return false
	}
	task, ok := j.task.(startedContainer)
	return ok && task.Nested()
}

// ContainerUsage returns the CPU time, the bytes of memory and the number of processes of a container on this node.
func (m *Manager) ContainerUsage(id ids.Job) (cpu time.Duration, memory int64, processes int, _ error) {
	j, err := m.running(id, 0)
	if err != nil {
		return 0, 0, 0, err
	}
	if task, ok := j.task.(startedContainer); ok {
		processes = max(len(task.Processes())-1, 0) // one is the monitor
	}
	info := j.info()
	return time.Duration(info.CPU), info.RSS, processes, nil
}
