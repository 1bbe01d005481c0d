package engine

import (
	"cmp"
	"context"
	"slices"
	"time"

	docker "github.com/moby/moby/api/types/container"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// statsEvery is Docker's time between two measurements.
const statsEvery = time.Second

func (s *socket) stats(c *call) error {
	r, err := s.find(c)
	if err != nil {
		return err
	}
	stream := !c.query.Has("stream") || c.flag("stream")
	var was docker.StatsResponse
	var measured run
	for skip := !stream && !c.flag("one-shot"); ; skip = false { // a single answer needs an earlier measurement for its rates
		now, err := s.measure(c.ctx, r)
		if err != nil && !c.begun {
			return err
		}
		if err == nil { // a stream waits for a node that is away
			if measured == r.run() {
				now.PreRead, now.PreCPUStats = was.Read, was.CPUStats
			}
			if was, measured = now, r.run(); !skip {
				if err := cmp.Or(c.send(now), c.flush()); err != nil || !stream {
					return err
				}
			}
		}
		if !clock.Sleep(c.ctx, statsEvery) {
			return c.ctx.Err()
		}
		all := s.tenant.containers()
		i := slices.IndexFunc(all, func(other *replica) bool { return other.id == r.id })
		if i < 0 && c.begun { // the stream ends with its container
			return nil
		} else if i < 0 {
			return errs.E(errs.NotFound, "", "", "No such container: %s", r.id)
		}
		r = all[i]
	}
}

// measure returns the usage of a container, which is zero unless it runs.
func (s *socket) measure(ctx context.Context, r *replica) (docker.StatsResponse, error) {
	stats := docker.StatsResponse{ID: r.id, Name: "/" + r.name, OSType: "linux"}
	if !r.running() {
		return stats, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 2*sampleLimit)
	defer cancel()
	samples, err := s.cluster.Sample(ctx, r.job.Node, SampleRequest{Jobs: []ids.Job{r.job.ID}, Usage: true})
	u, ok := samples[r.job.ID]
	if err != nil || !ok {
		return stats, errs.E(errs.Unavailable, "", "", "node %v has not answered for container %s", r.job.Node, r.name)
	}
	stats.Read = time.Now().UTC()
	stats.CPUStats = docker.CPUStats{CPUUsage: docker.CPUUsage{TotalUsage: uint64(u.CPU)}, SystemUsage: uint64(u.NodeUptime) * uint64(u.NodeCPUs), OnlineCPUs: u.NodeCPUs}
	// Clients subtract inactive_file, the page cache, which this usage does not include.
	stats.MemoryStats = docker.MemoryStats{Usage: u.Memory, Limit: cmp.Or(r.version.Spec.MaxMemory, u.NodeMemory), Stats: map[string]uint64{"inactive_file": 0}}
	stats.PidsStats = docker.PidsStats{Current: u.Processes, Limit: uint64(r.version.Spec.Container.PidsLimit)}
	return stats, nil
}
