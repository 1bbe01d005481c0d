package queueserver

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// Update implements api.QueueServer.
func (s *Server) Update(ctx context.Context, req *api.UpdateJobRequest) (*api.UpdateJobResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, submitLimit)
	defer cancel()
	t, queued, err := s.find(ctx, ids.Job(req.Job))
	switch {
	case err != nil:
		return nil, err
	case !queued:
		return nil, errs.E(errs.NotFound, "", "", "job %d is not in the queue", req.Job).WithRemedy("unum queue")
	case t.finished():
		return nil, errs.E(errs.NotFound, "", "", "job %s has already ended", t.name())
	}
	resp := &api.UpdateJobResponse{}
	u, err := s.updateOf(ctx, &t, req, &resp.Remarks)
	if err != nil {
		return nil, err
	}
	if u.By != 0 && u.Raises(&t.sub) && s.cfg.RequireAdmin(ctx, "raise a job's time limit or priority") == nil {
		u.By = 0
	}
	after, err := t.sub.Updating(u, true) // the state machine knows better whether a task waits
	if err != nil {
		return nil, err
	}
	// An administrator may let a running job exceed its partition's limit, but a waiting one would never start.
	if u.Partitions != nil || u.Reservation != nil || u.Time != nil && len(after.Pending) > 0 && u.Raises(&t.sub) {
		if err := s.admit(ctx, &after); err != nil {
			return nil, err
		}
	}
	_, err = s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Update: u}))
	return resp, err
}

// updateOf checks the caller's rights, and resolves what a request names.
func (s *Server) updateOf(ctx context.Context, t *target, req *api.UpdateJobRequest, remarks *[]string) (u *queuestate.Update, err error) {
	u = &queuestate.Update{Job: t.id, Name: req.Name, Tags: labels(req.Tags), Priority: req.Priority, Limit: req.ArrayLimit,
		NoRestart: req.NoRestart, Reservation: req.Reservation}
	if u.By, err = s.actor(ctx, t); err != nil {
		return nil, err
	}
	if _, has := req.Tags[partitionTag]; has {
		return nil, errs.E(errs.Invalid, "", "", "the partition has a field of its own, and is no tag")
	}
	if req.Time != nil {
		u.Time = new(int64(req.Time.AsDuration()))
	}
	if req.Begin != nil {
		if u.Begin = new(bound(req.Begin)); *u.Begin <= s.now() {
			*u.Begin = 0
		}
	}
	v := s.cfg.State.View()
	if req.Mail != nil {
		capacities, err := v.Capacities()
		if err != nil {
			return nil, err
		}
		u.Mail = new(s.mailOf(req.Mail, &t.sub, capacities, remarks))
	}
	if d := req.Dependencies; d != nil {
		u.After = &queuestate.Waiting{Singleton: d.Singleton, AnyOf: d.AnyOf && len(d.After) > 0}
		if u.After.After, err = s.dependencies(ctx, d.After); err != nil {
			return nil, err
		}
		if err := checkCycle(v, t.sub.ID, u.After.After); err != nil {
			return nil, err
		}
	}
	settings, _, err := v.QueueSettings()
	if err != nil {
		return nil, err
	}
	caller := api.Peer(ctx)
	if u.By == 0 { // an administrator may put a job anywhere
		caller = socket.Cred{}
	}
	if req.Partition != nil {
		u.Partitions = &queuestate.Names{}
		if u.Partitions.List, err = choosePartitions(&settings, *req.Partition, caller); err != nil {
			return nil, err
		}
		tag := jobstate.Label{Key: partitionTag}
		if len(u.Partitions.List) == 0 {
			tag.Value = *req.Partition
		}
		u.Tags = append(u.Tags, tag)
	}
	return u, mayReserve(&settings, req.GetReservation(), caller)
}

// checkCycle refuses dependencies that lead back to a submission. Only an update can make a job depend on a later one.
func checkCycle(v state.View, id ids.Job, after []queuestate.Dependency) error {
	seen := map[ids.Job]bool{}
	for _, first := range after {
		for open := []queuestate.Dependency{first}; len(open) > 0; {
			d := open[len(open)-1]
			open = open[:len(open)-1]
			if seen[d.Job] {
				continue
			}
			seen[d.Job] = true
			switch on, err := v.Submission(d.Job); {
			case errs.Has(err, errs.NotFound):
			case err != nil:
				return err
			case on.ID == id:
				return errs.E(errs.Invalid, "", "", "circular dependency: job %d would wait for itself through job %d", id, first.Job)
			case len(on.Pending) > 0:
				open = append(open, on.Request.After...)
			}
		}
	}
	return nil
}
