package replicas

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/multiraft"
)

const (
	// queryBatch is how many volumes one request names, so that the answers fit into a message.
	queryBatch = 4096
	// queryLimit bounds one request.
	queryLimit = 10 * time.Second
	// barrierLimit bounds the read barriers of one request. It outlasts an election.
	barrierLimit = 3 * time.Second
	// queryWorkers is how many volumes a node answers for at a time, and how many nodes it asks at a time.
	queryWorkers = 16
)

// query is a question about many volumes, which costs one request for each node that holds some of them.
type query[Q, A any] struct {
	method string
	// barrier says that only a replica that has passed a read barrier answers. Otherwise one that knows a leader tries.
	barrier bool
	// patient leaves out a replica that has lost its leader. A barrier would make it elect before the volumes in use.
	patient bool
	answer  func(context.Context, *Set, *multiraft.Group, Q) (A, error)
}

type queryRequest[Q any] struct {
	Volumes  []ids.Volume `cbor:"1,keyasint"`
	Question Q            `cbor:"2,keyasint"`
}

// each calls f for the items, queryWorkers at a time.
func each[T any](items []T, f func(T)) {
	if len(items) == 1 {
		f(items[0])
		return
	}
	var wg sync.WaitGroup
	slots := make(chan struct{}, queryWorkers)
	for _, item := range items {
		slots <- struct{}{}
		wg.Go(func() { f(item); <-slots })
	}
	wg.Wait()
}

// share returns a context that ends after limit, or after half of ctx's remaining time, so that an answer is in time.
func share(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if end, has := ctx.Deadline(); has {
		limit = min(limit, time.Until(end)/2)
	}
	return context.WithTimeout(ctx, limit)
}

func (q query[Q, A]) register(rs *Set) {
	rs.cfg.RPC.Handle(q.method, func(ctx context.Context, _ ids.Node, body, _ []byte) (any, []byte, error) {
		var req queryRequest[Q]
		if err := wire.Unmarshal(body, &req); err != nil {
			return nil, nil, err
		}
		return q.serve(ctx, rs, req), nil, nil
	})
}

// serve leaves out the volumes that this node cannot answer for.
func (q query[Q, A]) serve(ctx context.Context, rs *Set, req queryRequest[Q]) map[ids.Volume]A {
	var ready, waiting []*replica
	var groups []*multiraft.Group
	for _, v := range req.Volumes {
		r := rs.usable(v)
		if r == nil {
			continue
		}
		switch leader, _ := r.Leader(); {
		case q.patient && (leader == 0 || !rs.cfg.Alive(leader)):
		case leader == 0 && !q.barrier:
			r.Use()
			ready = append(ready, r)
		default:
			waiting, groups = append(waiting, r), append(groups, r.Group)
		}
	}
	barriers, cancel := share(ctx, barrierLimit)
	defer cancel()
	for i, err := range rs.host.ReadIndexes(barriers, groups) {
		if err == nil || !q.barrier {
			ready = append(ready, waiting[i])
		}
	}
	work, cancel := share(ctx, barrierLimit)
	defer cancel()
	var mu sync.Mutex
	answers := map[ids.Volume]A{}
	each(ready, func(r *replica) {
		v, _ := r.ID().Volume()
		a, err := q.answer(work, rs, r.Group, req.Question)
		if err != nil || r.dropped.Load() {
			rs.cfg.Log.Debug("cannot answer for a volume", "method", q.method, "volume", uint64(v), "err", err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		answers[v] = a
	})
	return answers
}

// ask puts a question to the best holder of each volume, and to the next one where that gives no answer. It fails if a
// volume that still exists has none, and then returns the others' answers.
func (q query[Q, A]) ask(ctx context.Context, rs *Set, volumes []ids.Volume, question Q) (map[ids.Volume]A, error) {
	type batch struct {
		node    ids.Node
		volumes []ids.Volume
	}
	var mu sync.Mutex // over answers and failure
	var failure error
	answers, untried := make(map[ids.Volume]A, len(volumes)), map[ids.Volume][]ids.Node{}
	for _, v := range volumes {
		untried[v] = rs.Holders(v)
	}
	for len(untried) > 0 && ctx.Err() == nil {
		byNode := map[ids.Node][]ids.Volume{}
		for v, nodes := range untried {
			if _, answered := answers[v]; answered || len(nodes) == 0 {
				delete(untried, v)
			} else {
				byNode[nodes[0]], untried[v] = append(byNode[nodes[0]], v), nodes[1:]
			}
		}
		var batches []batch
		for n, all := range byNode {
			for some := range slices.Chunk(all, queryBatch) {
				batches = append(batches, batch{n, some})
			}
		}
		each(batches, func(b batch) {
			ctx, cancel := context.WithTimeout(ctx, queryLimit)
			defer cancel()
			var got map[ids.Volume]A
			_, err := rs.cfg.RPC.Call(ctx, b.node, q.method, queryRequest[Q]{b.volumes, question}, nil, &got)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failure = err
				return
			}
			for v, a := range got {
				answers[v] = a
			}
		})
	}
	for _, v := range volumes {
		if _, answered := answers[v]; !answered && !rs.cfg.Catalog.Deleted(v) {
			return answers, rs.unanswered(v, failure)
		}
	}
	return answers, nil
}
