package home

import (
	"context"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
)

// Sleepers wakes nodes that sleep to save power. Both methods wait until the node takes jobs.
type Sleepers interface {
	// WakeNode returns at once if the node is awake.
	WakeNode(context.Context, ids.Node) error
	// WakeFor wakes a node that suits a job, if there is one.
	WakeFor(context.Context, jobstate.Demand)
}

// SetSleepers must be called before the first command.
func (h *Home) SetSleepers(s Sleepers) { h.sleepers = s }

// Attending reports whether a command is attached to this home, or is being started by it.
func (h *Home) Attending() bool { return h.attending.Load() > 0 }

// placeOrWake chooses a node, and wakes one if no other can take the job.
func (r *run) placeOrWake(ctx context.Context, d jobstate.Demand, mayWake bool) (ids.Node, []byte, error) {
	node, receipt, err := r.h.cfg.Place(ctx, d)
	if err == nil || !mayWake || r.h.sleepers == nil {
		return node, receipt, err
	}
	wanted := d
	wanted.Processor = proto.ProcessorOf(&d)
	r.h.sleepers.WakeFor(ctx, wanted)
	return r.h.cfg.Place(ctx, d)
}

// RestartDemand returns what a job that waits for a restart requires of a node.
func (h *Home) RestartDemand(r *jobstate.Job) (jobstate.Demand, error) {
	l, err := proto.StoredLaunch(r)
	if err != nil {
		return jobstate.Demand{}, err
	}
	d := *l.Restart
	d.Processor = proto.ProcessorOf(&d)
	if l.Replica != nil {
		for n, rank := range h.cfg.Crowding(l.Replica.Service, r.ID) {
			if rank < 0 {
				d.Not = append(d.Not, n)
			}
		}
	}
	return d, nil
}
