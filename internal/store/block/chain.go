package block

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

// A large block crosses its writer's link once. The writer sends it to the head of a chain of its holders. Each of them
// verifies it, stores it and meanwhile forwards it (serve_put.go), and tells the writer how its successor has answered.
// Where the chain breaks or stalls, the writer sends the remaining copies itself (route.go). See decision 0164.

const (
	// maxFanOut is the size up to which the writer sends every copy of a block itself, which has the lower latency.
	maxFanOut = 512 << 10
	// maxChain bounds the nodes of a chain. More holders form several.
	maxChain = 8
)

// chains plans the routes of a writer's blocks, from what earlier routes have shown.
type chains struct {
	*env
	tasks *tasks

	resentBytes atomic.Uint64 // sent by the writer in place of a forwarder

	mu       sync.Mutex // also guards the hops of all routes
	routes   map[uint64]*route
	heading  map[ids.Node]int           // blocks that were sent to each head and are unanswered
	hedging  map[ids.Node]chan struct{} // see hedgeTurn
	lagging  map[ids.Node]bool          // nodes that had not confirmed their last large block when its put succeeded
	broken   map[edge]avoidance
	arrived  map[edge]arrival                 // the last block that crossed each edge
	headTook time.Duration                    // by the last head that confirmed a block
	latest   struct{ began, ended time.Time } // the last put of a large block that succeeded
}

// edge is the way from a forwarder to its successor.
type edge struct{ from, to ids.Node }

// arrival says when a forwarded block was confirmed, and when its put began.
type arrival struct{ at, began time.Time }

// avoidance keeps an edge out of chains for a pause, which doubles while the edge keeps failing.
type avoidance struct {
	until time.Time
	pause time.Duration
}

func newChains(e *env, tasks *tasks) *chains {
	return &chains{env: e, tasks: tasks, routes: map[uint64]*route{}, heading: map[ids.Node]int{}, lagging: map[ids.Node]bool{}, broken: map[edge]avoidance{},
		arrived: map[edge]arrival{}, hedging: map[ids.Node]chan struct{}{}}
}

// plan arranges the peers among holders in chains. The caller must deliver or end each hop of the route. The route of
// a small block, or of one that the holders should have already, has none.
//
// The head is the holder with the fewest blocks on their way to it, which spreads the forwarding. A lagging holder comes
// last, where it delays no other and shows when it has recovered.
func (cs *chains) plan(m nameMsg, block *buffer.Buffer, holders []ids.Node, hedge time.Duration) *route {
	r := &route{chains: cs, msg: m, block: block, hedge: hedge, began: time.Now()}
	if m.Held || len(block.Data) <= maxFanOut {
		return r
	}
	peers := slices.DeleteFunc(slices.Clone(holders), func(n ids.Node) bool { return n == cs.cfg.Self })
	if len(peers) == 0 {
		return r
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	slices.SortStableFunc(peers, func(a, b ids.Node) int {
		switch {
		case cs.lagging[a] == cs.lagging[b]:
			return cmp.Compare(cs.heading[a], cs.heading[b])
		case cs.lagging[a]:
			return 1
		}
		return -1
	})
	for _, n := range peers {
		h := newHop(n)
		for _, last := range r.hops {
			if last.next == nil && last.depth+1 < maxChain && !r.began.Before(cs.broken[edge{last.node, n}].until) {
				last.next, h.prev, h.depth = h, last, last.depth+1
				break
			}
		}
		if h.prev == nil {
			cs.heading[n]++
		}
		r.hops = append(r.hops, h)
	}
	r.id, r.open = rand.Uint64(), len(r.hops) // random, so that no report for an earlier process counts
	cs.routes[r.id] = r
	return r
}

// serveForwarded hands a forwarder's report to the hop that waits for it.
func (cs *chains) serveForwarded(_ context.Context, from ids.Node, req, _ []byte) (any, []byte, error) {
	var m forwardedMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	r := cs.routes[m.Put]
	if r == nil { // the put has ended
		return nil, nil, nil
	}
	h := r.hopTo(m.To)
	if h == nil || h.prev == nil || h.prev.node != from {
		return nil, nil, errs.E(errs.Invalid, "report forwarded block", short(r.msg.Name), "%v was not asked to forward it to %v", from, m.To)
	}
	if m.Durable {
		cs.arrived[edge{from, m.To}] = arrival{time.Now(), r.began}
	}
	select {
	case h.reports <- m:
	default: // a repetition
	}
	return nil, nil, nil
}

// hedgeTurn returns the semaphore that lets one seemingly stalled block at a time be sent to a node. After a real stall,
// the blocks follow each other quickly. On a link that was only full, the others arrive while the first is queued.
func (cs *chains) hedgeTurn(n ids.Node) chan struct{} {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.hedging[n] == nil {
		cs.hedging[n] = make(chan struct{}, 1)
	}
	return cs.hedging[n]
}

// avoid keeps an edge out of the next chains.
func (cs *chains) avoid(e edge) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	now, a := time.Now(), cs.broken[e]
	if now.Before(a.until) { // the blocks that were under way together count once
		return
	}
	pause := backoff.After(a.pause, cs.times.backoff, cs.times.longest)
	cs.broken[e] = avoidance{now.Add(pause), pause}
}

// trust forgets the failures of an edge that has worked again after its pause.
func (cs *chains) trust(e edge) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if !time.Now().Before(cs.broken[e].until) {
		delete(cs.broken, e)
	}
}
