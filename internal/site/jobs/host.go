package jobs

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"path"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/gateway/procfs"
	"github.com/unum-os/unum/internal/site/sites"
)

// places returns how many more jobs a site may bring.
func (s *Service) places(from *sites.Link) (int, error) {
	q, err := s.cfg.Queue.Unfinished()
	left := int(from.Jobs)
	for i := range q.Submissions {
		if v := q.Submissions[i].Request.Visitor; v != nil && v.Link == from.ID() {
			left--
		}
	}
	return left, err
}

func (s *Service) servePrepare(ctx context.Context, from *sites.Link, c *jobCopy) (r prepareReply, _ error) {
	u, err := s.cfg.Sites.User(from, c.Visit.User)
	if err = cmp.Or(err, c.checkBinds()); err != nil {
		return r, err
	}
	for i, b := range c.Visit.Binds {
		c.Visit.Binds[i].From = path.Join(s.cfg.Mount, procfs.SitePath(u.UID, from.Name), b.From)
	}
	s.admitting.Lock()
	defer s.admitting.Unlock()
	if left, err := s.places(from); err != nil || left <= 0 {
		return prepareReply{Refusal: fmt.Sprintf("it takes only %d jobs at once", from.Jobs)}, err
	}
	req := c.request()
	req.Tags = map[string]string{"comment": fmt.Sprintf("job %d of %s at site %s", c.Visit.Job, c.Visit.User, from.Name)}
	if r.Copy, err = s.cfg.Queue.SubmitVisitor(ctx, u, req, queuestate.Visitor{Link: from.ID(), Job: c.Visit.Job, User: c.Visit.User}, &c.Visit); err != nil {
		r.Refusal = errs.Line(err)
	}
	return r, nil
}

// copyOf returns a job of a site. To that site, all other jobs do not exist.
func copyOf(v state.View, from *sites.Link, id ids.Job) (queuestate.Submission, error) {
	sub, err := v.Submission(id)
	if visitor := sub.Request.Visitor; errs.Has(err, errs.NotFound) || err == nil && (visitor == nil || visitor.Link != from.ID()) {
		return queuestate.Submission{}, errs.E(errs.NotFound, "", "", "the job is no longer known there")
	}
	return sub, err
}

func (s *Service) servePoll(ctx context.Context, from *sites.Link, orders *[]order) (r pollReply, err error) {
	if len(*orders) > sites.MaxJobs {
		return r, errs.E(errs.Unauthorized, "", "", "too many jobs")
	}
	s.heard.Store(from.ID(), time.Now())
	r.Copies = make([]copyStatus, len(*orders))
	for i, o := range *orders {
		var sub queuestate.Submission
		err := s.cfg.State.Snapshot(func(v state.View) (err error) {
			if sub, err = copyOf(v, from, o.Copy); err == nil {
				r.Copies[i], err = statusOf(v, &sub)
			}
			return err
		})
		switch {
		case errs.Has(err, errs.NotFound) || err == nil && sub.Request.Visitor.Job != o.Job: // after a recovery
			r.Copies[i], err = copyStatus{End: &queuestate.VisitEnd{Outcome: queuestate.NodeFailed, Starts: 1, Text: "the site has lost the job"}}, nil
		case err != nil || sub.Finished():
		case o.Stop:
			err = s.cancel(ctx, &sub, "cancelled by its own site")
		case sub.Held && !sub.HeldByAdmin && sub.HeldFor == "":
			err = s.change(ctx, &sub, queuestate.OpRelease, "")
		}
		if err != nil {
			return r, err
		}
	}
	if r.Places, err = s.places(from); err == nil && r.Places > 0 {
		r.Spare, err = s.cfg.Queue.Idle(ctx)
	}
	if from.Jobs > 0 {
		r.Users = s.cfg.Sites.Rights(from).Users
	}
	return r, err
}

func statusOf(v state.View, sub *queuestate.Submission) (copyStatus, error) {
	switch {
	case len(sub.Pending) > 0:
		return copyStatus{}, nil
	case len(sub.Dropped) > 0:
		return copyStatus{End: &queuestate.VisitEnd{Text: sub.Text}}, nil
	case sub.Active > 0:
		a, err := v.Task(sub.ID)
		return copyStatus{Running: a.Record.State == jobstate.Running}, err
	}
	r, err := v.Record(sub.ID)
	end := queuestate.VisitEnd{Outcome: r.Outcome, Code: uint8(r.Code), Signal: uint8(r.Signal), Text: r.Text, Ran: r.Ran, CPU: r.CPU, Peak: r.Peak,
		Starts: uint8(min(r.Starts, math.MaxUint8))}
	if r.Each.CPUs == 0 { // it was waiting for a node, so its program has no part in this end
		end.Outcome = 0
	}
	return copyStatus{End: &end}, err
}

func (s *Service) cancel(ctx context.Context, sub *queuestate.Submission, why string) error {
	if a, _ := s.cfg.State.View().Task(sub.ID); a.Want == queuestate.Stop {
		return nil
	}
	return s.change(ctx, sub, queuestate.OpCancel, why)
}

func (s *Service) change(ctx context.Context, sub *queuestate.Submission, op queuestate.Op, why string) error {
	_, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &queuestate.Change{Op: op, Job: sub.ID, By: sub.UID, Why: why}}))
	if errs.Has(err, errs.NotFound) { // it has just ended
		return nil
	}
	return err
}
