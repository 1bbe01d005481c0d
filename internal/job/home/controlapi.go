package home

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	protobuf "google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/inproc"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/migrate"
	"github.com/unum-os/unum/internal/job/proto"
)

// listPart is how many bytes of jobs one message of a list holds at least, but
// for the last: far below what a message may hold, with the longest job there is.
const listPart = 1 << 20

// jobsAPI is the service Jobs of the control API.
type jobsAPI struct {
	api.UnimplementedJobsServer
	h *Home
}

func (a *jobsAPI) List(req *api.ListJobsRequest, out grpc.ServerStreamingServer[api.ListJobsResponse]) error {
	ps := a.h.ps(out.Context(), req.All, proto.ListReq{Moves: req.Moves})
	part, size := &api.ListJobsResponse{}, 0
	for i := range ps.Jobs {
		j := a.h.Shown(&ps.Jobs[i])
		part.Jobs = append(part.Jobs, j)
		if size += protobuf.Size(j); size < listPart {
			continue
		}
		if err := out.Send(part); err != nil {
			return err
		}
		part, size = &api.ListJobsResponse{}, 0
	}
	part.RecordProblem = api.Text(ps.Record)
	for _, n := range ps.Silent {
		part.Silent = append(part.Silent, uint64(n))
	}
	return out.Send(part)
}

func (a *jobsAPI) Kill(ctx context.Context, req *api.KillRequest) (*api.KillResponse, error) {
	if req.Signal < 0 || req.Signal > 64 {
		return nil, errs.E(errs.Invalid, "", "", "signal %d: want 0 to 64", req.Signal)
	}
	if req.Target < api.KillRequest_DEFAULT || req.Target > api.KillRequest_STEP {
		return nil, errs.E(errs.Invalid, "", "", "unknown target %d of a signal", req.Target)
	}
	if req.Target != api.KillRequest_DEFAULT {
		return &api.KillResponse{}, a.h.Signal(ctx, proto.SignalReq{Job: ids.Job(req.Job), Signal: int(req.Signal), UID: a.user(ctx, req.Job), Target: proto.Target(req.Target), Step: req.Step})
	}
	return &api.KillResponse{}, a.h.Kill(ctx, ids.Job(req.Job), int(req.Signal), a.user(ctx, req.Job))
}

func (a *jobsAPI) Forget(ctx context.Context, req *api.ForgetRequest) (*api.ForgetResponse, error) {
	return &api.ForgetResponse{}, a.h.Forget(ctx, ids.Job(req.Job), a.user(ctx, req.Job))
}

func (a *jobsAPI) Wait(ctx context.Context, req *api.WaitRequest) (*api.WaitResponse, error) {
	rec, err := a.h.Wait(ctx, ids.Job(req.Job))
	if err != nil {
		return nil, err
	}
	return &api.WaitResponse{Job: a.h.Shown(&proto.JobInfo{Record: rec, CPU: rec.CPU})}, nil
}

func (a *jobsAPI) Logs(req *api.LogsRequest, out grpc.ServerStreamingServer[api.LogsResponse]) error {
	return a.h.SendLogs(out.Context(), req, a.user(out.Context(), req.Job), out.Send)
}

// SendLogs answers a request of the control API for a user.
func (h *Home) SendLogs(ctx context.Context, req *api.LogsRequest, uid uint32, send func(*api.LogsResponse) error) error {
	has := &seen{incarnation: ids.Incarnation(req.Incarnation), at: [2]int64{int64(req.Stdout), int64(req.Stderr)}}
	return h.output(ctx, ids.Job(req.Job), uid, req.Follow, has, func(fd int, data []byte) error {
		piece := &api.LogsResponse{Fd: int32(fd), Data: data, Incarnation: uint64(has.incarnation)}
		if fd == 0 {
			piece.Stdout, piece.Stderr = uint64(has.at[0]), uint64(has.at[1])
		}
		return send(piece)
	})
}

func (a *jobsAPI) Why(ctx context.Context, req *api.WhyRequest) (*api.WhyResponse, error) {
	text, err := a.h.Why(ctx, ids.Job(req.Job), req.Json)
	return &api.WhyResponse{Text: api.Text(text)}, err
}

func (a *jobsAPI) Migrate(ctx context.Context, req *api.MigrateRequest) (*api.MigrateResponse, error) {
	w := Wish{Job: ids.Job(req.Job), UID: a.user(ctx, req.Job), Method: migrate.Method(req.Method)}
	if w.Reason = fmt.Sprintf("requested by user %d", w.UID); w.UID == 0 {
		w.Reason = "requested by root"
	}
	if w.Method != "" && w.Method != migrate.Straight && w.Method != migrate.PreCopy && w.Method != migrate.Lazy {
		return nil, errs.E(errs.Invalid, "", "", "method %q: want %s, %s or %s", req.Method[:min(len(req.Method), 32)], migrate.PreCopy, migrate.Straight, migrate.Lazy)
	}
	var err error
	if req.To != "" {
		if w.To, err = a.h.cfg.Resolve(req.To); err != nil {
			return nil, err
		}
	}
	m, err := a.h.Migrate(ctx, w)
	if err != nil {
		return nil, err
	}
	return m.ToAPI(), nil
}

// user returns who asks about a job.
func (a *jobsAPI) user(ctx context.Context, job uint64) uint32 {
	p := api.Peer(ctx)
	return a.h.actingOn(ctx, ids.Job(job), p.UID, p.Also)
}

func asker(ctx context.Context) inproc.Who {
	p := api.Peer(ctx)
	return inproc.Who{UID: p.UID, GID: p.GID, Groups: p.Groups, Also: p.Also}
}

func (a *jobsAPI) Checkpoint(ctx context.Context, req *api.CheckpointRequest) (*api.CheckpointResponse, error) {
	c, err := a.h.Save(ctx, asker(ctx), ids.Job(req.Job), string(req.Dir))
	return a.h.checkpointShown(&c), err
}

func (a *jobsAPI) ShowCheckpoint(ctx context.Context, req *api.CheckpointRequest) (*api.CheckpointResponse, error) {
	c, err := a.h.cfg.Shelf.Show(ctx, asker(ctx), checkpoint.Named{Path: string(req.Dir), Job: ids.Job(req.Job)})
	return a.h.checkpointShown(&c), err
}

func (a *jobsAPI) Restore(ctx context.Context, req *api.RestoreRequest) (*api.RestoreResponse, error) {
	j, warnings, err := a.h.Restore(ctx, asker(ctx), checkpoint.Named{Path: string(req.Dir), Job: ids.Job(req.Job)}, req.On, req.Force)
	resp := &api.RestoreResponse{Job: uint64(j.Record.ID), Node: uint64(j.Record.Node), Warnings: warnings}
	if r := j.Record.Local.Resumed; r != nil {
		resp.Files, resp.Text = int64(r.Files), r.String()
	}
	return resp, err
}

func checkpointToAPI(c *checkpoint.Info) *api.CheckpointResponse {
	p := &api.CheckpointResponse{Dir: []byte(c.Path), Job: uint64(c.Job), Uid: c.UID, Number: c.Number, Time: timestamppb.New(time.Unix(0, c.Time)), Node: uint64(c.Node),
		Argv: jobstate.CutArgv(c.Record.Spec.Argv, proto.KeptArgv), MemoryBytes: c.Memory, AddedBytes: c.Added, Freeze: durationpb.New(c.Freeze), Changed: int64(c.Since.Files), Doubt: api.Text(c.Since.Doubt), Gone: api.Text(c.Since.Gone),
		Warnings: c.Warnings}
	_, p.StoredBytes = c.Size()
	for _, path := range c.Since.Paths {
		p.ChangedPaths = append(p.ChangedPaths, []byte(path))
	}
	return p
}

// ToAPI returns a job as the API shows it.
func ToAPI(j *proto.JobInfo) *api.Job {
	r := &j.Record
	p := &api.Job{
		Id: uint64(r.ID), Incarnation: uint64(r.Incarnation), Home: uint64(r.Home), Node: uint64(r.Node),
		Uid: r.Spec.UID, Argv: r.Spec.Argv, Cwd: r.Spec.Cwd, State: api.Job_State(r.State), Code: int32(r.Code), Signal: int32(r.Signal),
		Detached: r.Spec.Detached, Name: api.Text(r.Spec.Name), Start: timestamppb.New(time.Unix(0, r.Start)),
		Cpu: durationpb.New(time.Duration(j.CPU)), RssBytes: j.RSS, Text: api.Text(r.Text), Parent: uint64(r.Local.Parent), Past: api.Text(r.Past), Stopped: j.Stopped,
		Address: r.Local.Net.LANAddress(),
		Moves:   r.Moves, Moving: j.Moving, Movable: j.Movable, Obstacle: api.Text(j.Obstacle), Checkpoints: r.Local.Saves, Unsaved: api.Text(r.Local.Unsaved), Stranded: api.Text(r.Local.Stranded),
	}
	if r.End != 0 {
		p.End = timestamppb.New(time.Unix(0, r.End))
	}
	return p
}
