package cli

import (
	"context"
	"io"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/control/api"
)

// clusterJobs returns the jobs of the whole cluster, those that a job has started behind it,
// with how deep they are below the first; and the last part of the answer.
func clusterJobs(ctx context.Context, c *api.Client, all bool) (jobs []*api.Job, depth []int, last *api.ListJobsResponse, err error) {
	return listJobs(ctx, c, &api.ListJobsRequest{All: all})
}

func listJobs(ctx context.Context, c *api.Client, req *api.ListJobsRequest) (jobs []*api.Job, depth []int, last *api.ListJobsResponse, err error) {
	parts, err := c.Jobs.List(ctx, req)
	for err == nil {
		var p *api.ListJobsResponse
		if p, err = parts.Recv(); err == nil {
			jobs, last = append(jobs, p.Jobs...), p
		}
	}
	if err != io.EOF {
		return nil, nil, nil, err
	}
	jobs, depth = jobTree(jobs)
	return jobs, depth, last, nil
}

// jobTree puts each job behind the one that started it, if that is there. A job has a
// higher number than its parent; of what says otherwise it makes a first one.
func jobTree(jobs []*api.Job) (out []*api.Job, depth []int) {
	there := map[uint64]bool{}
	for _, j := range jobs {
		there[j.Id] = true
	}
	below := map[uint64][]*api.Job{}
	for _, j := range jobs {
		p := j.Parent
		if !there[p] || p >= j.Id {
			p = 0
		}
		below[p] = append(below[p], j)
	}
	var walk func(id uint64, deep int)
	walk = func(id uint64, deep int) {
		for _, j := range below[id] {
			out, depth = append(out, j), append(depth, deep)
			walk(j.Id, deep+1)
		}
	}
	walk(0, 0)
	return out, depth
}

// newestLast puts jobs, which stand in a tree's order, in such an order that their tree
// ends with the one that was started last: it stands above the prompt.
func newestLast(jobs []*api.Job) []*api.Job {
	last := map[uint64]time.Time{} // the latest start of a job and of those below it
	for _, j := range slices.Backward(jobs) {
		if t := j.Start.AsTime(); t.After(last[j.Id]) {
			last[j.Id] = t
		}
		if j.Parent < j.Id && last[j.Id].After(last[j.Parent]) {
			last[j.Parent] = last[j.Id]
		}
	}
	return slices.SortedStableFunc(slices.Values(jobs), func(a, b *api.Job) int { return last[a.Id].Compare(last[b.Id]) })
}
