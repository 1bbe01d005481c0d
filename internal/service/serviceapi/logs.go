package serviceapi

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// tailBytes and tailLines bound what is shown of each stream of a replica that has failed.
	tailBytes = 2 << 10
	tailLines = 10
	// logsPoll is how often a follower looks for new replicas.
	logsPoll = 250 * time.Millisecond
)

// lastOutput returns the end of a job's stdout and then of its stderr, or nothing if it cannot be read in time.
func (sv *Server) lastOutput(ctx context.Context, job ids.Job) (out []byte) {
	ctx, cancel := context.WithTimeout(ctx, queryLimit)
	defer cancel()
	var tails [3][]byte
	if sv.cfg.Home.Logs(ctx, job, 0, false, func(fd int, data []byte) error {
		all := append(tails[fd], data...)
		tails[fd] = all[max(len(all)-tailBytes, 0):]
		return nil
	}) != nil {
		return nil
	}
	for _, tail := range tails[1:] {
		lines := slices.Collect(bytes.Lines(tail))
		for _, line := range lines[max(len(lines)-tailLines, 0):] {
			out = append(append(out, bytes.TrimSuffix(line, []byte("\n"))...), '\n')
		}
	}
	return out
}

// Logs implements api.ServicesServer.
func (sv *Server) Logs(req *api.ServiceLogsRequest, out grpc.ServerStreamingServer[api.ServiceOutput]) error {
	var readers sync.WaitGroup
	defer readers.Wait()
	ctx, cancel := context.WithCancel(out.Context())
	defer cancel()
	sv.sync(ctx)
	s, err := sv.Managed(ctx, req.Name, false)
	if err != nil {
		return err
	}
	var sending sync.Mutex
	read := func(job ids.Job) error {
		send := func(fd int, data []byte) error {
			sending.Lock()
			defer sending.Unlock()
			return out.Send(&api.ServiceOutput{Job: uint64(job), Fd: int32(fd), Data: data})
		}
		err := sv.cfg.Home.Logs(ctx, job, 0, req.Follow, send) // as root, because the job's user may differ from the owner
		if err != nil && ctx.Err() == nil {
			send(0, []byte(errs.Line(err)))
		}
		return err
	}
	if !req.Follow {
		for _, job := range sv.logged(s) {
			if read(job) != nil && job != s.Failure.Job {
				err = errs.E(errs.IO, "", "", "the output of some replicas is unavailable")
			}
		}
		return err
	}
	for seen := map[ids.Job]bool{}; err == nil; s, err = sv.Managed(ctx, req.Name, false) {
		for _, job := range sv.logged(s) {
			if !seen[job] {
				seen[job] = true
				readers.Go(func() { read(job) })
			}
		}
		if !clock.Sleep(ctx, logsPoll) {
			return ctx.Err()
		}
	}
	if errs.Has(err, errs.NotFound) { // it has been removed, so the readers end by themselves
		readers.Wait()
		return nil
	}
	return err
}

// logged returns the jobs of a service that have output: the last that failed, the last that finished, and the replicas.
func (sv *Server) logged(s *servicestate.Service) []ids.Job {
	jobs := slices.Compact([]ids.Job{s.Failure.Job, s.Current.Run.Job})
	for _, r := range s.Replicas {
		if !slices.Contains(jobs, r.Job) {
			jobs = append(jobs, r.Job)
		}
	}
	return slices.DeleteFunc(jobs, func(id ids.Job) bool {
		j, err := sv.cfg.State.View().Job(id)
		return errs.Has(err, errs.NotFound) || err == nil && (j.State == jobstate.Waiting || j.Node == 0)
	})
}
