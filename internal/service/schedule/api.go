package schedule

import (
	"context"
	"fmt"
	"path"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

// maxRecord bounds a new schedule, in bytes. It leaves room for what its runs add.
const maxRecord = state.MaxObject / 2

// Add implements api.SchedulesServer.
func (s *Server) Add(ctx context.Context, req *api.AddScheduleRequest) (resp *api.AddScheduleResponse, err error) {
	wanted, err := s.build(ctx, req)
	if err != nil {
		return nil, errs.Wrap(err, "add schedule", "")
	}
	edit := func(c *state.ObjectChange) error {
		e := wanted
		e.object, resp = c.Object, &api.AddScheduleResponse{Created: c.Object.Mod == 0}
		if !resp.Created {
			if !req.Replace {
				return errs.E(errs.Exists, "", "", "you already have a schedule %s", owned.Name(c.Object)).WithRemedy("--replace, or another --name")
			}
			old := decode(c.Object)
			e.inherit(old)
			resp.Changed, resp.Warning = differences(&old, &e), e.abandons(old)
		}
		if c.Object, resp.Schedule = e.encode(), s.show(e); len(c.Object.Value) > maxRecord {
			return errs.E(errs.TooLarge, "", "", "the command and its environment exceed %d KiB", maxRecord>>10)
		}
		return nil
	}
	if req.DryRun {
		err = edit(&state.ObjectChange{Object: wanted.object})
	} else {
		err = s.cfg.Store.Change(ctx, "add", "", owned.Name(wanted.object), edit)
	}
	return resp, err
}

// build checks a request, and returns a schedule that has never run.
func (s *Server) build(ctx context.Context, req *api.AddScheduleRequest) (e entry, err error) {
	e.When, e.Zone, e.Volume, e.Keep = strings.Join(strings.Fields(req.When), " "), req.Zone, req.Volume, req.Keep
	if e.expr, err = parse(e.When, e.Zone); err != nil {
		return e, err
	}
	if e.object, err = s.chooseName(ctx, req); err != nil {
		return e, err
	}
	if err := s.checkBackup(ctx, req); err != nil {
		return e, err
	}
	e.User, e.Backup, e.Alone = s.cfg.Store.Users.UserName(e.object.Owner), req.Backup, req.Alone
	switch {
	case req.Job == nil && req.Volume != "":
		err = s.checkSnapshots(ctx, req)
	case req.Job != nil && req.Volume == "" && req.Keep == 0 && !req.Alone:
		req.Job.Name = owned.Name(e.object)
		if e.Digests, err = digests(req.Job); err == nil {
			e.Job, err = s.cfg.Prepare(ctx, req.Job)
		}
	default:
		err = errs.E(errs.Invalid, "", "", "want either a command, or --snapshot and --keep")
	}
	if err != nil {
		return e, err
	}
	now, err := s.cfg.Now(ctx)
	e.Progress = schedulestate.Progress{Created: now.Unix(), Cursor: now.Unix()}
	return e, err
}

// chooseName returns the named object, or else an unused one that is named after the command or volume.
func (s *Server) chooseName(ctx context.Context, req *api.AddScheduleRequest) (state.Object, error) {
	if req.Name != "" {
		return s.cfg.Store.Get(ctx, "", req.Name)
	}
	if req.Replace {
		return state.Object{}, errs.E(errs.Invalid, "", "", "--replace needs --name")
	}
	base := req.Volume
	if argv := req.Job.GetArgv(); len(argv) > 0 {
		base = path.Base(string(argv[0]))
	}
	if owned.CheckName(fmt.Sprint(base, "-", state.MaxObjects)) != nil {
		base = "schedule"
	}
	o, err := s.cfg.Store.Get(ctx, "", base)
	for n := 2; err == nil && o.Mod != 0; n++ {
		o, err = s.cfg.Store.Get(ctx, "", fmt.Sprint(base, "-", n))
	}
	return o, err
}

func (s *Server) checkSnapshots(ctx context.Context, req *api.AddScheduleRequest) error {
	switch _, rights, err := s.cfg.Store.Caller(ctx); {
	case err != nil:
		return err
	case !rights.Admin():
		return errs.E(errs.Permission, "", "", "only an administrator may schedule snapshots")
	case req.Keep < 1 || req.Keep >= meta.MaxSnapshots: // the new one is taken before the oldest is deleted
		return errs.E(errs.Invalid, "", "", "--snapshot needs --keep with a number from 1 to %d", meta.MaxSnapshots-1)
	}
	version, err := s.cfg.Store.State.View().Version()
	if err == nil && req.Alone {
		err = version.Require(clusterversion.NestedSchedules)
	}
	if err != nil {
		return err
	}
	if schedulestate.IsPattern(req.Volume) {
		_, err := matching(ctx, s.cfg.Volumes, req.Volume, leavesOutNested(req.Alone, version))
		return err
	}
	_, err = s.cfg.Volumes.ListSnapshots(ctx, &api.ListSnapshotsRequest{Volume: req.Volume})
	return err
}

// inherit takes over the history of the schedule that e replaces.
func (e *entry) inherit(old entry) {
	e.Tag = old.Tag                     // another pattern may match the same volumes
	e.Progress.Used = old.Progress.Used // both expressions may have a time that has just run
	if e.When == old.When && e.Zone == old.Zone && e.Backup == old.Backup {
		e.Progress = old.Progress
	}
	if e.Volume == old.Volume {
		e.Requested, e.Last, e.Skipped, e.Problem, e.Made = old.Requested, old.Last, old.Skipped, old.Problem, old.Made
	}
}

// abandons returns a warning if e does not rotate all snapshots of the schedule that it replaces. They stay, because the
// new rule says nothing about them.
func (e *entry) abandons(old entry) string {
	const remedy = "; list them with unum volume snapshots, and delete them with unum volume snapshot --delete"
	switch pattern := schedulestate.IsPattern(old.Volume); {
	case e.Volume == old.Volume && !(pattern && e.Alone && !old.Alone), len(old.Made) == 0 && (!pattern || old.Tag == 0):
		return ""
	case pattern && schedulestate.IsPattern(e.Volume):
		return fmt.Sprintf("the schedule no longer deletes its earlier snapshots of volumes that do not match %q", e.Volume) + remedy
	}
	return fmt.Sprintf("the schedule no longer deletes its earlier snapshots of %q", old.Volume) + remedy
}

func (s *Server) show(e entry) *api.Schedule {
	out := &api.Schedule{Name: owned.Name(e.object), User: api.Text(s.cfg.Store.Owner(e.object.Owner)), Uid: e.object.Owner,
		When: e.When, Zone: e.Zone, Volume: e.Volume, Keep: e.Keep, Alone: e.Alone, Skipped: e.Skipped, Problem: api.Text(e.Problem)}
	if e.expr != nil {
		out.Next = &timestamppb.Timestamp{Seconds: e.Progress.Next(e.expr)}
	}
	if r := e.Last; r.Result != "" {
		out.Last = &api.ScheduleRun{Planned: &timestamppb.Timestamp{Seconds: r.Planned}, Result: string(r.Result), Job: r.Job, Snapshot: r.Snapshot.Name}
	}
	if e.Requested { // the previous result must not pass for that of this run
		out.Last = &api.ScheduleRun{Result: "waiting"}
	}
	if e.Job == nil {
		return out
	}
	out.Argv, out.Dir = e.Job.Submission.Argv, e.Job.Submission.Cwd
	if sub, err := e.submission(s.cfg.Store.State.View()); err == nil && e.Last.Result == schedulestate.Running {
		if out.Last.Job = uint64(sub.ID); sub.Active == 0 && !sub.Finished() {
			out.Last.Result = "waiting"
		}
	}
	return out
}

// List implements api.SchedulesServer.
func (s *Server) List(ctx context.Context, _ *api.ListSchedulesRequest) (*api.ListSchedulesResponse, error) {
	objects, err := s.cfg.Store.List(ctx)
	resp := &api.ListSchedulesResponse{}
	for _, o := range objects {
		resp.Schedules = append(resp.Schedules, s.show(decode(o)))
	}
	return resp, err
}

// Run implements api.SchedulesServer.
func (s *Server) Run(ctx context.Context, req *api.ScheduleRequest) (*api.ScheduleResponse, error) {
	return &api.ScheduleResponse{}, s.cfg.Store.Change(ctx, "run", req.User, req.Name, func(c *state.ObjectChange) error {
		if err := s.cfg.Store.MustExist(c.Object); err != nil {
			return err
		}
		e := decode(c.Object)
		switch {
		case e.expr == nil:
			return errs.E(errs.Corrupt, "", "", "%s", e.Problem)
		case e.Requested || e.Last.Result == schedulestate.Running:
			return errs.E(errs.Busy, "", "", "the previous run of %s has not ended", req.Name).WithRemedy("unum schedule list")
		}
		e.Requested = true
		c.Object = e.encode()
		return nil
	})
}

// Remove implements api.SchedulesServer.
func (s *Server) Remove(ctx context.Context, req *api.ScheduleRequest) (*api.ScheduleResponse, error) {
	return &api.ScheduleResponse{}, s.cfg.Store.Change(ctx, "remove", req.User, req.Name, func(c *state.ObjectChange) error {
		c.Delete = true
		return s.cfg.Store.MustExist(c.Object)
	})
}
