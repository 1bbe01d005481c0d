package step

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
)

const (
	// callLimit bounds one request to the daemon. A job that was frozen meanwhile repeats it.
	callLimit = 30 * time.Second
	// callPause is the pause before a request is repeated. A checkpoint fails if it finds a connection open.
	callPause = 250 * time.Millisecond
	// leastAway is how long a step waits for a daemon that does not answer, unless the patience is longer.
	leastAway = time.Minute
)

// call sends a request that may be repeated to the daemon, and returns its answer. It waits as long as the job is being
// moved or checkpointed. It counts pauses, so a time in which the job was frozen does not count.
func call(verb string, req any) ([]byte, error) {
	once := func() ([]byte, error) {
		ctx, cancel := context.WithTimeout(context.Background(), callLimit)
		defer cancel()
		c, err := socket.Dial(ctx, socket.Path())
		if err != nil {
			return nil, err
		}
		defer c.Close()
		return c.Call(ctx, verb, wire.MustMarshal(req))
	}
	for away := time.Duration(0); ; time.Sleep(callPause) {
		answer, err := once()
		switch {
		case errs.Has(err, errs.Stale):
			continue
		case errs.Has(err, errs.Timeout):
			away += callLimit
		case errs.Has(err, errs.Unavailable), errs.Has(err, errs.Busy):
			away += callPause
		default:
			return answer, err
		}
		if away > max(leastAway, socket.Patience(socket.Path(), 0)) {
			return nil, err
		}
	}
}

// register makes this process a step of its job, and returns the function that reports the step's end.
func (a *Allocation) register(s *shape, parts []*part, command string, relays bool) (end func(outcome), err error) {
	p := parts[0]
	r := jobapi.StepReport{Step: jobstate.Step{Number: uint32(p.Step), Name: jobstate.CutStepName(cmp.Or(p.Name, filepath.Base(command))),
		State: jobstate.StepRunning, Tasks: uint32(s.tasks), NodeCount: uint32(len(parts)), Relays: relays}}
	for i, p := range parts {
		if r.Step.CPUs += uint32(s.parts[i].cpus); len(a.Hosts) > 1 {
			r.Hosts = append(r.Hosts, p.Host)
		}
	}
	if os.Getenv("UNUM_JOB") == "" { // the variables are not those of a job of Unum
		return func(outcome) {}, nil
	}
	if _, err := call(jobapi.VerbStep, r); err != nil {
		return nil, fmt.Errorf("cannot create the step: %s", errs.Line(err))
	}
	return func(o outcome) {
		if _, err := call(jobapi.VerbStep, jobapi.StepReport{Step: o.step(r.Step.Number)}); err != nil {
			complain("cannot record the end of step %d: %s", r.Step.Number, errs.Line(err))
		}
	}, nil
}

// signalRanks has the daemon signal the tasks that mpirun has started, and reports whether it has found any.
func signalRanks(step int, sig syscall.Signal) bool {
	_, err := call(jobapi.VerbStep, jobapi.StepReport{Step: jobstate.Step{Number: uint32(step)}, Signal: int(sig)})
	if errs.Has(err, errs.IO) {
		complain("%s", errs.Line(err))
		return true
	}
	return err == nil
}

// outcome is how a group ended.
type outcome struct {
	code     int  // the highest exit code, as a shell gives it
	signaled bool // it stands for a signal
	timeout  bool
	aborted  bool // by a task's PMI request
}

// note adds the end of a member.
func (o *outcome) note(code int, signaled bool) {
	if code > o.code {
		o.code, o.signaled = code, signaled
	}
}

func (o outcome) step(number uint32) jobstate.Step {
	s := jobstate.Step{Number: number, State: jobstate.StepFailed, Code: int32(o.code)}
	if o.signaled { // Slurm has such a step as cancelled, whoever sent the signal
		s.State, s.Code, s.Signal = jobstate.StepCancelled, 0, int32(o.code-jobapi.CodeSignal)
	}
	if o.timeout {
		s.State = jobstate.StepTimeout
	} else if o.code == 0 {
		s.State = jobstate.StepCompleted
	}
	return s
}
