package agent

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// outboxBatch bounds the records told at once, and outboxBytes the size of those
// that are big: a proposal of bounded size. A single one may be bigger.
const (
	outboxBatch = 256
	outboxBytes = 512 << 10
	// outboxLimit bounds one telling, outboxLast the one that is tried when the
	// daemon stops.
	outboxLimit = 10 * time.Second
	outboxLast  = time.Second
	// outboxFirst is the pause after a telling that failed; it doubles up to
	// outboxMost.
	outboxFirst = 100 * time.Millisecond
	outboxMost  = 5 * time.Second
)

// Outbox keeps what the record must be told until it has been told. Of several
// records of one job only the one that supersedes the others is kept, so a job
// that is over before its start was told costs one message. While the record
// cannot be told the outbox grows by one message for each job started.
type Outbox struct {
	tell func(ctx context.Context, rs []jobstate.Job) error
	log  *slog.Logger
	wake chan struct{}

	mu      sync.Mutex // guards what follows
	pending map[ids.Job]jobstate.Job
	order   []ids.Job
}

// NewOutbox returns an outbox; Run empties it. tell is called from one goroutine
// and is given a context with a deadline; it may be called again with what it
// was given before when it failed.
func NewOutbox(tell func(ctx context.Context, rs []jobstate.Job) error, log *slog.Logger) *Outbox {
	return &Outbox{tell: tell, log: log, wake: make(chan struct{}, 1), pending: map[ids.Job]jobstate.Job{}}
}

// Put adds r. It never blocks.
func (o *Outbox) Put(r jobstate.Job) {
	o.mu.Lock()
	old, ok := o.pending[r.ID]
	if !ok {
		o.order = append(o.order, r.ID)
	}
	if !ok || r.Supersedes(&old) {
		o.pending[r.ID] = r
	}
	o.mu.Unlock()
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// Get returns what is waiting to be told about id.
func (o *Outbox) Get(id ids.Job) (jobstate.Job, bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	r, ok := o.pending[id]
	return r, ok
}

// List returns everything that is waiting.
func (o *Outbox) List() []jobstate.Job {
	o.mu.Lock()
	defer o.mu.Unlock()
	out := make([]jobstate.Job, 0, len(o.pending))
	for _, r := range o.pending {
		out = append(out, r)
	}
	return out
}

// Run tells the record until ctx ends, then makes one last attempt.
func (o *Outbox) Run(ctx context.Context) error {
	pauses, failing := backoff.New(outboxFirst, outboxMost), false
	for {
		err := o.flush(ctx)
		var again <-chan time.Time
		if err != nil && ctx.Err() == nil {
			if !failing {
				o.log.Warn("cannot report jobs to the cluster state, retrying", "err", err)
			}
			again, failing = time.After(pauses.Next()), true
		} else {
			pauses.Reset()
			failing = false
		}
		wake := o.wake
		if again != nil {
			wake = nil
		}
		select {
		case <-wake:
		case <-again:
		case <-ctx.Done():
			last, cancel := context.WithTimeout(context.WithoutCancel(ctx), outboxLast)
			defer cancel()
			if err := o.flush(last); err != nil {
				o.log.Warn("cannot send the final job reports to the cluster state", "err", err)
			}
			return nil
		}
	}
}

func (o *Outbox) flush(ctx context.Context) error {
	for {
		o.mu.Lock()
		var batch []jobstate.Job
		bytes := 0
		for _, id := range o.order[:min(len(o.order), outboxBatch)] {
			r := o.pending[id]
			bytes += encodedSize(&r)
			if len(batch) > 0 && bytes > outboxBytes {
				break
			}
			batch = append(batch, r)
		}
		n := len(batch)
		o.mu.Unlock()
		if n == 0 {
			return nil
		}
		c, cancel := context.WithTimeout(ctx, outboxLimit)
		err := o.tell(c, batch)
		cancel()
		if err != nil {
			return err
		}
		o.mu.Lock()
		rest := o.order[n:]
		o.order = nil
		for i := range batch {
			id := batch[i].ID
			if now := o.pending[id]; now.Supersedes(&batch[i]) {
				o.order = append(o.order, id)
			} else {
				delete(o.pending, id)
			}
		}
		o.order = append(o.order, rest...)
		o.mu.Unlock()
	}
}

// encodedSize is what r takes in a message, but for some small numbers.
func encodedSize(r *jobstate.Job) int {
	n := len(r.Spec.Cwd) + len(r.Receipt) + len(r.Text) + len(r.Spec.Name)
	for i := range r.Steps {
		n += 64 + len(r.Steps[i].Name) + 2*len(r.Steps[i].Nodes)
	}
	for _, a := range r.Spec.Argv {
		n += len(a) + 8
	}
	return n
}
