package slurm

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cli/queueview"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
)

// daemon serves a fixed queue, and records the requests that would change it.
type daemon struct {
	api.UnimplementedQueueServer

	mu        sync.Mutex
	entries   []*api.QueueEntry
	requests  []string
	submitted *api.SubmitRequest
	keys      map[string]*api.Key
	site      *api.SiteResponse
	onChange  func() // may be nil
}

// Jobs for which Change fails.
const (
	forbiddenJob = 31
	endingJob    = 32 // it ends just before the request
)

func serve(t *testing.T, entries ...*api.QueueEntry) *daemon {
	d, path := &daemon{entries: entries, site: new(api.SiteResponse), keys: map[string]*api.Key{}}, filepath.Join(t.TempDir(), "socket")
	t.Setenv("UNUM_SOCKET", path)
	s, calls := socket.New(socket.Config{Path: path, Log: slog.New(slog.NewTextHandler(io.Discard, nil))}), api.NewServer(0)
	s.HandleHTTP2(calls.Serve)
	api.RegisterQueueServer(calls, d)
	api.RegisterJobsServer(calls, jobsServer{daemon: d})
	api.RegisterRecordServer(calls, recordServer{daemon: d})
	api.RegisterNodeServer(calls, nodeServer{daemon: d})
	done := make(chan error, 1)
	go func() { done <- s.Run(t.Context()) }()
	t.Cleanup(func() { <-done })
	testenv.Await(t, "the daemon listens", func() bool {
		c, err := socket.Connect(t.Context(), path)
		return err == nil && c.Close() == nil
	})
	return d
}

func (d *daemon) locked(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

// take returns the recorded requests, and forgets them.
func (d *daemon) take() (requests []string) {
	d.locked(func() { requests, d.requests = d.requests, nil })
	slices.Sort(requests)
	return requests
}

func (d *daemon) List(req *api.ListQueueRequest, stream grpc.ServerStreamingServer[api.ListQueueResponse]) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, e := range d.entries {
		wanted := e.End == nil || req.Since != nil && !e.End.AsTime().Before(req.Since.AsTime())
		if len(req.Jobs) > 0 {
			wanted = slices.Contains(req.Jobs, e.Job) || slices.Contains(req.Jobs, e.Submission)
		}
		if wanted && (len(req.Uids) == 0 || slices.Contains(req.Uids, e.Uid)) {
			if e = proto.CloneOf(e); !req.Steps {
				e.Steps = nil
			}
			if err := stream.Send(&api.ListQueueResponse{Entries: []*api.QueueEntry{e}}); err != nil {
				return err
			}
		}
	}
	return nil
}

func (d *daemon) Change(_ context.Context, req *api.ChangeQueueRequest) (*api.ChangeQueueResponse, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.onChange != nil {
		d.onChange()
	}
	switch req.Job {
	case forbiddenJob:
		return nil, errs.E(errs.Permission, "", "", "it belongs to another user")
	case endingJob:
		d.entries[slices.IndexFunc(d.entries, func(e *api.QueueEntry) bool { return e.Job == req.Job })].State = api.QueueEntry_COMPLETED
		return nil, errs.E(errs.Invalid, "", "", "it has ended")
	}
	d.requests = append(d.requests, fmt.Sprintf("%v %d [%s]", req.Op, req.Job, queueview.Spell(req.Indexes)))
	return &api.ChangeQueueResponse{}, nil
}

func (d *daemon) Submit(_ context.Context, req *api.SubmitRequest) (*api.SubmitResponse, error) {
	d.locked(func() { d.submitted = req })
	return &api.SubmitResponse{Job: 7}, nil
}

func (d *daemon) Nodes(context.Context, *api.QueueNodesRequest) (*api.QueueNodesResponse, error) {
	node := func(host, status string, used int64) *api.QueueNode {
		return &api.QueueNode{Node: uint64(host[len(host)-1] - '0'), Host: host, Status: status, Capacity: &api.Amount{MilliCpus: 8000, MemoryBytes: 16 << 30}, Allocated: &api.Amount{MilliCpus: used}}
	}
	gpu := node("gamma", "up", 8000)
	gpu.Capacity.Resources, gpu.Labels = map[string]uint32{"gpu": 2, "gpu:a100": 2}, map[string]string{"rack": "a|b", "cpu": "epyc"}
	drained := node("n04", "drained", 1000)
	drained.Reason = "bad fan"
	return &api.QueueNodesResponse{Nodes: []*api.QueueNode{node("n01", "up", 0), node("n02", "up", 0), node("n03", "up", 2500),
		drained, node("n05", "down", 0), gpu}}, nil
}

func (d *daemon) Site(context.Context, *api.SiteRequest) (site *api.SiteResponse, err error) {
	d.locked(func() { site = d.site })
	return site, nil
}

// record notes a request as JSON with sorted keys.
func (d *daemon) record(req proto.Message) {
	var value any
	text, _ := protojson.Marshal(req)
	json.Unmarshal(text, &value)
	text, _ = json.Marshal(value)
	d.locked(func() { d.requests = append(d.requests, string(text)) })
}

func (d *daemon) ChangeSite(_ context.Context, req *api.ChangeSiteRequest) (*api.ChangeSiteResponse, error) {
	if d.record(req); req.GetPartition().GetClosed() {
		return &api.ChangeSiteResponse{Remarks: []string{"a remark of the daemon"}}, nil
	}
	return &api.ChangeSiteResponse{}, nil
}

func (d *daemon) Update(_ context.Context, req *api.UpdateJobRequest) (*api.UpdateJobResponse, error) {
	if req.Job == forbiddenJob {
		return nil, errs.E(errs.Permission, "", "", "it belongs to another user")
	}
	d.record(req)
	return &api.UpdateJobResponse{}, nil
}

type nodeServer struct {
	api.UnimplementedNodeServer
	daemon *daemon
}

func (s nodeServer) Undrain(_ context.Context, req *api.UndrainRequest) (*api.UndrainResponse, error) {
	s.daemon.record(req)
	return &api.UndrainResponse{}, nil
}

func (nodeServer) Loads(context.Context, *api.LoadsRequest) (*api.LoadsResponse, error) {
	return &api.LoadsResponse{Loads: []*api.Load{{Node: 3, Runnable: 2.5, MemoryTotal: 16 << 30, MemoryUsed: 6 << 30}}}, nil
}

func sampleSite() *api.SiteResponse {
	at := func(year int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(year, 3, 4, 9, 0, 0, 0, time.UTC))
	}
	return &api.SiteResponse{
		Partitions: []*api.Partition{
			{Name: "everything", AllNodes: true, Closed: true, Down: true, Nodes: []string{"n01", "n02", "n03", "n04", "n05", "gamma"}},
			{Name: "gpu", Nodes: []string{"n03", "gamma"}, Groups: []string{"ml"}, MaxNodes: 1, MaxTime: durationpb.New(48 * time.Hour)},
			{Name: "unum", Default: true, Nodes: []string{"n01", "n02", "n03"}, MaxTime: durationpb.New(time.Hour), DefaultTime: durationpb.New(10 * time.Minute)}},
		Licenses: []*api.License{{Name: "matlab", Total: 4, Used: 1}},
		Reservations: []*api.Reservation{
			{Name: "course", Nodes: []string{"n01", "n03"}, Start: at(2098), End: at(2099), Users: []string{"ada", "bob"}},
			{Name: "root_1", Nodes: []string{"n02"}, Start: at(2020), Users: []string{"root"}}},
	}
}

type recordServer struct {
	api.UnimplementedRecordServer
	daemon *daemon
}

func (s recordServer) Get(_ context.Context, req *api.GetRequest) (resp *api.GetResponse, err error) {
	s.daemon.locked(func() { resp = &api.GetResponse{Key: s.daemon.keys[req.Key]} })
	if resp.Key == nil {
		return nil, errs.E(errs.NotFound, "", "", "there is no such key")
	}
	return resp, nil
}

func (s recordServer) Put(_ context.Context, req *api.PutRequest) (*api.PutResponse, error) {
	d := s.daemon
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.onChange != nil {
		d.onChange()
	}
	mod := d.keys[req.Key].GetMod()
	if req.Expect != nil && *req.Expect == 0 && mod != 0 {
		return nil, errs.E(errs.Exists, "", "", "the key exists")
	} else if req.Expect != nil && *req.Expect != mod {
		return nil, errs.E(errs.Stale, "", "", "the key has changed")
	}
	d.keys[req.Key] = &api.Key{Value: req.Value, Mod: mod + 1}
	d.requests = append(d.requests, fmt.Sprintf("PUT %s %s", req.Key, req.Value))
	return &api.PutResponse{}, nil
}

type jobsServer struct {
	api.UnimplementedJobsServer
	daemon *daemon
}

func (s jobsServer) Kill(_ context.Context, req *api.KillRequest) (*api.KillResponse, error) {
	s.daemon.locked(func() {
		s.daemon.requests = append(s.daemon.requests, fmt.Sprintf("SIGNAL %d to %d %v %d", req.Signal, req.Job, req.Target, req.Step))
	})
	return &api.KillResponse{}, nil
}

// sampleQueue has a job in each state. Those that ended in 2099 count as recent, and the one of 2020 does not.
func sampleQueue() []*api.QueueEntry {
	at := func(year, hour int) *timestamppb.Timestamp {
		return timestamppb.New(time.Date(year, 3, 4, hour, 5, 6, 0, time.UTC))
	}
	entry := func(id uint64, name string, state api.QueueEntry_State, more *api.QueueEntry) *api.QueueEntry {
		e := &api.QueueEntry{Job: id, Submission: id, Name: name, State: state, Uid: 61001, User: "ada", NodeCount: 1,
			Argv: [][]byte{[]byte("/unum/job.sh")}, Cwd: []byte("/unum"), Each: &api.Amount{MilliCpus: 1000}, Submitted: at(2020, 1)}
		if state != api.QueueEntry_PENDING && state != api.QueueEntry_CANCELLED {
			e.Nodes, e.Start, e.Elapsed, e.Starts = []string{"n01"}, at(2020, 2), durationpb.New(65*time.Second), 1
		}
		if state >= api.QueueEntry_COMPLETED {
			e.End = at(2099, 3)
		}
		proto.Merge(e, more)
		return e
	}
	task := func(index uint32) *api.QueueEntry {
		return &api.QueueEntry{Submission: 12, Index: &index, ArrayLimit: 8, Stdout: []byte("out-%A_%a")}
	}
	return []*api.QueueEntry{
		entry(5, "old", api.QueueEntry_COMPLETED, &api.QueueEntry{End: at(2020, 3), Cpu: durationpb.New(61500 * time.Millisecond), PeakBytes: 5 << 20}),
		entry(10, "simulation", api.QueueEntry_RUNNING, &api.QueueEntry{Nodes: []string{"n02", "n03"}, NodeCount: 3,
			Each:      &api.Amount{MilliCpus: 4000, MemoryBytes: 4 << 30, Resources: map[string]uint32{"gpu": 1}},
			TimeLimit: durationpb.New(50 * time.Hour), Elapsed: durationpb.New(3700 * time.Second), Stdout: []byte("slurm-%j.out"),
			Steps: []*api.Step{{Number: 70, Name: "sim", State: api.Step_RUNNING, Tasks: 12, Cpus: 12, NodeCount: 3, Nodes: []string{"n01", "n02", "n03"}, Start: at(2099, 1)}},
			Tags: map[string]string{"partition": "gpu", "account": "lab", "comment": "first try", "ntasks": "12",
				submit.ScriptTag: "/unum/sim/job.sh", submit.LineTag: "sbatch -p gpu job.sh"}}),
		entry(11, "a|b\x1b[2J\nc", api.QueueEntry_PENDING, &api.QueueEntry{Reason: "dependency", After: []*api.Dependency{{Job: 10}}}),
		entry(12, "fit", api.QueueEntry_PENDING, &api.QueueEntry{Reason: "array-limit", ArrayLimit: 8, Indexes: []*api.IndexRange{{First: 3, Last: 6}}}),
		entry(13, "fit", api.QueueEntry_COMPLETED, task(1)),
		entry(14, "fit", api.QueueEntry_RUNNING, task(2)),
		entry(20, "größenwahn", api.QueueEntry_PENDING, &api.QueueEntry{Reason: "resources", Start: at(2099, 4), Submitted: at(2021, 1)}),
		entry(21, "run-1", api.QueueEntry_FAILED, &api.QueueEntry{Code: 2, Cpu: durationpb.New(10 * time.Second), PeakBytes: 9 << 20, Steps: []*api.Step{
			{Name: "prepare", State: api.Step_COMPLETED, Tasks: 1, Cpus: 1, NodeCount: 1, Nodes: []string{"n01"}, Start: at(2020, 2), End: at(2020, 3), Cpu: durationpb.New(time.Second)},
			{Number: 1, Name: "solve", State: api.Step_FAILED, Code: 7, Tasks: 4, Cpus: 8, NodeCount: 2, Nodes: []string{"n01", "n02"}, Start: at(2020, 3), End: at(2020, 5),
				Cpu: durationpb.New(7 * time.Second), PeakBytes: 8 << 20}}}),
		entry(22, "run-1", api.QueueEntry_OUT_OF_MEMORY, &api.QueueEntry{Signal: 9}),
		entry(23, "run-1", api.QueueEntry_CANCELLED, nil),
		entry(24, "run-1", api.QueueEntry_PENDING, &api.QueueEntry{Reason: "held", Licenses: map[string]uint32{"matlab": 2}, Reservation: "course",
			Begin: at(2098, 1), Mail: &api.Mail{To: "ada@example.org", End: true}, NoRestart: true, Singleton: true, AfterAnyOf: true,
			After: []*api.Dependency{{Job: 10, Condition: api.Dependency_STARTED, Delay: durationpb.New(time.Hour)}}}),
		entry(forbiddenJob, "other", api.QueueEntry_SUSPENDED, &api.QueueEntry{Uid: 61002, User: "bob", Reason: "preempted"}),
		entry(endingJob, "last", api.QueueEntry_ENDING, &api.QueueEntry{Uid: 61002, User: "bob"}),
	}
}
