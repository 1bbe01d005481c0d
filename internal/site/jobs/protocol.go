package jobs

import (
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sched/queue"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// These methods are called on a host.
const (
	methodPoll    = "flock.poll"    // []order -> pollReply
	methodPrepare = "flock.prepare" // jobCopy -> prepareReply
	methodSignal  = "flock.signal"  // signalRequest -> nothing
	methodLogs    = "flock.logs"    // logPosition -> logsReply
)

// order lets a copy run, or stops it.
type order struct {
	Job  ids.Job `cbor:"1,keyasint"` // at home
	Copy ids.Job `cbor:"2,keyasint"`
	Stop bool    `cbor:"3,keyasint,omitempty"`
}

type copyStatus struct {
	Running bool                 `cbor:"1,keyasint,omitempty"`
	End     *queuestate.VisitEnd `cbor:"2,keyasint,omitempty"`
}

type pollReply struct {
	Copies []copyStatus        `cbor:"1,keyasint,omitempty"` // for each order
	Places int                 `cbor:"2,keyasint,omitempty"` // for further jobs
	Spare  []queuestate.Amount `cbor:"3,keyasint,omitempty"` // on each node
	Users  map[string]string   `cbor:"4,keyasint,omitempty"` // from the home's names to the host's
}

// take reserves room for a task, and reports whether there was any.
func (r *pollReply) take(need queuestate.Amount) bool {
	if r.Places <= 0 || !queue.TakeIdle(r.Spare, need) {
		return false
	}
	r.Places--
	return true
}

// jobCopy is all that a host learns of a job, and all that a home can choose.
type jobCopy struct {
	Visit   proto.Visit       `cbor:"1,keyasint"` // each bind comes From the name of a volume
	Name    string            `cbor:"2,keyasint,omitempty"`
	Argv    [][]byte          `cbor:"3,keyasint"`
	Env     [][]byte          `cbor:"4,keyasint,omitempty"`
	Cwd     []byte            `cbor:"5,keyasint"`
	Umask   uint32            `cbor:"6,keyasint,omitempty"`
	Rlimits []jobapi.Rlimit   `cbor:"7,keyasint,omitempty"`
	Script  []byte            `cbor:"8,keyasint,omitempty"`
	Batch   proto.Batch       `cbor:"9,keyasint"` // only its files, variables and signal
	Each    queuestate.Amount `cbor:"10,keyasint"`
	Time    time.Duration     `cbor:"11,keyasint,omitempty"`
	Labels  []jobstate.Label  `cbor:"12,keyasint,omitempty"`
}

type prepareReply struct {
	Copy    ids.Job `cbor:"1,keyasint,omitempty"`
	Refusal string  `cbor:"2,keyasint,omitempty"`
}

// maxBinds bounds the volumes of one job.
const maxBinds = 32

func (c *jobCopy) checkBinds() error {
	valid := len(c.Visit.Binds) > 0 && len(c.Visit.Binds) <= maxBinds
	for i, b := range c.Visit.Binds {
		valid = valid && state.ValidVolumeName(b.From) && b.At == path.Clean(b.At) && strings.HasPrefix(b.At, jobapi.Tree) &&
			len(b.At) < queuestate.MaxPath && !overlaps(c.Visit.Binds[:i], b.At)
	}
	if !valid {
		return errs.E(errs.Unauthorized, "", "", "the job's volumes are invalid")
	}
	return nil
}

func within(dir, file string) bool { return strings.HasPrefix(file+"/", dir+"/") }

func overlaps(binds []jobapi.Bind, dir string) bool {
	return slices.ContainsFunc(binds, func(b jobapi.Bind) bool { return within(b.At, dir) || within(dir, b.At) })
}

func (c *jobCopy) request() *api.SubmitRequest {
	b := &c.Batch
	req := &api.SubmitRequest{Name: c.Name, Argv: c.Argv, Env: c.Env, Cwd: c.Cwd, Umask: c.Umask & 0o777, Script: c.Script,
		Stdin: b.Input, Stdout: b.Output[0], Stderr: b.Output[1], Append: b.Append, SlurmVariables: b.Slurm, PbsVariables: b.PBS,
		Signal: int32(b.Signal), SignalBefore: durationpb.New(time.Duration(b.Before)), SignalScriptOnly: b.ScriptOnly, Labels: map[string]string{},
		Each: &api.Amount{MilliCpus: int64(c.Each.CPUs), MemoryBytes: c.Each.Memory, Resources: map[string]uint32{}},
		Time: durationpb.New(c.Time)} // also if it is 0, because a partition's default would end the job
	for _, r := range c.Each.Resources {
		req.Each.Resources[r.Name] = r.Count
	}
	for _, l := range c.Labels {
		req.Labels[l.Key] = l.Value
	}
	for _, l := range c.Rlimits {
		req.Rlimits = append(req.Rlimits, &api.ResourceLimit{Resource: int32(l.Resource), Soft: l.Cur, Hard: l.Max})
	}
	return req
}

// foreign makes another site's text safe to store and show.
func foreign(text string) string { return printable.String(api.Text(state.Cut(text, state.MaxText))) }
