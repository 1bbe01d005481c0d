package block

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

// repeatedHolders is how many nodes one get asks repeatedly at most.
const repeatedHolders = 3

// repeater keeps asking a block's unresponsive holders while a get searches the other nodes. In a large, busy cluster
// that search takes minutes, and the holders answer much sooner.
type repeater struct {
	c       *Client
	name    ids.BlockName
	buf     *[ids.MaxBlock]byte
	results chan<- getResult // has room for repeatedHolders more
	holders []ids.Node       // computed on first use
	started []ids.Node
}

// start begins to ask those of the nodes that should have a copy or a shard.
func (r *repeater) start(ctx context.Context, nodes ...ids.Node) {
	for _, n := range nodes {
		if r.holders == nil {
			place := r.c.cfg.Placement()
			order := place.Order(r.name)
			r.holders = order[:min(len(order), max(repeatedHolders, place.Widest()))]
		}
		if n != r.c.cfg.Self && len(r.started) < repeatedHolders && slices.Contains(r.holders, n) && !slices.Contains(r.started, n) {
			r.started = append(r.started, n)
			r.c.tasks.goes(func() { r.ask(ctx, n) })
		}
	}
}

func (r *repeater) ask(ctx context.Context, n ids.Node) {
	for clock.Sleep(ctx, r.c.times.backoff) {
		data, shards, err := r.c.getFrom(ctx, n, r.name, r.buf)
		if err == nil {
			r.results <- getResult{node: n, data: data, shards: shards, repeated: true}
		}
		if !unanswered(err) {
			return
		}
	}
}

func unanswered(err error) bool {
	return errs.Has(err, errs.Unavailable) || errs.Has(err, errs.Timeout)
}
