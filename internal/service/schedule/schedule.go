// Package schedule serves the Schedules service of the control API, and starts the runs that are due while this node
// leads the cluster state. Package schedulestate holds the record and the rules.
//
// Invariants:
//   - One compare-and-swap marks a planned time as used and submits its job, so no retry or former leader repeats it.
//   - A snapshot is recorded before it is taken. Taking it is idempotent, so the next leader completes the run.
//
// Failures: without a quorum nothing runs. A run that fails is recorded in its schedule, and is not repeated.
package schedule

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
	_ "time/tzdata" // any node can become the leader, even one without zone files

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/service/schedule/cron"
	"github.com/unum-os/unum/internal/service/schedulestate"
)

// Config holds the dependencies of a Server.
type Config struct {
	Log     *slog.Logger
	Store   owned.Store
	Volumes Volumes
	// Prepare checks the caller's job, and returns what submits it.
	Prepare func(context.Context, *api.SubmitRequest) (*queuestate.Submit, error)
	// Now returns the time on which most voters agree.
	Now func(context.Context) (time.Time, error)
}

// Server implements api.SchedulesServer.
type Server struct {
	api.UnimplementedSchedulesServer
	cfg Config

	entries    atomic.Pointer[[]entry] // of the local replica; never modified
	refreshing sync.Mutex              // guards revision
	revision   uint64                  // of entries
	taking     sync.Map                // keys of the schedules whose snapshots this node is taking
	workers    *sync.WaitGroup         // of the current term
}

// New creates the Server.
func New(cfg Config) *Server {
	s := &Server{cfg: cfg}
	s.entries.Store(new([]entry))
	return s
}

// entry is a decoded schedule.
type entry struct {
	schedulestate.Schedule
	object state.Object
	expr   *cron.Expr // nil if this node cannot read the schedule; Problem then says why
}

func decode(o state.Object) entry {
	e := entry{object: o}
	err := wire.Unmarshal(o.Value, &e.Schedule)
	if err == nil {
		e.expr, err = parse(e.When, e.Zone)
	}
	if err != nil {
		e.Problem = "it cannot be read: " + errs.Line(err)
	}
	return e
}

func (e *entry) encode() state.Object {
	o := e.object
	o.Value = wire.MustMarshal(e.Schedule)
	return o
}

// LoadZone returns the time zone of that name, if a schedule may use it.
func LoadZone(zone string) (*time.Location, error) {
	loc, err := time.LoadLocation(zone)
	if err != nil || zone == "" || zone == "Local" || zone == "localtime" { // those differ between nodes
		return nil, errs.E(errs.Invalid, "", "", "unknown time zone %.80q: want a name such as Europe/Berlin or UTC", zone)
	}
	return loc, nil
}

func parse(when, zone string) (*cron.Expr, error) {
	loc, err := LoadZone(zone)
	if err != nil {
		return nil, err
	}
	return cron.Parse(when, loc)
}

// submission returns the job of the last run. Class NotFound: it has left the queue's history.
func (e *entry) submission(v state.View) (queuestate.Submission, error) {
	id, err := v.Repeated(&queuestate.Submission{UID: e.Job.Submission.UID, Token: e.Last.Token})
	if err != nil {
		return queuestate.Submission{}, err
	}
	return v.Submission(id)
}

// Failing names the schedules that have a problem, as USER/NAME. It does not wait for other nodes.
func (s *Server) Failing() (names []string) {
	if s.refresh() != nil {
		return nil // the leader's round reports it
	}
	for _, e := range *s.entries.Load() {
		if e.Problem != "" && !e.isBackup() { // those have their own condition
			names = append(names, s.cfg.Store.Owner(e.object.Owner)+"/"+owned.Name(e.object))
		}
	}
	return names
}
