package block

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

const (
	// minProgress is how many bytes must reach a node between two looks for its link to count as moving: more than pings
	// and small requests add up to.
	minProgress = 16 << 10
	// slower is how many times as long as a comparable transfer one may take before it counts as stalled.
	slower = 3
	// chainCalls is how many times the limit of a call a forwarded block may take. It waits in several queues, and a
	// timeout wastes what has been sent. Stalls are noticed long before.
	chainCalls = 2
)

// route is the way of one block to its holders. Only its hops change after chains.plan.
type route struct {
	*chains
	id    uint64
	msg   nameMsg
	block *buffer.Buffer
	hedge time.Duration // between two looks at the progress
	began time.Time
	hops  []*hop
	open  int // hops that have not ended; guarded by chains.mu
}

// hop is the way of a block to one holder. One goroutine delivers it and has one result, so its copy counts once.
type hop struct {
	node       ids.Node
	prev, next *hop // in the chain; a head has no prev
	depth      int
	reports    chan forwardedMsg // from prev
	dropped    chan struct{}     // closed when node has ended without promising to forward

	// Guarded by chains.mu.
	sending   bool      // the writer itself sends the block
	delivered uint64    // RPC.Delivered at the last progress
	moved     time.Time // when that was seen
	forwards  bool      // node has promised to forward
	ended     time.Time
	durable   bool
}

func newHop(n ids.Node) *hop {
	return &hop{node: n, reports: make(chan forwardedMsg, 1), dropped: make(chan struct{})}
}

// hopTo returns the hop that ends at n, or nil.
func (r *route) hopTo(n ids.Node) *hop {
	if i := slices.IndexFunc(r.hops, func(h *hop) bool { return h.node == n }); i >= 0 {
		return r.hops[i]
	}
	return nil
}

// limit returns how long the copies may take.
func (r *route) limit() time.Duration {
	if len(r.hops) > 1 {
		return chainCalls * r.times.call
	}
	return r.times.call
}

// deliver returns when the hop's node has the block durably, or cannot get it.
func (r *route) deliver(ctx context.Context, h *hop) (result putResult) {
	if h.prev != nil {
		result = r.follow(ctx, h)
	} else {
		result.err = r.send(ctx, h, h.next)
		result.took = time.Since(r.began)
	}
	r.end(h, result.err)
	return result
}

// send sends the block to the hop's node, and asks it to forward it to next and its successors.
func (r *route) send(ctx context.Context, h, next *hop) error {
	m := putMsg{nameMsg: r.msg}
	if next != nil {
		m.Chain = &chainMsg{Writer: r.cfg.Self, Put: r.id}
	}
	for ; next != nil; next = next.next {
		m.Chain.Rest = append(m.Chain.Rest, next.node)
	}
	delivered := r.cfg.RPC.Delivered(h.node)
	r.mu.Lock()
	h.sending, h.delivered, h.moved = true, delivered, time.Now()
	r.mu.Unlock()
	forwards, err := r.sendBlock(ctx, h.node, m, r.block)
	r.recordPromise(h, forwards)
	return err
}

func (r *route) recordPromise(h *hop, forwards bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h.forwards = h.forwards || forwards
}

// follow waits for the predecessor's report. If the chain breaks or stalls, it also sends the block itself, and takes
// the first confirmation.
func (r *route) follow(ctx context.Context, h *hop) putResult {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	look := time.NewTicker(r.hedge)
	defer look.Stop()
	way, dropped := edge{h.prev.node, h.node}, h.prev.dropped
	var turn chan struct{}         // not nil while the hop seems stalled, and waits for its turn
	var bypassed chan bypassResult // nil until the bypass has begun
	for {
		select {
		case m := <-h.reports:
			switch {
			case m.Durable:
				r.trust(way)
				r.recordPromise(h, m.Forwards)
				return putResult{took: time.Since(r.began)}
			case m.Class == errs.NoSpace || m.Class == errs.Stale || m.Class == errs.IO: // the node would tell the writer the same
				return putResult{err: &errs.Error{Class: m.Class, Err: errors.New(m.Reason)}}
			}
			r.avoid(way)
		case <-dropped:
			dropped = nil
		case <-look.C:
			if bypassed == nil && !r.hopMoving(h) {
				turn = r.hedgeTurn(h.node)
			}
			continue
		case turn <- struct{}{}:
			if r.hopMoving(h) {
				<-turn
				turn = nil
				continue
			}
			defer func(taken chan struct{}) { <-taken }(turn)
		case b := <-bypassed:
			if b.err == nil && b.sent && r.confirmed(h.prev) { // both nodes work, but not the way between them
				r.avoid(way)
			}
			return b.putResult
		case <-ctx.Done():
			return putResult{err: gaveUp(ctx, "put block", r.msg.Name)}
		}
		if turn = nil; bypassed == nil {
			bypassed = r.startBypass(ctx, h)
		}
	}
}

// bypassResult is the outcome of the writer's own attempt at a copy that was to be forwarded.
type bypassResult struct {
	putResult
	sent bool // the block had not reached the node
}

// startBypass has the writer send the block to the hop's node, unless that is storing it already.
func (r *route) startBypass(ctx context.Context, h *hop) chan bypassResult {
	done, began := make(chan bypassResult, 1), time.Now()
	r.block.Retain()
	started := r.tasks.start(func() {
		defer r.block.Release()
		_, err := r.cfg.RPC.Call(ctx, h.node, methodAwait, r.msg, nil, nil)
		if err == nil {
			done <- bypassResult{putResult{took: time.Since(r.began)}, false}
			return
		}
		if ctx.Err() == nil {
			r.resentBytes.Add(uint64(len(r.block.Data)))
			err = r.send(ctx, h, nil)
		}
		done <- bypassResult{putResult{err, time.Since(began)}, true}
	})
	if !started {
		done <- bypassResult{putResult: putResult{err: errStopping(r.msg.Name)}}
	}
	return done
}

// end records the result of a hop.
func (r *route) end(h *hop, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	h.ended, h.durable = time.Now(), err == nil
	if !h.forwards {
		close(h.dropped)
	}
	if h.prev == nil {
		if h.durable {
			r.headTook = h.ended.Sub(r.began)
		}
		if r.heading[h.node]--; r.heading[h.node] == 0 {
			delete(r.heading, h.node)
		}
	}
	if r.open--; r.open == 0 {
		delete(r.routes, r.id)
	}
}

func (r *route) confirmed(h *hop) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return h.durable
}

// recordSuccess notes which holders have kept up with a put that has succeeded.
func (r *route) recordSuccess() {
	if len(r.hops) == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.latest.began, r.latest.ended = r.began, time.Now()
	for _, h := range r.hops {
		if h.durable {
			delete(r.lagging, h.node)
		} else {
			r.lagging[h.node] = true
		}
	}
}

// moving reports whether a copy is late only because the links are full. A substitute would then slow all down further.
func (r *route) moving() bool {
	if len(r.hops) == 0 {
		return false
	}
	r.mu.Lock()
	overtaken := r.overtaken()
	r.mu.Unlock()
	return !overtaken && slices.ContainsFunc(r.hops, r.hopMoving)
}

// overtaken reports whether a later block has been much faster, so that the slow link cannot be the writer's. The caller
// holds mu.
func (r *route) overtaken() bool {
	return r.latest.began.After(r.began) && slower*r.latest.ended.Sub(r.latest.began) < time.Since(r.began)
}

// hopMoving reports whether the transfer for which a hop waits makes progress. That may be a predecessor's.
func (r *route) hopMoving(h *hop) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !h.ended.IsZero() {
		return false
	}
	for ; !h.sending; h = h.prev {
		if h.prev == nil {
			return true // its goroutine has yet to run
		}
		if !h.prev.ended.IsZero() {
			return r.forwardMoving(h, r.hedge/2)
		}
	}
	if delivered := r.cfg.RPC.Delivered(h.node); delivered >= h.delivered+minProgress {
		h.delivered, h.moved = delivered, time.Now()
	}
	return !r.overtaken() && time.Since(h.moved) < r.hedge/2 // half, so that those who look at the same time agree
}

// keepingUp reports whether a copy that is still being forwarded advances about as fast as the writer's own transfers. A
// put then waits for it. A writer that ran ahead on full links would crowd out the forwarders until their calls time out.
func (r *route) keepingUp() bool {
	if len(r.hops) < 2 {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.hops, func(h *hop) bool {
		return h.ended.IsZero() && h.prev != nil && h.prev.durable && r.forwardMoving(h, 0)
	})
}

// forwardMoving reports whether blocks arrive from a hop's predecessor, which has ended. The writer cannot see that link,
// and tolerates a silence of least, or of a few times what its own transfers take. The caller holds mu.
func (r *route) forwardMoving(h *hop, least time.Duration) bool {
	silence := time.Since(h.prev.ended)
	// A forwarder sends in order, so a block that it got later shows only that this one, or its report, is lost.
	if last := r.arrived[edge{h.prev.node, h.node}]; !last.began.After(h.prev.ended) {
		silence = min(silence, time.Since(last.at))
	}
	return h.prev.forwards && silence < max(least, slower*h.prev.ended.Sub(r.began), slower*r.headTook)
}
