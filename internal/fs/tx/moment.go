package tx

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/remotekv"
	"github.com/unum-os/unum/internal/fs/meta"
)

// methodUnused asks a coordinator which of some tokens it no longer needs: []uint64 -> []uint64.
const methodUnused = "tx.unused"

// pinWait is how long one replica may take to pass its read barrier. It outlasts an election.
const pinWait = 5 * time.Second

// pin is a snapshot of all replicas of one node.
type pin struct {
	pebble.Reader
	node  ids.Node
	token uint64 // 0 on this node
	// round orders the moments whose pins a base has. Those of its start have 0.
	round int
}

// newPin names a snapshot before the request for it is sent, so that its node can ask about it at any time.
func (m *Manager) newPin(node ids.Node) *pin {
	p := &pin{node: node, token: rand.Uint64() | 1}
	m.tokens.Store(p.token, nil)
	p.Reader = remotekv.NewDialer(func() (net.Conn, error) {
		ctx, cancel := context.WithTimeout(context.Background(), askLimit)
		defer cancel()
		conn, err := m.cfg.Peers.Dial(ctx, node, streamRead)
		if err != nil {
			return nil, err
		}
		if err := wire.WriteFrame(conn, 0, wire.MustMarshal(p.token), nil); err != nil {
			conn.Close()
			return nil, err
		}
		return conn, nil
	})
	return p
}

func (m *Manager) unpin(p *pin) {
	if p.Close(); p.token == 0 { // reads have returned the errors that matter
		return
	}
	m.tokens.Delete(p.token)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), askLimit)
		defer cancel()
		_, _ = m.cfg.Peers.Call(ctx, p.node, methodUnpin, p.token, nil, nil) // otherwise the node will ask
	}()
}

func (m *Manager) serveUnused(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var tokens []uint64
	if err := wire.Unmarshal(req, &tokens); err != nil {
		return nil, nil, err
	}
	return slices.DeleteFunc(tokens, func(token uint64) bool { _, used := m.tokens.Load(token); return used }), nil, nil
}

// state is a volume in a moment.
type state struct {
	*summary
	pin *pin // at least as new as the summary; nil in a moment without pins
}

// moment has a state of each of some volumes, with everything that was acknowledged before it was requested.
type moment struct {
	m      *Manager
	states map[ids.Volume]state
	pins   []*pin
}

func (mo *moment) has(v ids.Volume) bool { _, has := mo.states[v]; return has }

// reader returns the pinned state of a volume that the moment has.
func (mo *moment) reader(v ids.Volume) pebble.Reader { return mo.states[v].pin.Reader }

// Close releases the pins, whose views must no longer be in use.
func (mo *moment) Close() {
	for _, p := range mo.pins {
		mo.m.unpin(p)
	}
	mo.pins = nil
}

// query says what a moment is to have.
type query struct {
	volumes []ids.Volume
	pin     bool
	// nodes are first asked for all volumes that they lead, which wakes none. All their pins are kept.
	nodes []ids.Node
	// inUse are the volumes in which every holder among nodes passes a barrier. An idle volume's replicas are equal anyway.
	inUse []ids.Volume
	// within, if set, is about how long volumes may take. Those that then have not answered are left out, after at least
	// two of their replicas were asked.
	within time.Duration
}

// moment returns a moment of the volumes that are not deleted. The caller closes it.
func (m *Manager) moment(ctx context.Context, q query) (*moment, error) {
	g := &gathering{moment: &moment{m: m, states: make(map[ids.Volume]state, len(q.volumes))}, query: q, missing: make(map[ids.Volume]bool, len(q.volumes))}
	for _, v := range q.volumes {
		g.missing[v] = true
	}
	attempt, end := 0, time.Now().Add(q.within)
	err := m.retry(ctx, func(ctx context.Context) error {
		if attempt == 0 && len(g.missing) > 0 {
			g.ask(ctx, g.broadcast())
		}
		g.ask(ctx, g.assign(attempt))
		if attempt++; q.within > 0 && attempt > 1 && time.Now().After(end) {
			return nil
		}
		for v := range g.missing {
			return errs.E(errs.Unavailable, "", "", "no replica of volume %d is up to date and reachable", v).WithRemedy("unum status")
		}
		return nil
	})
	if err != nil {
		g.Close()
		return nil, err
	}
	return g.moment, nil
}

// pin returns a moment that can be read.
func (m *Manager) pin(ctx context.Context, volumes ...ids.Volume) (*moment, error) {
	return m.moment(ctx, query{volumes: volumes, pin: true})
}

// summary describes a volume with everything that was acknowledged. Class NotFound means that it was deleted.
func (m *Manager) summary(ctx context.Context, v ids.Volume) (*summary, error) {
	mo, err := m.moment(ctx, query{volumes: []ids.Volume{v}})
	if err != nil {
		return nil, err
	}
	if !mo.has(v) {
		return nil, errDeleted(v)
	}
	return mo.states[v].summary, nil
}

// read calls f with a view of a volume that has everything that was acknowledged, and again if the view's node fails.
func (m *Manager) read(ctx context.Context, v ids.Volume, f func(meta.View) error) error {
	return repeatBroken(func() error {
		mo, err := m.pin(ctx, v)
		if err != nil {
			return err
		}
		defer mo.Close()
		if !mo.has(v) {
			return deletedIsConflict(v, errDeleted(v))
		}
		return f(view(mo.reader(v), v))
	})
}

// repeatBroken calls f again if the node of one of its moments fails.
func repeatBroken(f func() error) error {
	for attempt := 1; ; attempt++ {
		if err := f(); !broken(err) || attempt == maxAttempts {
			return err
		}
	}
}

// broken reports whether a read of a moment has failed. A read of the base has class IO instead.
func broken(err error) bool {
	return errs.Has(err, errs.Unavailable) && errors.Is(err, remotekv.ErrBroken)
}

// holders lists the nodes that have a replica of any of the volumes.
func (m *Manager) holders(volumes []ids.Volume) (nodes []ids.Node) {
	listed := map[ids.Node]bool{}
	for _, v := range volumes {
		for _, n := range m.cfg.Replicas.Holders(v) {
			if !listed[n] {
				listed[n], nodes = true, append(nodes, n)
			}
		}
	}
	return nodes
}

// gathering is a moment that still lacks volumes.
type gathering struct {
	*moment
	query   query
	missing map[ids.Volume]bool
}

// broadcast returns the requests for query.nodes.
func (g *gathering) broadcast() map[ids.Node]*pinRequest {
	requests := map[ids.Node]*pinRequest{}
	for _, n := range g.query.nodes {
		requests[n] = &pinRequest{Led: true, Wait: g.m.timing.pin / 2}
	}
	for _, v := range g.query.inUse {
		for _, n := range g.m.cfg.Replicas.Holders(v) {
			if q := requests[n]; q != nil {
				q.Volumes = append(q.Volumes, v)
			}
		}
	}
	return requests
}

// assign returns requests to the best holder of each missing volume. Later attempts take the others in turn.
func (g *gathering) assign(attempt int) map[ids.Node]*pinRequest {
	wait := pinWait
	if g.query.within > 0 {
		wait = g.query.within / 2
	}
	requests := map[ids.Node]*pinRequest{}
	for v := range g.missing {
		if g.m.cfg.Deleted(v) {
			delete(g.missing, v)
		} else if holders := g.m.cfg.Replicas.Holders(v); len(holders) > 0 {
			n := holders[attempt%len(holders)]
			if requests[n] == nil {
				requests[n] = &pinRequest{Wait: wait}
			}
			requests[n].Volumes = append(requests[n].Volumes, v)
		}
	}
	return requests
}

// answer is a node's reply to a pinRequest.
type answer struct {
	node      ids.Node
	request   *pinRequest
	pin       *pin
	summaries []*summary
	err       error
}

// ask sends requests, and waits until no volume is missing or all nodes have answered. It prefers this node's replicas.
func (g *gathering) ask(ctx context.Context, requests map[ids.Node]*pinRequest) {
	m, answers, pending := g.m, make(chan answer, len(requests)), 0
	for n, q := range requests {
		if n == m.cfg.Self {
			continue
		}
		a := answer{node: n, request: q}
		if pending++; g.query.pin {
			a.pin = m.newPin(n)
			q.Token, g.pins = a.pin.token, append(g.pins, a.pin)
		}
		go func() { // a node that answers too late still pins its replicas, in case another fails
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), q.Wait+askLimit)
			defer cancel()
			_, a.err = m.cfg.Peers.Call(ctx, n, methodPin, q, nil, &a.summaries)
			answers <- a
		}()
	}
	if q := requests[m.cfg.Self]; q != nil {
		g.take(g.askSelf(ctx, q))
	}
	for ; pending > 0 && len(g.missing) > 0; pending-- {
		select {
		case a := <-answers:
			g.take(a)
		case <-ctx.Done():
			return
		}
	}
}

func (g *gathering) askSelf(ctx context.Context, q *pinRequest) answer {
	a := answer{node: g.m.cfg.Self, request: q}
	if g.query.pin {
		q.Token = 1
	}
	var snapshot *pebble.Snapshot
	if a.summaries, snapshot, a.err = g.m.holder.pin(ctx, q); snapshot != nil {
		a.pin = &pin{Reader: snapshot, node: a.node}
		g.pins = append(g.pins, a.pin)
	}
	return a
}

// take adds the missing volumes of an answer.
func (g *gathering) take(a answer) {
	if a.err != nil {
		g.m.cfg.Log.Debug("cannot read volumes for a transaction", "node", a.node.String(), "err", a.err)
		a.summaries = nil
	}
	useful := a.request.Led
	for _, s := range a.summaries {
		if s != nil && g.missing[s.Volume] {
			delete(g.missing, s.Volume)
			g.states[s.Volume], useful = state{s, a.pin}, true
		}
	}
	if !useful && a.pin != nil { // they would pile up during an outage
		g.pins = slices.DeleteFunc(g.pins, func(p *pin) bool { return p == a.pin })
		g.m.unpin(a.pin)
	}
}
