package dispatch

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/cluster/stateclient"
	"github.com/unum-os/unum/internal/job/agent"
)

// freshLimit bounds the read barrier before a job lookup. After it, the local replica is used as it is.
const freshLimit = 2 * time.Second

// jobRange is how many job ids a node takes at a time: one proposal in a
// thousand commands.
const jobRange = 1000

// Registry implements agent.Registry on the cluster state.
type Registry struct {
	state  *stateclient.Client
	log    *slog.Logger
	Outbox *agent.Outbox

	Recorded func(jobstate.Job) // receives each acknowledged report; set it before Outbox runs

	fetch chan struct{} // semaphore of one

	mu         sync.Mutex
	next, last ids.Job // ids left: next..last-1
}

// NewRegistry returns a Registry. The caller runs its Outbox.
func NewRegistry(r *stateclient.Client, log *slog.Logger) *Registry {
	g := &Registry{state: r, log: log, fetch: make(chan struct{}, 1)}
	g.Outbox = agent.NewOutbox(g.report, log)
	return g
}

// NewID gives the next id of the range, and fetches another when it is used up.
func (g *Registry) NewID(ctx context.Context) (ids.Job, error) {
	if id, ok := g.take(); ok {
		return id, nil
	}
	select {
	case g.fetch <- struct{}{}:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	defer func() { <-g.fetch }()
	if id, ok := g.take(); ok { // another has fetched meanwhile
		return id, nil
	}
	res, err := g.state.Do(ctx, state.Command{GrantJobs: jobRange})
	if err != nil {
		return 0, err
	}
	g.SetRange(res.FirstJob+1, res.FirstJob+jobRange)
	return res.FirstJob, nil
}

// take gives the next id of the range, if there is one.
func (g *Registry) take() (ids.Job, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.next == g.last {
		return 0, false
	}
	g.next++
	return g.next - 1, true
}

// SetRange replaces the unused IDs with those from next up to, but excluding, end.
func (g *Registry) SetRange(next, end ids.Job) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.next, g.last = next, end
}

// Put queues a report, which is retried until the cluster state acknowledges it.
func (g *Registry) Put(r jobstate.Job) { g.Outbox.Put(r) }

func (g *Registry) report(ctx context.Context, rs []jobstate.Job) error {
	res, err := g.state.Do(ctx, state.Report(rs...))
	if err != nil {
		return err
	}
	for i, no := range res.Jobs {
		if err := no.Error("", ""); err != nil && !errs.Has(err, errs.Stale) { // stale: it knows better already
			g.log.Warn("the cluster state rejected a job update", "job", rs[i].ID, "state", rs[i].State.String(), "err", err)
		} else if g.Recorded != nil {
			g.Recorded(rs[i])
		}
	}
	return nil
}

// Commit reports a job and waits for the acknowledgement.
func (g *Registry) Commit(ctx context.Context, r jobstate.Job) error {
	res, err := g.state.Do(ctx, state.Report(r))
	if err != nil {
		return err
	}
	return res.Jobs[0].Error("", "")
}

// Forget deletes the record of a job that has ended.
func (g *Registry) Forget(ctx context.Context, id ids.Job) error {
	_, err := g.state.Do(ctx, state.Command{DropJob: id})
	return err
}

// Get returns a job's record.
func (g *Registry) Get(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	j, err := g.GetWithOffer(ctx, id)
	j.Offer = nil // a caller that reports the job again must not renew the offer
	return j, err
}

// GetWithOffer returns a job's record with its standing offer.
func (g *Registry) GetWithOffer(ctx context.Context, id ids.Job) (jobstate.Job, error) {
	if r, ok := g.Outbox.Get(id); ok && !r.Spec.Restart {
		return r, nil
	}
	// Not behind what was known when the question was asked, if that can be had.
	ctx, cancel := context.WithTimeout(ctx, freshLimit)
	defer cancel()
	g.state.Sync(ctx)
	return g.state.View().Job(id)
}

// List returns all recorded jobs, updated with the queued reports.
func (g *Registry) List(ctx context.Context) ([]jobstate.Job, error) {
	ctx, cancel := context.WithTimeout(ctx, freshLimit)
	defer cancel()
	g.state.Sync(ctx)
	out, err := g.state.View().Jobs()
	if err != nil {
		return nil, err
	}
	at := map[ids.Job]int{}
	for i := range out {
		at[out[i].ID] = i
		out[i].Offer = nil // as in Get
	}
	for _, r := range g.Outbox.List() {
		if i, ok := at[r.ID]; r.Spec.Restart {
			continue
		} else if !ok {
			out = append(out, r)
		} else if r.Supersedes(&out[i]) {
			out[i] = r
		}
	}
	return out, nil
}
