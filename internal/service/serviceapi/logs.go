package serviceapi

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/service/logmerge"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// tailBytes and tailLines bound what is shown of each stream of a replica that has failed.
	tailBytes = 2 << 10
	tailLines = 10
	// logsPoll is how often a follower looks for new replicas.
	logsPoll = 250 * time.Millisecond
	// maxTail bounds the memory for the last lines of all services in one request, in bytes.
	maxTail = 64 << 20
	// maxLogPiece bounds the data of one message, in bytes.
	maxLogPiece = 64 << 10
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
	ctx := out.Context()
	sv.sync(ctx)
	names := slices.Compact(slices.Sorted(slices.Values(append(req.MoreNames, req.Name))))
	r := &logReader{sv: sv, req: req, out: out, logs: map[ids.Job]*home.TimedLog{}}
	var backlogs []iter.Seq[logmerge.Piece]
	for _, name := range names {
		s, err := sv.Managed(ctx, name, false)
		if err != nil {
			return err
		}
		backlog := r.backlog(ctx, s)
		if req.Tail != nil {
			if backlog, err = logmerge.Tail(backlog, *req.Tail, maxTail/len(names)); err != nil {
				return err
			}
		}
		backlogs = append(backlogs, backlog)
	}
	for p := range logmerge.Merge(backlogs) {
		if err := r.send(p); err != nil {
			return err
		}
	}
	if req.Follow {
		return r.follow(ctx, names)
	}
	return r.incomplete
}

// logReader is one call of Logs.
type logReader struct {
	sv         *Server
	req        *api.ServiceLogsRequest
	out        grpc.ServerStreamingServer[api.ServiceOutput]
	logs       map[ids.Job]*home.TimedLog // where the backlog ended; followers do not change the map
	incomplete error
}

func (r *logReader) send(p logmerge.Piece) error {
	for data := range slices.Chunk(p.Data, maxLogPiece) {
		m := &api.ServiceOutput{Service: p.Service, Job: uint64(p.Job), Fd: int32(p.FD), Data: data}
		if p.Time != 0 {
			m.Time = timestamppb.New(time.Unix(0, p.Time))
		}
		if err := r.out.Send(m); err != nil {
			return err
		}
	}
	return nil
}

// read yields a job's output, and then a sentence about any error that no later pass will retry.
func (r *logReader) read(ctx context.Context, service string, job ids.Job, follow bool, yield func(logmerge.Piece) bool) error {
	p, wanted := logmerge.Piece{Service: service, Job: job}, true
	pass := func(fd int, at int64, data []byte) error {
		p.FD, p.Time, p.Data = fd, at, bytes.Clone(data)
		if wanted = wanted && yield(p); !wanted {
			return context.Canceled
		}
		return nil
	}
	err := cmp.Or(r.logs[job], r.sv.cfg.Home.TimedLog(job, nil)).Read(ctx, follow, pass)
	if err != nil && ctx.Err() == nil && follow == r.req.Follow {
		pass(0, p.Time, []byte(errs.Line(err)))
	}
	return err
}

// backlog returns what a service has written so far.
func (r *logReader) backlog(ctx context.Context, s *servicestate.Service) iter.Seq[logmerge.Piece] {
	var sources []iter.Seq[logmerge.Piece]
	for _, job := range r.sv.logged(s) {
		r.logs[job] = r.sv.cfg.Home.TimedLog(job, r.req.Tail)
		sources = append(sources, func(yield func(logmerge.Piece) bool) {
			last, wanted := logmerge.Piece{Service: s.Name, Job: job}, true
			err := r.read(ctx, s.Name, job, false, func(p logmerge.Piece) bool {
				last.Time, wanted = p.Time, yield(p)
				return wanted
			})
			if f := &s.FailedRuns; wanted && job == f.First && f.Omitted > 0 && r.req.Tail == nil {
				last.Data = fmt.Appendf(nil, "this was the first failure; the output of the next %d is not shown", f.Omitted)
				yield(last)
			}
			if expired := errs.Has(err, errs.NotFound) && slices.Contains(s.Stopped, job); err != nil && !slices.Contains(failedJobs(s), job) && !expired {
				r.incomplete = errs.E(errs.IO, "", "", "the output of some replicas is unavailable")
			}
		})
	}
	return logmerge.Merge(sources)
}

// follow sends new output until all the services are removed.
func (r *logReader) follow(ctx context.Context, names []string) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	readers, reading := errgroup.WithContext(ctx)
	pieces := make(chan logmerge.Piece)
	for _, name := range names {
		readers.Go(func() error {
			return r.sv.watchLogged(reading, name, func(job ids.Job) {
				readers.Go(func() error {
					r.read(reading, name, job, true, func(p logmerge.Piece) bool { pieces <- p; return true })
					return nil // read has told the user, and the other replicas continue
				})
			})
		})
	}
	go func() {
		err = readers.Wait()
		close(pieces)
	}()
	sendErr := logmerge.Live(ctx, pieces, r.send)
	cancel()
	for range pieces { // until the readers have ended
	}
	return cmp.Or(sendErr, err)
}

// watchLogged reports each job of a service that has output, until the service is removed.
func (sv *Server) watchLogged(ctx context.Context, name string, found func(ids.Job)) error {
	for seen := map[ids.Job]bool{}; ctx.Err() == nil; clock.Sleep(ctx, logsPoll) {
		s, err := sv.Managed(ctx, name, false)
		if errs.Has(err, errs.NotFound) {
			return nil
		} else if err != nil {
			return err
		}
		for _, job := range sv.logged(s) {
			if !seen[job] {
				seen[job] = true
				found(job)
			}
		}
	}
	return ctx.Err()
}

// failedJobs returns the failed replicas whose output is shown.
func failedJobs(s *servicestate.Service) []ids.Job {
	return append([]ids.Job{s.Failure.Job, s.FailedRuns.First}, s.FailedRuns.Latest...)
}

// logged returns the jobs of a service that have output: some that failed, the last that finished or stopped, and the replicas.
func (sv *Server) logged(s *servicestate.Service) []ids.Job {
	jobs := slices.Concat(failedJobs(s), []ids.Job{s.Current.Run.Job}, s.Stopped)
	for _, r := range s.Replicas {
		jobs = append(jobs, r.Job)
	}
	slices.Sort(jobs)
	jobs = slices.Compact(jobs)
	return slices.DeleteFunc(jobs, func(id ids.Job) bool {
		j, err := sv.cfg.State.View().Job(id)
		if errs.Has(err, errs.NotFound) { // its node keeps the output for longer than the cluster keeps the record
			return id == 0 || id != s.FailedRuns.First || s.Crashes == 0
		}
		return err == nil && (j.State == jobstate.Waiting || j.Node == 0)
	})
}
