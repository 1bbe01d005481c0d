package home

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/proto"
)

// vouch says whose command it is: l has the caller's local numbers until then.
func (h *Home) vouch(ctx context.Context, l *proto.Launch) error {
	caller := idmap.IDs{UID: l.UID, GID: l.GID, Groups: l.Groups}
	m, err := proto.OrSameIDs(h.cfg.People).Sure(ctx, func(idmap.Map) idmap.IDs { return caller })
	if err != nil {
		return err
	}
	if l.SetUser(caller, m); l.As.Name == "" && container.IsSubordinate(l.UID) { // it would escape its user's limits
		return errs.E(errs.Permission, "", "", "the UID %d is reserved for containers, and cannot start jobs", l.UID)
	}
	return nil
}

// restoredAt says whose job it is that goes on from a checkpoint, with this node as its home.
func (h *Home) restoredAt(l *proto.Launch) {
	m, tree := proto.OrSameIDs(h.cfg.People).Map(), idmap.IDs{UID: l.UID, GID: l.GID, Groups: l.Groups}
	l.As = &jobstate.Person{Name: m.Name(idmap.User, l.UID), Tree: tree, Home: m.ToLocal.IDs(tree), Seen: m.Version} // the checkpoint is whose its number is
}

// actingOn returns as which of her tree numbers a user asks about a job: the job's, if that is one of them.
func (h *Home) actingOn(ctx context.Context, id ids.Job, uid uint32, also []uint32) uint32 {
	if len(also) > 0 {
		if r, err := h.locateOutput(ctx, id); err == nil && slices.Contains(also, r.Spec.UID) {
			return r.Spec.UID
		}
	}
	return uid
}

// Shown is ToAPI for the users of this node.
func (h *Home) Shown(j *proto.JobInfo) *api.Job {
	p, m := ToAPI(j), proto.OrSameIDs(h.cfg.People).Map()
	p.Uid, p.User = h.localUID(p.Uid), api.Text(m.Name(idmap.User, p.Uid))
	return p
}

func (h *Home) localUID(tree uint32) uint32 {
	return proto.OrSameIDs(h.cfg.People).Map().ToLocal.Of(idmap.User, tree)
}

// checkpointShown is checkpointToAPI for the users of this node.
func (h *Home) checkpointShown(c *checkpoint.Info) *api.CheckpointResponse {
	p := checkpointToAPI(c)
	p.Uid = h.localUID(p.Uid)
	return p
}
