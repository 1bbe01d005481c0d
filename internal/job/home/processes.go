package home

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/shim"
)

const (
	// processesLimit bounds a node's answer about one job's processes.
	processesLimit = 5 * time.Second
	// askedAtOnce is for how many jobs one request asks at a time.
	askedAtOnce = 16
)

// ProcessesAPI returns the service Processes of the control API.
func (h *Home) ProcessesAPI() api.ProcessesServer { return &processesAPI{h: h} }

type processesAPI struct {
	api.UnimplementedProcessesServer
	h *Home
}

// jobProcesses is a node's answer about one job. Without a job, err concerns the whole node or cluster.
type jobProcesses struct {
	job  ids.Job
	node ids.Node
	list []proto.Process
	err  error
	lost bool // the job counts as ended, but may still run
}

func (h *Home) errUnresponsive(n ids.Node) error {
	return errs.E(errs.Unavailable, "", "", "node %s does not answer", h.nodeName(n))
}

// processesOf asks a job's node, and follows the job if that moves. known, which may be nil, saves the first lookup.
func (h *Home) processesOf(ctx context.Context, req proto.ProcessesReq, known *jobstate.Job) jobProcesses {
	a := jobProcesses{job: req.Job}
	ask := func(rec *jobstate.Job) error {
		if a.node = rec.Node; rec.State == jobstate.Waiting || rec.State.Finished() && rec.State != jobstate.Lost {
			return errs.E(errs.NotFound, "", "", "job %d is not running (%v)", req.Job, rec.State)
		}
		ctx, cancel := context.WithTimeout(ctx, processesLimit)
		defer cancel()
		_, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodProcesses, req, nil, &a.list)
		if errs.Unanswered(err) {
			if err = h.errUnresponsive(rec.Node); req.Signal != nil && *req.Signal != 0 {
				return errs.E(errs.Unavailable, "", "", "%s; the signal may or may not have arrived", errs.Line(err))
			}
		}
		return errs.Wrap(err, "", "")
	}
	if known != nil {
		if a.err = ask(known); !errs.Has(a.err, errs.Stale) {
			return a
		}
	}
	a.err = h.at(ctx, req.Job, ask)
	return a
}

// allProcesses asks about all of the caller's jobs, and omits those that certainly have no such process.
func (h *Home) allProcesses(ctx context.Context, pid uint32) []jobProcesses {
	caller, now, live := api.Peer(ctx), h.PS(ctx, true), h.cfg.Members()
	all := make([]jobProcesses, len(now.Jobs))
	var asking errgroup.Group
	asking.SetLimit(askedAtOnce)
	for i := range now.Jobs {
		switch rec := &now.Jobs[i].Record; {
		case caller.UID != 0 && caller.UID != rec.Spec.UID && !slices.Contains(caller.Also, rec.Spec.UID):
		case rec.State == jobstate.Lost && !slices.Contains(live, rec.Node):
			if _, err := h.cfg.Resolve(rec.Node.ExactName()); err == nil { // the node is still a member
				all[i] = jobProcesses{job: rec.ID, node: rec.Node, lost: true,
					err: errs.E(errs.Unavailable, "", "", "job %d was lost with node %s, and may still run", rec.ID, h.nodeName(rec.Node))}
			}
		case rec.State.Finished(), slices.Contains(now.Silent, rec.Node):
		default:
			asking.Go(func() error {
				all[i] = h.processesOf(ctx, proto.ProcessesReq{Job: rec.ID, UID: rec.Spec.UID, PID: pid}, rec)
				return nil
			})
		}
	}
	asking.Wait() // the errors are in all
	for _, n := range now.Silent {
		all = append(all, jobProcesses{node: n, err: h.errUnresponsive(n)})
	}
	if now.Record != "" {
		all = append(all, jobProcesses{err: errs.E(errs.Unavailable, "", "", "the cluster state cannot be read: %s", now.Record)})
	}
	return slices.DeleteFunc(all, func(a jobProcesses) bool {
		return a.err == nil && len(a.list) == 0 || errs.Has(a.err, errs.NotFound) || errs.Has(a.err, errs.NotSupported)
	})
}

// childProcesses asks about the children that a job with spread programs has on other nodes.
func (h *Home) childProcesses(ctx context.Context, req proto.ProcessesReq) []jobProcesses {
	if parent, err := h.Job(ctx, req.Job); err != nil || !parent.Record.Local.Spreads {
		return nil
	}
	now := h.PS(ctx, false)
	children := slices.DeleteFunc(now.Jobs, func(j proto.JobInfo) bool { return !j.Record.Local.Child || j.Record.Local.Parent != req.Job })
	all := make([]jobProcesses, len(children))
	var asking errgroup.Group
	asking.SetLimit(askedAtOnce)
	for i := range children {
		asking.Go(func() error {
			all[i] = h.processesOf(ctx, proto.ProcessesReq{Job: children[i].Record.ID, UID: req.UID}, &children[i].Record)
			return nil
		})
	}
	asking.Wait() // the errors are in all
	for _, n := range now.Silent {
		all = append(all, jobProcesses{node: n, err: h.errUnresponsive(n)})
	}
	return slices.DeleteFunc(all, func(a jobProcesses) bool { return errs.Has(a.err, errs.NotFound) }) // it has ended
}

func (p *processesAPI) request(ctx context.Context, job ids.Job) proto.ProcessesReq {
	caller := api.Peer(ctx)
	return proto.ProcessesReq{Job: job, UID: p.h.actingOn(ctx, job, caller.UID, caller.Also)}
}

func (p *processesAPI) List(req *api.ListProcessesRequest, out grpc.ServerStreamingServer[api.JobProcesses]) error {
	var all []jobProcesses
	if ctx := out.Context(); req.Job == 0 {
		all = p.h.allProcesses(ctx, 0)
	} else if all = append(all, p.h.processesOf(ctx, p.request(ctx, ids.Job(req.Job)), nil)); all[0].err != nil {
		return all[0].err
	} else {
		all = append(all, p.h.childProcesses(ctx, p.request(ctx, ids.Job(req.Job)))...)
	}
	for _, a := range all {
		m := &api.JobProcesses{Job: uint64(a.job), Node: uint64(a.node)}
		if a.err != nil {
			m.Problem = api.Text(errs.Line(a.err))
		}
		for _, x := range a.list {
			m.Processes = append(m.Processes, &api.Process{Pid: x.PID, Parent: x.Parent, State: string(rune(x.State)), Cpu: durationpb.New(x.CPU), RssBytes: x.RSS, Argv: x.Argv})
		}
		if err := out.Send(m); err != nil {
			return err
		}
	}
	return nil
}

func (p *processesAPI) Kill(ctx context.Context, req *api.KillProcessRequest) (_ *api.KillProcessResponse, err error) {
	if req.Pid == 0 || req.Signal < 0 || req.Signal > proto.MaxSignal {
		return nil, errs.E(errs.Invalid, "", "", "want a PID above 0 and a signal from 0 to %d", proto.MaxSignal)
	}
	job := ids.Job(req.Job)
	if job == 0 {
		if job, err = jobWithPID(req.Pid, p.h.allProcesses(ctx, req.Pid)); err != nil {
			return nil, err
		}
	}
	r := p.request(ctx, job)
	r.PID, r.Signal = req.Pid, new(int(req.Signal))
	if err = p.h.processesOf(ctx, r, nil).err; !errs.Has(err, errs.NotFound) {
		return &api.KillProcessResponse{Job: uint64(job)}, err
	}
	for _, child := range p.h.childProcesses(ctx, p.request(ctx, job)) { // unum ps lists those with the job
		if slices.ContainsFunc(child.list, func(x proto.Process) bool { return x.PID == req.Pid }) {
			r.Job = child.job
			return &api.KillProcessResponse{Job: uint64(child.job)}, p.h.processesOf(ctx, r, nil).err
		}
	}
	return &api.KillProcessResponse{Job: uint64(job)}, err
}

// jobWithPID returns the only job that has a PID. PIDs repeat in containers, and after a restore from a checkpoint.
func jobWithPID(pid uint32, answers []jobProcesses) (job ids.Job, _ error) {
	var found []string
	var doubt, lost error
	for _, a := range answers {
		switch {
		case a.lost:
			lost = a.err
		case a.err != nil:
			doubt = a.err
		default:
			job, found = a.job, append(found, fmt.Sprintf("job %d on %v", a.job, a.node))
		}
	}
	if doubt == nil && (len(found) == 0 || pid < shim.OwnNumbers) { // no second job has a PID from the cluster's pages
		doubt = lost
	}
	switch {
	case len(found) > 1:
		return 0, errs.E(errs.Invalid, "", "", "PID %d is ambiguous: it is in %s", pid, strings.Join(found, ", ")).WithRemedy("name the job: unum kill --pid %d ID", pid)
	case doubt != nil && len(found) == 1:
		return 0, errs.E(errs.Unavailable, "", "", "PID %d is in %s, but may be in another job too: %s", pid, found[0], errs.Line(doubt)).
			WithRemedy("name the job: unum kill --pid %d %d", pid, job)
	case doubt != nil:
		return 0, errs.E(errs.Unavailable, "", "", "cannot tell whether a job has PID %d: %s", pid, errs.Line(doubt))
	case len(found) == 0:
		return 0, errs.E(errs.NotFound, "", "", "none of your jobs has a process %d", pid).WithRemedy("unum ps --processes")
	}
	return job, nil
}
