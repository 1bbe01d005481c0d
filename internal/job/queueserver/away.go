package queueserver

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/job/proto"
	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/sched/queue"
)

// Sites runs jobs at other sites (flock.Service).
type Sites interface {
	// Check refuses a job that names unknown sites, or whose files no site could have.
	Check(context.Context, *queuestate.Submission, *proto.Launch) error
	// Obstacles says for each site why it does not take a job, or does not report on it.
	Obstacles(context.Context, ids.Job) []string
	Signal(context.Context, *queuestate.Away, *api.KillRequest) error
	// Logs sends the output so far, and advances the request's offsets.
	Logs(context.Context, *queuestate.Away, *api.LogsRequest, func(*api.LogsResponse) error) error
}

// SetSites precedes Run.
func (s *Server) SetSites(sites Sites) { s.sites = sites }

// addSites lets a job run at other sites, if it can.
func (s *Server) addSites(ctx context.Context, sub *queuestate.Submission, l *proto.Launch, names []string) error {
	if len(names) == 0 {
		return nil
	}
	if sub.Request.Sites = names; Immobility(sub, l) != "" {
		return errs.E(errs.Invalid, "", "", "a job with %s cannot run at another site", Immobility(sub, l))
	}
	return s.sites.Check(ctx, sub, l)
}

// Immobility names what ties a job to its own site, or returns "".
func Immobility(sub *queuestate.Submission, l *proto.Launch) string {
	switch r := &sub.Request; {
	case r.Nodes > 1 || len(r.On) > 0 || r.Exclusive || r.Interactive:
		return "several, named or whole nodes, or a terminal,"
	case r.Deadline != 0 || r.Reservation != "" || len(r.Licenses) > 0:
		return "a deadline, a reservation or licences"
	case r.Checkpoints || r.NoRestart:
		return "--checkpoint-every or --no-restart"
	case l.Root != nil || len(l.Secrets) > 0:
		return "an image, another root or secrets"
	}
	return ""
}

// Overflow returns what found no room in the last round of this node.
func (s *Server) Overflow() []queue.Overflow {
	return *cmp.Or(s.overflow.Load(), new([]queue.Overflow))
}

// Depart reserves for a site those tasks that find no room now, and that it takes. takes must not block.
func (s *Server) Depart(ctx context.Context, link ids.Link, site string, takes func(*queuestate.Submission) bool) error {
	unlock, err := s.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	in, err := s.inputs(&s.rounds)
	if err != nil {
		return err
	}
	plan := queue.Schedule(in)
	d := &plan.Decision
	for turn, more := 0, true; more; turn++ { // submissions take turns
		more = false
		for _, o := range plan.Overflow {
			if turn < len(o.Jobs) && len(d.Departures) < queuestate.MaxDecision && takes(o.Submission) {
				d.Departures, more = append(d.Departures, queuestate.Departure{Job: o.Jobs[turn], Link: link, Site: site}), true
			}
		}
	}
	if len(d.Departures) == 0 {
		return nil
	}
	return s.decide(ctx, d)
}

// Script returns the stored script of a submission that has one.
func (s *Server) Script(ctx context.Context, sub *queuestate.Submission) ([]byte, error) {
	dir, err := s.userDir(ctx, fmt.Sprint(sub.UID))
	if err != nil {
		return nil, err
	}
	a, err := s.cfg.Files.Files.Lookup(ctx, dir, sub.Script)
	if err != nil || a.Uid != sub.UID || a.Mode != scriptMode || a.Size > maxScript { // its user can replace it
		return nil, cmp.Or(err, error(errs.E(errs.Corrupt, "", "", "the job's stored script has been changed")))
	}
	script := make([]byte, a.Size)
	n, err := s.cfg.Files.Files.ReadAt(ctx, a.Ino, script, 0)
	return script[:n], err
}

func runs(a *queuestate.Active) bool {
	return a.Record.State == jobstate.Running || a.Away != nil && a.Away.Running
}

// away returns the site of the task's current or last run, or nil.
func (t *target) away() *queuestate.Away {
	switch {
	case t.active != nil:
		return t.active.Away
	case t.record != nil:
		return t.record.Away
	}
	return nil
}

func atSite(e *api.QueueEntry, away *queuestate.Away) {
	e.Site, e.Nodes = away.Site, []string{"@" + away.Site}
}

func (l *lister) away(e *api.QueueEntry, a *queuestate.Active) *api.QueueEntry {
	switch atSite(e, a.Away); {
	case a.Want != queuestate.Run:
		e.State, e.Text = api.QueueEntry_ENDING, api.Text(a.Why+", which site "+e.Site+" has yet to confirm")
	case a.Away.Running:
		e.State, e.Text = api.QueueEntry_RUNNING, fmt.Sprintf("it found no room here, and is job %d at site %s", a.Away.Job, e.Site)
		e.Start, e.Elapsed, e.Starts = timeToAPI(a.Changed), durationToAPI(max(l.in.Now-a.Changed, 0)), a.Starts+1
	default:
		e.State, e.Reason, e.Text = api.QueueEntry_PENDING, string(queue.Starting), "is starting at site "+e.Site
	}
	return e
}

// signalTask signals a task here or at its site.
func (j *jobs) signalTask(ctx context.Context, req *api.KillRequest) error {
	t, err := j.s.read(ids.Job(req.Job))
	if err != nil || t.away() == nil {
		_, err = j.JobsServer.Kill(ctx, req)
	} else if _, err = j.s.actor(ctx, &t); err == nil {
		err = j.s.sites.Signal(ctx, t.away(), req)
	}
	return err
}

// followEvery is how often a site is asked for more output.
const followEvery = 500 * time.Millisecond

func (j *jobs) logsAway(t target, req *api.LogsRequest, out grpc.ServerStreamingServer[api.LogsResponse]) error {
	ctx, first := out.Context(), t.away()
	if _, err := j.s.actor(ctx, &t); err != nil {
		return err
	}
	for failing := false; t.away() != nil && t.away().Link == first.Link && t.away().Job == first.Job; {
		err := j.s.sites.Logs(ctx, first, req, out.Send)
		if !req.Follow || t.finished() || !clock.Sleep(ctx, followEvery) {
			return cmp.Or(err, ctx.Err())
		}
		if err != nil && !failing {
			_ = out.Send(&api.LogsResponse{Data: []byte(errs.Line(err)), Incarnation: req.Incarnation, Stdout: req.Stdout, Stderr: req.Stderr}) // a failure ends ctx
		}
		failing = err != nil
		if t, err = j.s.read(t.id); err != nil {
			return err
		}
	}
	if err := out.Send(&api.LogsResponse{Data: fmt.Appendf(nil, "job %s has left site %s, and runs again", t.name(), first.Site)}); err != nil {
		return err
	}
	return j.Logs(&api.LogsRequest{Job: req.Job, Follow: true}, out)
}
