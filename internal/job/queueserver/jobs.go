package queueserver

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
)

// jobs extends the agent's Jobs service to arrays, to tasks that have not started, and to the history.
type jobs struct {
	api.JobsServer
	s *Server
}

// Kill cancels a queued job on TERM or KILL, and one that does not run on any signal that would end it. Other signals reach
// the tasks that run.
func (j *jobs) Kill(ctx context.Context, req *api.KillRequest) (*api.KillResponse, error) {
	t, queued, err := j.s.find(ctx, ids.Job(req.Job))
	if err != nil {
		return nil, err
	}
	if !queued || req.Signal < 0 || req.Signal > maxSignal {
		return j.JobsServer.Kill(ctx, req)
	}
	if t.finished() {
		return nil, errs.E(errs.NotFound, "", "", "job %s has ended", t.name())
	}
	running, err := j.running(&t)
	if err != nil {
		return nil, err
	}
	sig := syscall.Signal(req.Signal)
	switch lethal := sig == syscall.SIGINT || sig == syscall.SIGHUP || sig == syscall.SIGQUIT; {
	case req.Target != api.KillRequest_DEFAULT && len(running) == 0:
		return nil, errs.E(errs.Busy, "", "", "job %s is not running", t.name())
	case req.Target != api.KillRequest_DEFAULT:
		return &api.KillResponse{}, j.signal(ctx, running, req)
	case sig == syscall.SIGTERM, sig == syscall.SIGKILL, lethal && len(running) == 0:
		err := j.s.change(ctx, &t, queuestate.OpCancel, nil)
		if err == nil && sig == syscall.SIGKILL {
			j.signal(ctx, running, req) // without the grace period; their nodes end them in any case
		}
		return &api.KillResponse{}, err
	case len(running) > 0:
		return &api.KillResponse{}, j.signal(ctx, running, req)
	case sig != 0:
		return nil, errs.E(errs.Busy, "", "", "job %s is not running; until it does, it accepts only signals that terminate it, such as TERM", t.name())
	}
	if p := api.Peer(ctx); p.UID != 0 && p.UID != t.sub.UID && !slices.Contains(p.Also, t.sub.UID) {
		return nil, errs.E(errs.Permission, "", "", "job %s belongs to another user", t.name())
	}
	return &api.KillResponse{}, nil
}

// running returns the job IDs of the target's tasks that run.
func (j *jobs) running(t *target) (out []ids.Job, err error) {
	tasks, err := j.s.cfg.State.View().Tasks()
	for i := range tasks {
		if a := &tasks[i]; runs(a) && (a.Job == t.id || a.Submission == t.id) {
			out = append(out, a.Job)
		}
	}
	return out, err
}

// signal signals each job, and returns the first error other than that one of several has just ended.
func (j *jobs) signal(ctx context.Context, running []ids.Job, req *api.KillRequest) (first error) {
	for _, id := range running {
		if err := j.signalTask(ctx, &api.KillRequest{Job: uint64(id), Signal: req.Signal, Target: req.Target, Step: req.Step}); len(running) == 1 || !errs.Has(err, errs.NotFound) {
			first = cmp.Or(first, err)
		}
	}
	return first
}

// awaitTarget waits until a condition holds for a queued job, and returns the job as it is then.
func (j *jobs) awaitTarget(ctx context.Context, t target, holds func(*target) bool) (target, error) {
	id := t.id
	err := j.s.await(ctx, func() (done bool, err error) {
		t, err = j.s.read(id)
		return err == nil && holds(&t), err
	})
	return t, err
}

func (j *jobs) Wait(ctx context.Context, req *api.WaitRequest) (*api.WaitResponse, error) {
	t, queued, err := j.s.find(ctx, ids.Job(req.Job))
	if err == nil && !queued {
		return j.JobsServer.Wait(ctx, req)
	}
	if err == nil {
		t, err = j.awaitTarget(ctx, t, (*target).finished)
	}
	if err != nil {
		return nil, err
	}
	r := t.result()
	if kept, err := j.s.cfg.State.View().Job(t.id); err == nil {
		r.Incarnation, r.Moves, r.Past = kept.Incarnation, kept.Moves, kept.Past
	}
	return &api.WaitResponse{Job: j.s.cfg.Home.Shown(&proto.JobInfo{Record: r, CPU: r.CPU})}, nil
}

// result returns a finished target as a job record. Its exit code is 0 only if every task completed.
func (t *target) result() jobstate.Job {
	sub := &t.sub
	r := jobstate.Job{ID: t.id, Incarnation: 1, Home: sub.Home, State: jobstate.Killed, Start: sub.Submitted, End: sub.End,
		Spec: jobstate.Spec{UID: sub.UID, Argv: sub.Argv, Cwd: sub.Cwd, Name: sub.Name, Detached: true}}
	switch h := t.record; {
	case t.array && sub.Succeeded():
		r.State = jobstate.Exited
	case t.array:
		r.Text = fmt.Sprintf("%d of its %d tasks did not complete", sub.Tasks()-sub.Completed, sub.Tasks())
		if task, ok := sub.TaskOf(sub.FirstBad); ok {
			r.State, r.Code = jobstate.Exited, cmp.Or(int(sub.Code), jobstate.CodeFailed)
			r.Text += fmt.Sprintf("; the first was %d_%d", sub.ID, sub.Array.At(task))
		} else {
			r.Text += ": " + sub.Text
		}
	case t.dropped:
		r.Text = "it never started: " + sub.Text
	default:
		r.Start, r.End, r.CPU, r.Code, r.Signal, r.Text = h.Start, h.End, h.CPU, int(h.Code), int(h.Signal), h.Text
		if len(h.Nodes) > 0 {
			r.Node = h.Nodes[0]
		}
		if h.Outcome == queuestate.Completed || h.Outcome == queuestate.Failed && h.Starts > 0 {
			r.State = jobstate.Exited
		}
	}
	return r
}

// started reports whether a task has a run whose output may exist, or will never have one.
func (t *target) started() bool {
	return t.finished() || t.active != nil && runs(t.active)
}

func (j *jobs) Logs(req *api.LogsRequest, out grpc.ServerStreamingServer[api.LogsResponse]) error {
	t, queued, err := j.s.find(out.Context(), ids.Job(req.Job))
	if err == nil && j.s.cfg.MayShow != nil {
		err = j.s.cfg.MayShow(out.Context(), func() (string, error) {
			if queued {
				return string(t.sub.Cwd), nil
			}
			info, err := j.s.cfg.Home.Job(out.Context(), t.id)
			return string(info.Record.Spec.Cwd), err
		})
	}
	if err == nil && queued && !t.array && req.Follow {
		t, err = j.awaitTarget(out.Context(), t, (*target).started)
	}
	switch {
	case err != nil:
		return err
	case !queued:
	case t.array:
		return errs.E(errs.Invalid, "", "", "job %d is an array, and each of its tasks has its own output", t.id).WithRemedy("unum logs %d_%d", t.id, t.sub.Array.At(0))
	case t.dropped:
		return errs.E(errs.NotFound, "", "", "job %s never started: %s", t.name(), t.sub.Text)
	case t.record != nil && t.record.Starts == 0:
		return errs.E(errs.NotFound, "", "", "job %s never started: %s", t.name(), t.record.Text)
	case !t.started():
		return errs.E(errs.Busy, "", "", "job %s is waiting to start", t.name()).WithRemedy("unum logs --follow %s, or unum why %[1]s", t.name())
	case t.away() != nil:
		return j.logsAway(t, req, out)
	case t.record != nil:
		if err = j.JobsServer.Logs(req, out); errs.Has(err, errs.NotFound) {
			err = errs.E(errs.NotFound, "", "", "the output of job %s is no longer kept", t.name())
		}
		return err
	}
	return j.JobsServer.Logs(req, out)
}

// whyJSON is the answer of Why for a job that has no placement to explain.
type whyJSON struct {
	Job    ids.Job    `json:"job"`
	State  string     `json:"state"`
	Code   string     `json:"code,omitempty"`
	Reason string     `json:"reason"`
	Start  *time.Time `json:"likely_start,omitempty"`
	Advice string     `json:"advice,omitempty"`
	AtRisk string     `json:"at_risk,omitempty"`
}

func (j *jobs) Why(ctx context.Context, req *api.WhyRequest) (*api.WhyResponse, error) {
	t, queued, err := j.s.find(ctx, ids.Job(req.Job))
	if err == nil && !queued {
		return j.JobsServer.Why(ctx, req)
	}
	var e *api.QueueEntry
	var unsure string
	if err == nil {
		err = j.s.cfg.State.Snapshot(func(v state.View) error {
			e, unsure, err = j.s.dominant(v, t.id)
			return err
		})
	}
	if err != nil {
		return nil, err
	}
	if (e.State == api.QueueEntry_PENDING || e.Site != "" && !t.finished()) && len(t.sub.Request.Sites) > 0 {
		e.Text = strings.Join(append([]string{e.Text}, j.s.sites.Obstacles(ctx, ids.Job(e.Job))...), "; ")
	}
	text := whyText(t.name(), e, unsure, j.s.cfg.Clock.Wall())
	withPlacement := !t.finished() // the prices at its start say nothing about a job's end
	if req.Json {
		withPlacement = e.State != api.QueueEntry_SUSPENDED
	}
	moves := t.migrations()
	if !t.array && len(e.Nodes) > 0 && e.Site == "" && withPlacement {
		if placed, err := j.JobsServer.Why(ctx, req); err == nil && req.Json {
			return placed, nil
		} else if err == nil {
			text, moves = text+placed.Text, nil // that lists them
		}
	} else if r := t.record; r != nil && !t.array && len(r.Nodes) > 0 && e.Site == "" {
		children, _ := j.s.cfg.Home.ExplainSpread(ctx, r.Job, r.Nodes[0])
		text += children
	}
	if req.Json {
		w := whyJSON{Job: t.id, State: strings.ToLower(e.State.String()), Code: e.Reason, Reason: e.Text, Advice: e.Advice, AtRisk: e.AtRisk}
		if e.State == api.QueueEntry_PENDING && e.Start != nil {
			w.Start = new(e.Start.AsTime())
		}
		b, err := json.Marshal(w)
		if err == nil {
			text, err = home.AddMigrationsToJSON(string(b)+"\n", moves)
		}
		return &api.WhyResponse{Text: text}, err
	}
	return &api.WhyResponse{Text: api.Text(text + jobstate.DescribeMigrations(t.name(), moves))}, nil
}

// migrations returns the moves of a task, and none for an array.
func (t *target) migrations() []jobstate.Migration {
	switch {
	case t.active != nil:
		return t.active.Record.Migrations
	case t.record != nil:
		return t.record.Migrations
	}
	return nil
}

// dominant returns the entry that explains a job. For an array it is that of the pending tasks, else of an active one, else a summary.
// It also returns why the entry's start is unknown.
func (s *Server) dominant(v state.View, id ids.Job) (e *api.QueueEntry, unsure string, err error) {
	t, err := lookup(v, id)
	if err != nil {
		return nil, "", err
	}
	l := s.newLister(v, func(next *api.QueueEntry) error {
		if e == nil || next.State == api.QueueEntry_PENDING || next.AtRisk != "" {
			e = next
		}
		return nil
	})
	if !t.finished() {
		if err := l.load(); err != nil {
			return nil, "", err
		}
	}
	switch {
	case !t.array:
		e = l.task(&t)
	case !t.finished():
		err = l.submission(&t.sub, false, 0)
	case t.sub.Succeeded():
		e = &api.QueueEntry{State: api.QueueEntry_COMPLETED}
	default:
		e = &api.QueueEntry{State: api.QueueEntry_FAILED, Text: t.result().Text}
	}
	if t.pending { // the pending tasks of an array share one reason
		return e, l.reasons[t.sub.ID].Unsure, err
	}
	return e, l.reasons[ids.Job(e.GetJob())].Unsure, err
}

// whyText describes an entry in whole sentences.
func whyText(name string, e *api.QueueEntry, unsure string, now time.Time) string {
	var b strings.Builder
	state := strings.ReplaceAll(strings.ToLower(e.State.String()), "_", " ")
	switch {
	case e.Reason != "" && e.Text != "" && e.State != api.QueueEntry_ENDING:
		fmt.Fprintf(&b, "job %s %s.\n", name, e.Text)
	case e.State < api.QueueEntry_COMPLETED && e.Text == "":
		fmt.Fprintf(&b, "job %s is %s.\n", name, state)
	case e.State < api.QueueEntry_COMPLETED:
		fmt.Fprintf(&b, "job %s is %s: %s.\n", name, state, e.Text)
	case e.Text == "":
		fmt.Fprintf(&b, "job %s has ended (%s).\n", name, state)
	default:
		fmt.Fprintf(&b, "job %s has ended (%s): %s.\n", name, state, e.Text)
	}
	if e.State == api.QueueEntry_PENDING && len(e.Nodes) == 0 {
		if e.Start == nil && unsure != "" {
			fmt.Fprintf(&b, "Its start cannot be predicted, because %s.\n", unsure)
		} else if e.Start == nil {
			b.WriteString("Its start cannot be predicted.\n")
		} else if in := e.Start.AsTime().Sub(now).Round(time.Second); in > 0 {
			fmt.Fprintf(&b, "It will probably start in %v, at %s.\n", in, e.Start.AsTime().Local().Format("2006-01-02 15:04:05 MST"))
		}
	}
	if e.Advice != "" {
		fmt.Fprintf(&b, "Advice: %s.\n", e.Advice)
	}
	if e.AtRisk != "" {
		fmt.Fprintf(&b, "Its deadline is at risk: %s.\n", e.AtRisk)
	}
	return b.String()
}
