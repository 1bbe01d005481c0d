package schedule

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/leader"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

const (
	// roundEvery is how often the schedules are compared with the time. A timer would miss a jump of the clock.
	roundEvery = 500 * time.Millisecond
	// proposeLimit bounds one change of a schedule. The next round decides anew.
	proposeLimit = 5 * time.Second
	// maxProblem bounds the characters of a recorded failure.
	maxProblem = 400
)

// Serve runs the schedules while this node leads the cluster state.
func (s *Server) Serve(ctx context.Context) error {
	s.cfg.Store.State.Loops().Run(ctx, leader.Loop{Name: "schedules", Begin: func(workers *sync.WaitGroup) leader.Round {
		s.workers = workers
		return func(ctx context.Context) (leader.Pace, error) { return leader.Pace{Rest: roundEvery}, s.round(ctx) }
	}})
	return nil
}

// refresh decodes the schedules that have changed.
func (s *Server) refresh() error {
	s.refreshing.Lock()
	defer s.refreshing.Unlock()
	v := s.cfg.Store.State.View()
	info, err := v.Info()
	if errs.Has(err, errs.NotFound) { // a new node has no state yet
		return nil
	} else if err != nil || info.Objects == s.revision {
		return err
	}
	objects, err := v.Objects(state.ScheduleObject)
	if err != nil {
		return err
	}
	known := map[string]entry{}
	for _, e := range *s.entries.Load() {
		known[e.object.Name] = e
	}
	entries := make([]entry, len(objects))
	for i, o := range objects {
		if entries[i] = known[o.Name]; entries[i].object.Mod != o.Mod {
			entries[i] = decode(o)
		}
	}
	s.entries.Store(&entries)
	s.revision = info.Objects
	return nil
}

func (s *Server) round(ctx context.Context) (failure error) {
	if err := s.refresh(); err != nil || len(*s.entries.Load()) == 0 {
		return err
	}
	now, err := s.cfg.Now(ctx)
	if err != nil {
		return err
	}
	for _, e := range *s.entries.Load() {
		if e.expr == nil || ctx.Err() != nil {
			continue
		}
		if err := s.step(ctx, e, now); err != nil && !overtaken(err) {
			failure = errs.Wrap(err, "schedule", e.object.Name)
		}
	}
	return failure
}

// overtaken reports whether somebody else has changed or removed the schedule.
func overtaken(err error) bool { return errs.Has(err, errs.Stale) || errs.Has(err, errs.NotFound) }

// step records the end of a schedule's job, and starts the run that is due.
func (s *Server) step(ctx context.Context, e entry, now time.Time) error {
	last, cursor := e.Last, e.Progress.Cursor
	if last.Result == schedulestate.Running {
		if e.Job == nil {
			s.startSnapshot(ctx, e)
			return nil
		}
		if err := e.collect(s.cfg.Store.State.View()); err != nil {
			return err
		}
	}
	switch planned, due := e.Progress.Advance(e.expr, now.Unix()); {
	case due && e.Last.Result == schedulestate.Running:
		e.Skipped++
		e.Problem = "a run was skipped, because the previous one had not ended"
	case due:
		return s.begin(ctx, e, planned, now)
	case e.Requested:
		return s.begin(ctx, e, now.Unix(), now)
	case e.Last == last && e.Progress.Cursor == cursor:
		return nil
	}
	return s.save(ctx, &e, nil)
}

// begin starts a run, or records why it cannot start.
func (s *Server) begin(ctx context.Context, e entry, planned int64, now time.Time) error {
	e.Requested, e.Last = false, schedulestate.Run{Planned: planned, Result: schedulestate.Running}
	err := s.cfg.Store.Users.CheckUser(e.object.Owner, e.User)
	switch {
	case err != nil:
	case e.Job == nil:
		name := owned.Name(e.object) + time.Unix(planned, 0).UTC().Format("-20060102T150405Z")
		for e.Tag == 0 && schedulestate.IsPattern(e.Volume) {
			e.Tag = mathrand.Uint32()
		}
		e.BeginSnapshot(schedulestate.Snapshot{Name: name, Taken: now.UnixNano()})
		return s.save(ctx, &e, nil)
	default:
		job := *e.Job
		rand.Read(e.Last.Token[:])
		job.Submission.Token = e.Last.Token
		if err = s.save(ctx, &e, &job); err == nil || overtaken(err) || stateclient.Retryable(err) {
			return err
		}
	}
	e.finish(errs.Wrap(err, "start the run", ""))
	return s.save(ctx, &e, nil)
}

// collect copies the result of the last job from the queue, if it has ended.
func (e *entry) collect(v state.View) error {
	sub, err := e.submission(v)
	if errs.Has(err, errs.NotFound) {
		e.finish(fmt.Errorf("the queue no longer knows how the job ended"))
		return nil
	}
	if err != nil || !sub.Finished() {
		return err
	}
	e.Last.Job = uint64(sub.ID)
	switch r, _ := v.Record(sub.FirstBad); { // the record only adds detail
	case sub.Succeeded():
		e.finish(nil)
		if r, _ := v.Record(sub.ID); r.Text != "" && !e.isBackup() { // nobody watches the job, so its warning would go unseen
			e.Problem = api.Text(fmt.Sprintf("job %d succeeded, but %.*s", sub.ID, maxProblem, r.Text))
		}
	case sub.FirstBad == 0:
		e.finish(fmt.Errorf("job %d did not start: %s", sub.ID, sub.Text))
	case r.Text != "":
		e.finish(fmt.Errorf("job %d failed: %s", sub.FirstBad, r.Text))
	default:
		e.finish(fmt.Errorf("job %d failed with exit code %d", sub.FirstBad, sub.Code))
	}
	return nil
}

// finish ends the last run.
func (e *entry) finish(failure error) {
	e.Last.Result, e.Problem = schedulestate.Succeeded, ""
	if failure != nil {
		e.Last.Result, e.Problem = schedulestate.Failed, api.Text(fmt.Sprintf("%.*s", maxProblem, errs.Line(failure)))
	}
}

// save stores a schedule unless it has changed meanwhile, and submits the job, if any, in the same step.
func (s *Server) save(ctx context.Context, e *entry, job *queuestate.Submit) error {
	ctx, cancel := context.WithTimeout(ctx, proposeLimit)
	defer cancel()
	res, err := s.cfg.Store.State.Do(ctx, state.ObjectCommand(state.ObjectChange{Object: e.encode(), Submit: job}))
	if err == nil {
		e.object.Mod = res.Mod
	}
	return err
}
