package queueserver

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"hash/fnv"
	"path/filepath"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/queue"
)

const (
	// submitLimit bounds a submission, including the flush that precedes it.
	submitLimit = time.Minute
	// capacityWait is how long a submission that fits no node waits for nodes that have only just started to declare their capacity.
	capacityWait = 10 * time.Second
	// recordWait is how long a dependency may take to appear in the cluster state: nodes report the jobs of unum run after their start.
	recordWait = time.Second
)

// Submit implements api.QueueServer.
func (s *Server) Submit(ctx context.Context, req *api.SubmitRequest) (*api.SubmitResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, submitLimit)
	defer cancel()
	began := clock.Now()
	resp := &api.SubmitResponse{}
	sub, l, err := s.build(ctx, req, &resp.Remarks)
	if err != nil {
		return nil, err
	}
	if id, err := s.cfg.State.View().Repeated(sub); !errs.Has(err, errs.NotFound) { // a repetition
		return &api.SubmitResponse{Job: uint64(id)}, err
	}
	if sub.Request.After, err = s.dependencies(ctx, req.After); err != nil {
		return nil, err
	}
	if err := s.admit(ctx, sub); err != nil {
		return nil, err
	}
	if len(req.Script) > 0 && !req.TestOnly {
		path, err := s.storeScript(ctx, l.UID, l.GID, req.Script)
		if err != nil {
			return nil, errs.Wrap(err, "store the script", "")
		}
		sub.Script, l.Program.Path = filepath.Base(path), []byte(path)
	}
	cmd := queuestate.Submit{Submission: *sub, Launch: wire.MustMarshal(l)}
	if err := checkSize(&cmd); err != nil {
		return nil, err
	}
	if !req.TestOnly {
		if err := s.cfg.Secure(ctx, began); err != nil {
			return nil, errs.Wrap(err, "flush the job's files", "")
		}
	}
	var id ids.Job
	if sub.Request.Deadline != 0 {
		ask := promiseRequest{Submit: cmd, TestOnly: req.TestOnly}
		if id, err = s.promise(ctx, ask); errs.Has(err, errs.Permission) && s.cfg.RequireAdmin(ctx, "exceed the fair share with a deadline") == nil {
			ask.Admin = true
			id, err = s.promise(ctx, ask)
		}
	} else if !req.TestOnly {
		id, err = s.propose(ctx, &cmd)
	}
	resp.Job = uint64(id)
	return resp, err
}

func (s *Server) propose(ctx context.Context, c *queuestate.Submit) (ids.Job, error) {
	res, err := s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Submit: c}))
	if err != nil {
		return 0, err
	}
	return res.FirstJob, nil
}

// build checks a request and returns its submission, without dependencies, and its launch specification, without the script.
// It adds to remarks what the submitter should know.
func (s *Server) build(ctx context.Context, req *api.SubmitRequest, remarks *[]string) (*queuestate.Submission, *proto.Launch, error) {
	sub := &queuestate.Submission{Home: s.cfg.Self, Name: req.Name, Argv: jobstate.CutArgv(req.Argv, queuestate.ShownArgv), Cwd: req.Cwd,
		Limit: req.ArrayLimit, Output: [2][]byte{req.Stdout, req.Stderr}, Tags: labels(req.Tags), Program: programOf(req), Held: req.Held}
	var err error
	if sub.Request, err = s.request(req); err != nil {
		return nil, nil, err
	}
	if sub.Array, err = ranges(req.Array); err != nil {
		return nil, nil, err
	}
	switch {
	case len(req.Token) == 0:
		rand.Read(sub.Token[:])
	case len(req.Token) == len(sub.Token):
		sub.Token = [16]byte(req.Token)
	default:
		return nil, nil, errs.E(errs.Invalid, "", "", "the token has %d bytes, want %d", len(req.Token), len(sub.Token))
	}
	if err := checkFiles(req); err != nil {
		return nil, nil, err
	}
	if req.Priority > 0 {
		if err := s.cfg.RequireAdmin(ctx, "raise a job's priority"); errs.Has(err, errs.Permission) {
			return nil, nil, errs.E(errs.Permission, "", "", "only an administrator may raise a priority above 0")
		} else if err != nil {
			return nil, nil, err
		}
	}
	l, err := s.cfg.Home.Prepare(ctx, api.LocalPeer(ctx), ask(req))
	if err != nil {
		return nil, nil, err
	}
	if err := s.addMounts(ctx, &sub.Request, l, req.Mounts); err != nil {
		return nil, nil, err
	}
	if err := s.addSecrets(ctx, l, req.Secrets); err != nil {
		return nil, nil, err
	}
	sub.UID = l.UID
	if err := s.applySettings(ctx, sub, req, remarks); err != nil {
		return nil, nil, err
	}
	l.Timeout, l.Program.Env = sub.Request.Time, s.withMPIDefault(l.Program.Env)
	l.Restart = &jobstate.Demand{Labels: sub.Request.Labels, NotOn: sub.Request.NotOn, Memory: uint64(sub.Request.Each.Memory)}
	l.Wants = l.Restart
	l.Batch = &proto.Batch{Output: sub.Output, Input: req.Stdin, Append: req.Append, Slurm: req.SlurmVariables, PBS: req.PbsVariables,
		Signal: int(req.Signal), Before: int64(req.SignalBefore.AsDuration()), ScriptOnly: req.SignalScriptOnly, Interactive: req.Interactive}
	if l.Root != nil && l.Root.Processor != "" {
		sub.Request.Processor = l.Root.Processor
	} else if l.Program.IsWasm() {
		sub.Request.Processor = "" // only a label restricts it
	}
	return sub, l, cmp.Or(s.addSites(ctx, sub, l, req.Sites), sub.Check())
}

// withMPIDefault returns an environment with the cluster's default of srun --mpi, in place of an inherited one.
func (s *Server) withMPIDefault(env [][]byte) [][]byte {
	prefix := []byte(jobapi.MPIDefaultVariable + "=")
	env = slices.DeleteFunc(slices.Clone(env), func(e []byte) bool { return bytes.HasPrefix(e, prefix) })
	if k, err := s.cfg.State.View().Get(jobapi.MPIDefaultSetting); err == nil && !slices.Contains(k.Value, 0) {
		env = append(env, append(prefix, bytes.TrimSpace(k.Value)...))
	}
	return env
}

// programOf identifies a program across submissions. The arguments count up to the first that is no option, because the
// program is often an interpreter, as in sh -c COMMAND.
func programOf(req *api.SubmitRequest) uint64 {
	h := fnv.New64a()
	h.Write(req.Script)
	for i, a := range req.Argv {
		if h.Write(append([]byte{0}, a...)); i > 0 && (len(a) == 0 || a[0] != '-') {
			break
		}
	}
	return h.Sum64()
}

// admit refuses a submission that no node could ever run. If it has a deadline, admit chooses its partition.
func (s *Server) admit(ctx context.Context, submitted *queuestate.Submission) (refusal error) {
	sub := *submitted
	sub.Request.Deadline = 0 // the leader decides on that
	wait, cancel := context.WithTimeout(ctx, capacityWait)
	defer cancel()
	s.await(wait, func() (bool, error) {
		in := queue.Inputs{Now: s.now(), Nodes: s.nodes()}
		if in.Queue.Capacities, refusal = s.cfg.State.View().Capacities(); refusal != nil {
			return true, nil
		}
		if refusal = addQuota(&in, s.cfg.State.View(), sub.UID); refusal != nil {
			return true, nil
		}
		if in.Settings, _, refusal = s.cfg.State.View().QueueSettings(); refusal != nil {
			return true, nil
		}
		expected := false
		for id, n := range in.Nodes {
			if !slices.ContainsFunc(in.Queue.Capacities, func(c queuestate.Capacity) bool { return c.Node == id }) {
				expected = expected || n.Status != queue.Down
				delete(in.Nodes, id)
			}
		}
		if _, refusal = queue.Admit(&in, &sub); len(in.Nodes) == 0 {
			refusal = errs.E(errs.Unavailable, "", "", "no node has declared its capacity yet").WithRemedy("unum status")
		}
		if refusal == nil && submitted.Request.Deadline != 0 {
			form, _ := queue.FirstForm(&in, &sub) // Admit has found one
			submitted.Request.Partitions = form.Request.Partitions
		}
		return refusal == nil || !expected, nil
	})
	return refusal
}

// dependencies resolves a request's dependencies, and refuses those that are unknown.
func (s *Server) dependencies(ctx context.Context, after []*api.Dependency) ([]queuestate.Dependency, error) {
	if len(after) == 0 {
		return nil, nil
	}
	if len(after) > queuestate.MaxAfter {
		return nil, errs.E(errs.TooLarge, "", "", "the job has %d dependencies; the limit is %d", len(after), queuestate.MaxAfter)
	}
	s.sync(ctx)
	wait, cancel := context.WithTimeout(ctx, recordWait)
	defer cancel()
	var out []queuestate.Dependency
	var refusal error
	s.await(wait, func() (bool, error) {
		refusal = s.cfg.State.Snapshot(func(v state.View) error {
			for _, a := range after[len(out):] {
				d, err := dependency(v, a)
				if err != nil {
					return err
				}
				out = append(out, d)
			}
			return nil
		})
		return !errs.Has(refusal, errs.NotFound), nil
	})
	return out, refusal
}

func dependency(v state.View, a *api.Dependency) (queuestate.Dependency, error) {
	d := queuestate.Dependency{Job: ids.Job(a.Job), When: queuestate.Condition(a.Condition), Delay: int64(a.Delay.AsDuration())}
	if a.Condition < api.Dependency_OK || a.Condition > api.Dependency_CORRESPONDING {
		return d, errs.E(errs.Invalid, "", "", "unknown condition %d of a dependency", a.Condition)
	}
	if a.Index != nil {
		sub, err := v.Submission(d.Job)
		if err != nil && !errs.Has(err, errs.NotFound) {
			return d, err
		}
		task, ok := sub.TaskAt(*a.Index)
		if sub.ID != d.Job || len(sub.Array) == 0 || !ok {
			return d, errs.E(errs.NotFound, "", "", "the job depends on job %d_%d, which is unknown", a.Job, *a.Index).WithRemedy("unum queue --all")
		}
		d.Job = sub.JobOf(task)
	}
	_, err := EndOf(v, d.Job)
	if errs.Has(err, errs.NotFound) {
		err = errs.E(errs.NotFound, "", "", "the job depends on job %d, which is unknown", a.Job).WithRemedy("unum queue --all")
	}
	return d, err
}

// Change implements api.QueueServer.
func (s *Server) Change(ctx context.Context, req *api.ChangeQueueRequest) (*api.ChangeQueueResponse, error) {
	op, ok := map[api.ChangeQueueRequest_Op]queuestate.Op{api.ChangeQueueRequest_HOLD: queuestate.OpHold, api.ChangeQueueRequest_RELEASE: queuestate.OpRelease,
		api.ChangeQueueRequest_CANCEL: queuestate.OpCancel, api.ChangeQueueRequest_REQUEUE: queuestate.OpRequeue}[req.Op]
	if !ok {
		return nil, errs.E(errs.Invalid, "", "", "unknown operation %d", req.Op)
	}
	indexes, err := ranges(req.Indexes)
	if err != nil {
		return nil, err
	}
	t, queued, err := s.find(ctx, ids.Job(req.Job))
	if err == nil && !queued {
		err = errs.E(errs.NotFound, "", "", "job %d is not in the queue", req.Job).WithRemedy("unum queue")
	}
	if err == nil {
		err = s.change(ctx, &t, op, indexes)
	}
	return &api.ChangeQueueResponse{}, err
}

// change proposes a change for the caller of the control API.
func (s *Server) change(ctx context.Context, t *target, op queuestate.Op, indexes queuestate.Ranges) error {
	by, err := s.actor(ctx, t)
	if err != nil {
		return err
	}
	c := queuestate.Change{Op: op, Job: t.id, Indexes: indexes, By: by}
	if verb := map[queuestate.Op]string{queuestate.OpCancel: "cancelled", queuestate.OpRequeue: "requeued"}[op]; verb != "" {
		c.Why = verb + " by " + s.userName(api.Peer(ctx).UID)
	}
	_, err = s.cfg.State.Do(ctx, state.QueueCommand(queuestate.Command{Change: &c}))
	return err
}

// actor returns the owner's UID if the caller of the control API owns a job, and 0 for an administrator. It refuses others.
func (s *Server) actor(ctx context.Context, t *target) (uint32, error) {
	if p := api.Peer(ctx); p.UID == t.sub.UID || slices.Contains(p.Also, t.sub.UID) {
		return t.sub.UID, nil
	}
	err := s.cfg.RequireAdmin(ctx, "change another user's job")
	if errs.Has(err, errs.Permission) {
		err = errs.E(errs.Permission, "", "", "job %s belongs to another user", t.name())
	}
	return 0, err
}
