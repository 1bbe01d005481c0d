package home

import (
	"context"
	"fmt"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Outages describes the unresponsive nodes, whose jobs stay recorded as running until package outage gives them up.
type Outages interface {
	// Lapsed reports whether a node has been unresponsive for so long that its restartable jobs are frozen.
	Lapsed(ids.Node) bool
	// Explain says what a job is waiting for, or returns "".
	Explain(ids.Job) string
}

// Replaceable reports whether a node other than the given ones could take a job now. r has its launch specification.
func (h *Home) Replaceable(ctx context.Context, r jobstate.Job, not []ids.Node) bool {
	l, err := proto.StoredLaunch(&r)
	if err != nil {
		return false
	}
	l.Incarnation++
	l.Restart.Not = append(l.Restart.Not, not...)
	c := Candidate{Launch: l, Home: r.Home}
	if l.Replica != nil {
		c.Crowding = h.cfg.Crowding(l.Replica.Service, r.ID)
	}
	_, _, err = h.Choose(ctx, c)
	return err == nil
}

// frozenOutOfReach reports whether a job is frozen on a node that cannot be asked.
func (h *Home) frozenOutOfReach(r *jobstate.Job) bool {
	return r.Spec.Restart && r.State == jobstate.Running && h.cfg.Outages != nil && h.cfg.Outages.Lapsed(r.Node)
}

// present asks a node whether its restartable jobs run. In a large cluster, Lapsed may rest on gossip alone, and a
// false death must not cost a job its clean exit.
func (h *Home) present(ctx context.Context, n ids.Node) bool {
	ctx, cancel := context.WithTimeout(ctx, proto.AskTimeout)
	defer cancel()
	_, err := h.cfg.RPC.Call(ctx, n, proto.MethodPresent, nil, nil, nil)
	return err == nil
}

// killOutOfReach fences such a job, so that its blocked file operations never complete, and records its end.
func (h *Home) killOutOfReach(ctx context.Context, r jobstate.Job, sig syscall.Signal, uid uint32) error {
	switch {
	case uid != 0 && uid != r.Spec.UID:
		return errs.E(errs.Permission, "", "", "job %d belongs to another user", r.ID)
	case sig == 0:
		return errs.E(errs.Unavailable, "", "", "node %v is unresponsive", r.Node)
	case sig != syscall.SIGTERM && sig != syscall.SIGKILL: // the program may well survive any other
		return errs.E(errs.Busy, "", "", "job %d is frozen on the unresponsive node %v; until that returns, it accepts only TERM and KILL", r.ID, r.Node)
	case !h.cfg.Here.Fenced(ctx, r.Node, r.ID, r.Incarnation):
		return errs.E(errs.Unavailable, "", "", "node %v is unresponsive, and job %d cannot be fenced yet", r.Node, r.ID).WithRemedy("again in a few seconds")
	}
	r.State, r.End, r.Text = jobstate.Lost, h.cfg.Clock.Wall().UnixNano(), fmt.Sprintf("the job was killed while node %v was unresponsive", r.Node)
	if err := h.cfg.Registry.Commit(ctx, r); err != nil { // another node may report only a loss, which makes the job wait
		return err
	}
	r.State, r.Incarnation, r.Node, r.Move = jobstate.Killed, r.Incarnation+1, 0, 0
	return h.cfg.Registry.Commit(ctx, r)
}
