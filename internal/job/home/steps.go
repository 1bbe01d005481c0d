package home

import (
	"context"
	"strconv"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// serveStep handles jobapi.VerbStep.
func (h *Home) serveStep(_ context.Context, c *socket.Conn, req []byte) error {
	var r jobapi.StepReport
	if err := wire.Unmarshal(req, &r); err != nil {
		return err
	}
	return h.cfg.Here.ReportStep(c.Peer.PID, c.Peer.UID, &r, func(host string) (ids.Node, error) { return h.cfg.Resolve(h.hostOfAllocation(host)) })
}

// gatherLimit bounds a call to the node of a meeting. It exceeds the time for which that node holds the call.
const gatherLimit = 20 * time.Second

// serveGather handles jobapi.VerbGather.
func (h *Home) serveGather(ctx context.Context, c *socket.Conn, req []byte) error {
	var q proto.GatherReq
	if err := wire.Unmarshal(req, &q.Gather); err != nil {
		return err
	}
	rec, err := h.cfg.Here.Enclosing(c.Peer.PID)
	if err != nil {
		return err
	} else if rec == nil {
		return errs.E(errs.Permission, "", "", "only the processes of a job can exchange data")
	}
	node := h.cfg.Self
	if q.UID = rec.Spec.UID; q.Gather.AtHome {
		node = rec.Home
	}
	ctx, cancel := context.WithTimeout(ctx, gatherLimit)
	defer cancel()
	var pieces [][]byte
	if _, err := h.cfg.RPC.Call(ctx, node, proto.MethodGather, q, nil, &pieces); err != nil {
		return err
	}
	return c.Send(wire.MustMarshal(pieces))
}

// Signal signals some processes of a queued job.
func (h *Home) Signal(ctx context.Context, req proto.SignalReq) error {
	ctx, cancel := context.WithTimeout(ctx, locateFor+2*proto.AskTimeout)
	defer cancel()
	return h.at(ctx, req.Job, func(rec *jobstate.Job) error {
		if rec.State != jobstate.Running {
			return errs.E(errs.NotFound, "", "", "job %d is not running", req.Job)
		}
		_, err := h.cfg.RPC.Call(ctx, rec.Node, proto.MethodSignal, req, nil, nil)
		return errs.Wrap(err, "", "")
	})
}

// allocationOf returns the queued job whose resources a request is for, or 0.
func allocationOf(a *jobapi.Ask) ids.Job {
	if a.Detach || a.On == "" {
		return 0
	}
	id, _ := strconv.ParseUint(a.Program.Getenv(jobapi.AllocationVariable), 10, 64)
	return ids.Job(id)
}

// hostOfAllocation returns a name for a node of a queued job that cannot be taken for another node's ID. A job's
// variables, and so its launchers, name its nodes by host name.
func (h *Home) hostOfAllocation(host string) string {
	if _, err := h.cfg.Resolve(host); errs.Has(err, errs.Invalid) {
		return ids.HostPrefix + host
	}
	return host
}

// joinAllocation makes the command a part of the job that has started it, if it is one, until leave is called.
func (r *run) joinAllocation(ctx context.Context, peer socket.Cred) (leave func()) {
	if r.l.Allocation == 0 || !r.ask.Limit || peer.Client != 0 {
		return func() {}
	}
	here := r.h.cfg.Here
	for pause := RetryPauses(); r.ask.Again != nil; { // a restarted daemon may not have adopted the job yet
		if _, err := here.Enclosing(peer.PID); err == nil || !pause.Wait(ctx) {
			break
		}
	}
	node, err := r.h.cfg.Resolve(r.ask.On)
	if at := r.ask.Again; at != nil { // a restarted daemon may not know the name yet
		node, err = ids.Node(at.Node), nil
	}
	if err != nil {
		return func() {}
	}
	p := here.AddPart(proto.PartRequest{Job: r.l.Job, Allocation: r.l.Allocation, Parent: r.l.Parent, UID: r.l.UID, Node: node, Caller: peer.PID})
	if p == nil {
		return func() {}
	}
	return r.join(ctx, p)
}

// join has the command's end count for the job of which it is a part, until leave is called.
func (r *run) join(ctx context.Context, p proto.Part) (leave func()) {
	r.part = p
	return func() {
		if ctx.Err() == nil || !r.committed || r.part == nil {
			p.Forget()
		} else {
			p.Abandon()
		}
	}
}

// partEnded adds the end of the command to the job of which it is a part. It precedes the news to the caller.
func (r *run) partEnded(e *proto.Ending) {
	if p := r.part; p != nil {
		r.part = nil
		p.Ended(e)
	}
}
