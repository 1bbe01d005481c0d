package dispatch

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// HasGPUs implements agent.GPUSource.
func (rn *Runner) HasGPUs() bool { return rn.hasGPUs() }

// GPUsOf implements agent.GPUSource. The job may have started on its first node before this replica heard of it.
func (rn *Runner) GPUsOf(ctx context.Context, job ids.Job, uid uint32) ([]uint32, error) {
	for synced := false; ; synced = true {
		t, err := rn.cfg.State.View().Task(job)
		switch place := slices.Index(t.Nodes, rn.cfg.Self); {
		case err != nil && !errs.Has(err, errs.NotFound):
			return nil, err
		case place >= 0 && t.Record.Spec.UID == uid && place < len(t.GPUs):
			return t.GPUs[place], nil
		case place >= 0 && t.Record.Spec.UID == uid:
			return nil, nil
		case synced:
			return nil, errs.E(errs.NotFound, "", "", "job %d of this user has no allocation here", job)
		}
		if err := rn.cfg.State.Sync(ctx); err != nil {
			return nil, err
		}
	}
}
