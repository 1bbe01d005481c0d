package node

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
)

// jobGPUs implements agent.GPUSource with the queue's runner, which is built after the manager.
type jobGPUs struct{ job *jobParts }

func (g jobGPUs) HasGPUs() bool { return g.job.runner.HasGPUs() }

func (g jobGPUs) GPUsOf(ctx context.Context, job ids.Job, uid uint32) ([]uint32, error) {
	return g.job.runner.GPUsOf(ctx, job, uid)
}
