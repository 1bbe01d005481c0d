package block

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// repeatedHolders is how many nodes one get asks repeatedly at most.
	repeatedHolders = 3
	// busyAtMost is how long a holder that seems dead may only be busy.
	busyAtMost = time.Minute
)

// repeater keeps asking a block's unresponsive holders while a get searches the other nodes. In a large, busy cluster
// that search takes minutes, and the holders answer much sooner.
type repeater struct {
	rd      *reader
	name    ids.BlockName
	buf     *[ids.MaxBlock]byte
	results chan<- getResult // has room for repeatedHolders more
	holders []ids.Node       // computed on first use
	started []ids.Node
	asking  atomic.Int32 // how many of them have not answered yet
}

// start begins to ask those of the nodes that should have a copy or a shard.
func (r *repeater) start(ctx context.Context, nodes ...ids.Node) {
	for _, n := range nodes {
		if r.holders == nil {
			place := r.rd.cfg.Placement()
			order := place.Order(r.name)
			r.holders = order[:min(len(order), max(repeatedHolders, place.Widest()))]
		}
		if len(r.started) < repeatedHolders && slices.Contains(r.holders, n) && !slices.Contains(r.started, n) && r.mayBeBusy(n) {
			r.started = append(r.started, n)
			r.asking.Add(1)
			if !r.rd.tasks.start(func() { defer r.asking.Add(-1); r.ask(ctx, n) }) {
				r.asking.Add(-1)
			}
		}
	}
}

func (r *repeater) mayBeBusy(n ids.Node) bool {
	cfg := &r.rd.cfg
	return n != cfg.Self && (cfg.DeadFor == nil || cfg.Alive(n) || cfg.DeadFor(n) < busyAtMost)
}

func (r *repeater) ask(ctx context.Context, n ids.Node) {
	for clock.Sleep(ctx, r.rd.times.backoff) {
		data, shards, err := r.rd.getFrom(ctx, n, r.name, r.buf)
		if err == nil {
			r.results <- getResult{node: n, data: data, shards: shards, repeated: true}
		}
		if !errs.Unanswered(err) {
			return
		}
	}
}
