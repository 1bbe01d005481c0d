package queueserver

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// This file converts between the control API's messages and the queue's records.

// request returns the demands of a submission, without its dependencies.
func (s *Server) request(req *api.SubmitRequest) (r queuestate.Request, err error) {
	r = queuestate.Request{
		Each: amountOf(req.Each), Nodes: max(req.Nodes, 1), Exclusive: req.Exclusive, Time: int64(req.Time.AsDuration()), Labels: labels(req.Labels),
		Singleton: req.Singleton, Priority: req.Priority, Retries: req.Retries, NoRestart: req.NoRestart || req.Interactive, Preemptible: req.Preemptible,
		Checkpoints: req.CheckpointEvery.AsDuration() != 0, Interactive: req.Interactive, Movable: movableOf(req),
		Licenses: counts(req.Licenses), Reservation: req.Reservation, AnyOf: req.AfterAnyOf && len(req.After) > 0,
	}
	r.Processor = cmp.Or(jobapi.ProcessorOf(r.Labels), s.cfg.Scheduler.Processor)
	for _, l := range req.Layouts {
		if !r.Checkpoints && req.Deadline == nil { // a gang has no checkpoints, and a promise is for particular nodes
			r.Layouts = append(r.Layouts, queuestate.Layout{Nodes: l.Nodes, Each: amountOf(l.Each), Env: l.Env})
		}
	}
	if req.SplitTasks > 0 && !r.Checkpoints && req.Deadline == nil {
		r.Split = &queuestate.Split{Count: req.SplitTasks, Nodes: req.SplitNodes, CPUs: queuestate.CPUs(req.SplitEach.GetMilliCpus()), Memory: req.SplitEach.GetMemoryBytes()}
	}
	if r.On, err = s.resolve(req.On); err != nil {
		return r, err
	}
	if r.NotOn, err = s.resolve(req.NotOn); err != nil {
		return r, err
	}
	if _, err = api.ToPatience(req.Patience); err != nil {
		return r, err
	}
	if r.Begin, err = instant(req.Begin); err != nil {
		return r, err
	}
	if r.Deadline, err = instant(req.Deadline); err != nil {
		return r, err
	}
	switch {
	case r.Checkpoints && (r.Nodes > 1 || len(r.Each.Resources) > 0):
		err = errs.E(errs.Invalid, "", "", "a job with several nodes or named resources cannot be checkpointed")
	case r.Interactive && (len(req.Array) > 0 || r.Checkpoints || r.Preemptible || r.Retries > 0):
		err = errs.E(errs.Invalid, "", "", "an interactive job cannot be an array, have checkpoints or run again")
	case req.Signal < 0 || req.Signal > maxSignal || req.SignalBefore.AsDuration() < 0:
		err = errs.E(errs.Invalid, "", "", "signal %d at %v before the time limit: want a signal from 1 to %d and a time that is not negative", req.Signal, req.SignalBefore.AsDuration(), maxSignal)
	}
	return r, err
}

// amountOf returns a demand. GPUs of a type count as GPUs too.
func amountOf(a *api.Amount) queuestate.Amount {
	return queuestate.Amount{CPUs: cmp.Or(queuestate.CPUs(a.GetMilliCpus()), queuestate.CPU), Memory: a.GetMemoryBytes(),
		Resources: queuestate.WithGPUs(counts(a.GetResources()))}
}

func counts(m map[string]uint32) (out []queuestate.Resource) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		if m[name] > 0 {
			out = append(out, queuestate.Resource{Name: name, Count: m[name]})
		}
	}
	return out
}

func countsToAPI(list []queuestate.Resource) (out map[string]uint32) {
	if len(list) > 0 {
		out = map[string]uint32{}
	}
	for _, r := range list {
		out[api.Text(r.Name)] = r.Count
	}
	return out
}

// maxSignal is Linux's highest signal number.
const maxSignal = 64

func (s *Server) resolve(names []string) (nodes []ids.Node, err error) {
	for _, name := range names {
		n, err := s.cfg.Resolve(name)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes, nil
}

// maxPattern bounds the pattern of an input or output file, in bytes, like a path.
const maxPattern = 4096

// checkFiles refuses a request whose directory, script or file patterns no node could use.
func checkFiles(req *api.SubmitRequest) error {
	switch {
	case len(req.Cwd) == 0 || req.Cwd[0] != '/':
		return errs.E(errs.Invalid, "", "", "the working directory must be an absolute path")
	case len(req.Script) > maxScript:
		return errs.E(errs.TooLarge, "", "", "the script has %d bytes; the limit is %d", len(req.Script), maxScript)
	case max(len(req.Stdin), len(req.Stdout), len(req.Stderr)) > maxPattern:
		return errs.E(errs.TooLarge, "", "", "the name of an input or output file exceeds %d bytes", maxPattern)
	}
	return nil
}

// ask returns the request of unum run that starts the same program.
func ask(req *api.SubmitRequest) *jobapi.Ask {
	patience, _ := api.ToPatience(req.Patience) // request has checked it
	a := &jobapi.Ask{Program: jobapi.Program{Argv: req.Argv, Env: req.Env, Cwd: req.Cwd, Umask: int(req.Umask), Spread: req.Spread},
		Detach: true, Restart: true, Patience: patience, Movable: movableOf(req), Name: req.Name, Timeout: int64(req.Time.AsDuration()), Every: int64(req.CheckpointEvery.AsDuration()),
		Root: cmp.Or(req.Root, jobapi.RootHere), Fixed: req.RootIsImage}
	for _, l := range req.Rlimits {
		a.Program.Rlimits = append(a.Program.Rlimits, jobapi.Rlimit{Resource: int(l.Resource), Cur: l.Soft, Max: l.Hard})
	}
	return a
}

func labels(m map[string]string) (out []jobstate.Label) {
	for _, k := range slices.Sorted(maps.Keys(m)) {
		out = append(out, jobstate.Label{Key: k, Value: m[k]})
	}
	return out
}

func ranges(in []*api.IndexRange) (out queuestate.Ranges, err error) {
	for _, r := range in {
		if r.Last < r.First {
			return nil, errs.E(errs.Invalid, "", "", "the range of indexes %d-%d ends before it begins", r.First, r.Last)
		}
		step := max(r.Step, 1)
		out = append(out, queuestate.Range{First: r.First, Last: r.Last - (r.Last-r.First)%step, Step: step})
	}
	return out, nil
}

func rangesToAPI(in queuestate.Ranges) (out []*api.IndexRange) {
	for _, r := range in {
		out = append(out, &api.IndexRange{First: r.First, Last: r.Last, Step: r.Step})
	}
	return out
}

func amountToAPI(a queuestate.Amount) *api.Amount {
	return &api.Amount{MilliCpus: int64(a.CPUs), MemoryBytes: a.Memory, Resources: countsToAPI(a.Resources)}
}

// instant returns a time in Unix nanoseconds, or 0 for none.
func instant(t *timestamppb.Timestamp) (int64, error) {
	if t == nil {
		return 0, nil
	}
	if t.Seconds <= 0 || t.Seconds >= math.MaxInt64/int64(time.Second) {
		return 0, errs.E(errs.Invalid, "", "", "the time %v is outside the years 1970 to 2262", t.AsTime())
	}
	return t.AsTime().UnixNano(), nil
}

// bound is instant for a bound of a query, where any time is meaningful.
func bound(t *timestamppb.Timestamp) int64 {
	const most = math.MaxInt64/int64(time.Second) - 1
	return min(max(t.GetSeconds(), 0), most)*int64(time.Second) + int64(t.GetNanos())
}

func timeToAPI(ns int64) *timestamppb.Timestamp {
	if ns == 0 {
		return nil
	}
	return timestamppb.New(time.Unix(0, ns))
}

func durationToAPI(ns int64) *durationpb.Duration {
	if ns == 0 {
		return nil
	}
	return durationpb.New(time.Duration(ns))
}
