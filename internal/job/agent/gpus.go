package agent

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/gpu"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

// GPUSource tells the manager how the queue has distributed this node's GPUs.
type GPUSource interface {
	// HasGPUs reports whether the node offers any to the queue. It is quick.
	HasGPUs() bool
	// GPUsOf returns the numbers of those that a user's queued job has here.
	GPUsOf(ctx context.Context, job ids.Job, uid uint32) ([]uint32, error)
}

// gpusLimit bounds the wait for a replica that does not show a part's allocation yet.
const gpusLimit = 10 * time.Second

// gpuAccess restricts a job to the GPUs that the queue has allocated to it.
type gpuAccess struct{ j *job }

// assign lets a queued job, or a part of one, open its own GPUs and no others. It follows rootFiles.setUp. After an error,
// which is a *driver.StartError, the task ends.
func (g *gpuAccess) assign(spec *driver.Spec) error {
	j := g.j
	owner := j.record().Local.Allocation
	if j.queued {
		owner = j.l.Job
	}
	if owner == 0 {
		gpu.Restore(&spec.Program)
		return nil
	}
	if gpu.Forget(&spec.Program); j.m.cfg.GPUs == nil || !j.m.cfg.GPUs.HasGPUs() {
		return nil
	}
	own, err := g.allocated(owner)
	if err == nil {
		err = g.confine(spec, gpu.Find("/"), own)
	}
	if err != nil {
		j.task.Kill()
		return &driver.StartError{Code: jobapi.CodeFailed, Lacks: true,
			Text: cutReason(fmt.Sprintf("node %v cannot give the job its GPUs: %s", j.m.cfg.Self, strings.Join(strings.Fields(err.Error()), " ")))}
	}
	return nil
}

func (g *gpuAccess) allocated(owner ids.Job) ([]uint32, error) {
	j := g.j
	j.mu.Lock()
	task := j.orders.lastTask()
	j.mu.Unlock()
	switch {
	case j.queued && (task == nil || len(task.GPUs) == 0): // only a job without GPUs migrates, perhaps ahead of its task
		return nil, nil
	case j.queued:
		return task.GPUs[0], nil
	}
	ctx, cancel := j.m.patiently(context.Background(), gpusLimit)
	defer cancel()
	return j.m.cfg.GPUs.GPUsOf(ctx, owner, j.l.UID)
}

func (g *gpuAccess) confine(spec *driver.Spec, node *gpu.Node, own []uint32) error {
	j := g.j
	others, err := node.Others(own)
	if err != nil {
		return err
	}
	if root := spec.Root; root != nil && root.Layered && len(own) > 0 {
		files, env, err := node.ForImage(own)
		if err != nil {
			return err
		}
		root.Mounts = cmp.Or(root.Mounts, &mounts.Set{})
		root.Mounts.Driver, files.User = files, spec.User
		gpu.Setenv(&spec.Program, env...)
	}
	if err := node.Ignored(); err != nil && len(own) > 0 {
		j.m.cfg.Log.Warn("ignoring a CDI specification", "job", j.l.Job, "err", err)
	}
	indexes := node.Indexes(own)
	if !slices.Equal(indexes, own) { // in case the job can open all GPUs
		gpu.Select(&spec.Program, indexes)
	}
	task, ok := j.task.(driver.Confinable)
	if !ok || !node.Known() {
		return nil
	}
	if len(others) > 0 {
		if err := task.DenyDevices(others); err != nil {
			// A refusal would make the queue useless in a container, which rarely may filter devices.
			j.m.cfg.Log.Warn("cannot keep a job from other jobs' GPUs; only CUDA_VISIBLE_DEVICES separates them", "job", j.l.Job, "err", err)
			return nil
		}
	}
	gpu.Renumber(&spec.Program, indexes)
	return nil
}
