package migrate

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/proto"
)

const (
	source, target ids.Node = 2, 3
	someMove                = 0x71
)

// ledger is the cluster state of one job, with its real rules.
type ledger struct {
	proto.Registry
	mu  sync.Mutex
	job jobstate.Job
}

func (l *ledger) Commit(_ context.Context, r jobstate.Job) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, no := l.job.Apply(r, r.Node); no != nil {
		return errs.E(no.Class, "", "", "%s", no.Why)
	}
	return nil
}

func (l *ledger) GetWithOffer(context.Context, ids.Job) (jobstate.Job, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.job, nil
}

// silentPeers is a network on which no node answers.
type silentPeers struct{ proto.RPC }

func (silentPeers) Call(context.Context, ids.Node, string, any, []byte, any) ([]byte, error) {
	return nil, errs.Unavailable.Err()
}

// frozenCopy is a job on its source after Yours. fate says what has become of its processes.
type frozenCopy struct {
	Source
	state  *ledger
	record jobstate.Job
	task   frozenTask
	fate   string
}

type frozenTask struct {
	driver.Live
	of   *frozenCopy
	done chan struct{}
}

func (t frozenTask) Done() <-chan struct{} { return t.done }

func (t frozenTask) Resume(context.Context) error {
	if t.of.fate == "" {
		t.of.fate = "resumed"
	}
	return nil
}

func (c *frozenCopy) Record() jobstate.Job         { return c.record }
func (c *frozenCopy) Update(f func(*jobstate.Job)) { f(&c.record) }
func (c *frozenCopy) Live() driver.Live            { return c.task }
func (c *frozenCopy) Save()                        {}
func (c *frozenCopy) OpenNetwork()                 {}
func (c *frozenCopy) MovedTo(*jobstate.Job)        { c.fate = "moved" }

func (c *frozenCopy) Kill(*proto.Ending) {
	c.fate = "killed"
	close(c.task.done)
}

func (c *frozenCopy) Offer(ctx context.Context, o jobstate.Offer) error {
	r := c.record
	r.Offer = &o
	return c.state.Commit(ctx, r)
}

func TestSourceKeepsItsCopyUntilTheOutcomeIsKnown(t *testing.T) {
	type report func(*jobstate.Job) // turns the record into the next report
	claims := func(c claim) report {
		return func(r *jobstate.Job) {
			r.Incarnation, r.Node, r.Move, r.Offer = 2, target, someMove, c.offer(source, someMove)
		}
	}
	withdraws := func(r *jobstate.Job) { r.Offer = nil }
	lost := func(r *jobstate.Job) { r.State = jobstate.Lost }
	placedOnSource := func(r *jobstate.Job) { r.Node = source }
	starts := func(r *jobstate.Job) { r.State = jobstate.Running }
	for name, c := range map[string]struct {
		started, unspent bool
		first, later     []report // an hour lies between them
		want             string
	}{
		"no claim":                          {want: "resumed"},
		"a claim, before Start":             {first: []report{claims(claimPending)}, want: "resumed"},
		"a start without Start":             {first: []report{claims(claimPending), withdraws}, want: "moved"},
		"a slow start":                      {started: true, first: []report{claims(claimPending)}, later: []report{withdraws}, want: "moved"},
		"a slow failure":                    {started: true, first: []report{claims(claimPending)}, later: []report{claims(claimReturned)}, want: "resumed"},
		"a refusal":                         {started: true, unspent: true, first: []report{claims(claimPending)}, want: "resumed"},
		"a loss":                            {started: true, first: []report{claims(claimPending)}, later: []report{lost}, want: "killed"},
		"the next run waits on the source":  {started: true, first: []report{claims(claimPending), lost, placedOnSource}, want: "killed"},
		"the next run starts on the source": {started: true, first: []report{claims(claimPending), lost, placedOnSource, starts}, want: "killed"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				record := jobstate.Job{ID: 1, Incarnation: 1, Node: source, State: jobstate.Running, Spec: jobstate.Spec{Restart: true}}
				state := &ledger{job: record}
				state.job.Offer = &jobstate.Offer{To: target, Move: someMove}
				apply := func(reports []report) {
					for _, change := range reports {
						r, _ := state.GetWithOffer(t.Context(), 1)
						change(&r)
						if err := state.Commit(t.Context(), r); err != nil {
							t.Fatal(err)
						}
					}
				}
				j := &frozenCopy{state: state, record: record}
				j.task = frozenTask{of: j, done: make(chan struct{})}
				h := (&Service{cfg: Config{Self: source, Registry: state, RPC: silentPeers{}, Log: slog.Default()}}).NewHandover(1, j)
				h.frozen = &frozen{doubt: true, said: true, started: c.started, settled: make(chan struct{})}

				apply(c.first)
				var resolving sync.WaitGroup
				resolving.Go(func() { h.resolve(t.Context(), nil, someMove, c.unspent) })
				if time.Sleep(time.Hour); h.Busy() != (c.later != nil) {
					t.Fatalf("after an hour the copy is frozen: %v", h.Busy())
				}
				apply(c.later)
				if resolving.Wait(); j.fate != c.want {
					t.Errorf("the copy is %s, want %s", j.fate, c.want)
				}
				if now := state.job; c.want == "resumed" && (now.Node != source || now.Incarnation != j.record.Incarnation || now.Runs() != 1) {
					t.Errorf("the job runs as %+v, and is recorded as %+v", j.record, now)
				}
			})
		})
	}
}
