package home

import (
	"cmp"
	"context"
	"math"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// Admission is what a new job counts against its user's limit.
type Admission struct {
	Job       ids.Job
	UID       uint32
	MilliCPUs int64
	Memory    int64
	// Parent and Node are set if the job has the form of a gang's step. The user chooses both, so they prove nothing.
	Parent ids.Job
	Node   ids.Node
}

// AdmitFunc refuses a job that would exceed its user's limit. If release is not nil, the home calls it once it knows that the
// job has ended or will never start.
type AdmitFunc func(ctx context.Context, a Admission) (release func(started bool), err error)

// start admits a new job that states some CPUs and memory, and places it.
func (r *run) start(ctx context.Context, cpus float64, memory uint64) jobapi.Event {
	a := Admission{Job: r.l.Job, UID: r.l.UID, Memory: cmp.Or(int64(min(memory, math.MaxInt64)), r.l.Limits.Memory), MilliCPUs: cmp.Or(r.l.Limits.MilliCPUs, 1000)}
	if cpus > 0 {
		a.MilliCPUs = max(int64(math.Round(min(cpus, jobapi.MaxCPUs)*1000)), 1)
	}
	if r.l.Allocation != 0 || r.l.Parent != 0 && r.ask.On != "" && !r.ask.Detach && r.l.Limits.MilliCPUs > 0 {
		a.Parent = cmp.Or(r.l.Allocation, r.l.Parent)
		a.Node, _ = r.h.cfg.Resolve(r.ask.On) // place reports an unknown node
	}
	return r.admit(ctx, a, func(err error) jobapi.Event { return r.hindered(err, aMajority) }, func() jobapi.Event { return r.place(ctx) })
}

// admit returns the result of run if the job fits within its user's limit, and otherwise that of refused.
func (r *run) admit(ctx context.Context, a Admission, refused func(error) jobapi.Event, run func() jobapi.Event) jobapi.Event {
	if r.h.cfg.Admit == nil {
		return run()
	}
	release, err := r.h.cfg.Admit(ctx, a)
	if err != nil {
		return refused(err)
	}
	r.release = release
	ev := run()
	// ctx also ends with the daemon, which detached and started jobs survive.
	if ev.Ended && (ctx.Err() == nil || !r.begun && !r.ask.Detach && !(r.committed && r.callerAway(ctx))) {
		r.free()
	}
	return ev
}

// free returns the job's share of its user's limit. It precedes the news of the end, so the caller's next job finds the room.
func (r *run) free() {
	if r.release != nil {
		r.release(r.begun)
		r.release = nil
	}
}
