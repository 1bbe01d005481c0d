package load

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/sched/policy"
)

func bubbleNow() clock.Instant { return clock.Instant(time.Now().UnixNano()) }

// mesh is a cluster of exchanges in memory.
type mesh struct {
	t *testing.T

	mu    sync.Mutex
	nodes map[ids.Node]*meshNode
	alive []ids.Node
	cut   func(a, b ids.Node) bool
}

type meshNode struct {
	*Exchange
	mesh   *mesh
	id     ids.Node
	handle func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)
	stop   func()

	jobs           atomic.Int64 // negative: the meter hangs
	calls, samples atomic.Int64 // in either direction
}

func (n *meshNode) Handle(_ string, h func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)) {
	n.handle = h
}

func (n *meshNode) Call(ctx context.Context, to ids.Node, _ string, req any, _ []byte, resp any) ([]byte, error) {
	n.mesh.mu.Lock()
	peer, cut := n.mesh.nodes[to], n.mesh.cut != nil && n.mesh.cut(n.id, to)
	n.mesh.mu.Unlock()
	if peer == nil || cut {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	r, _, err := peer.handle(ctx, n.id, wire.MustMarshal(req), nil)
	if err != nil {
		return nil, err
	}
	for _, end := range []*meshNode{n, peer} {
		end.calls.Add(1)
		end.samples.Add(int64(len(req.(request).Samples) + len(r.(reply).Samples)))
	}
	return nil, wire.Unmarshal(wire.MustMarshal(r), resp)
}

func newMesh(t *testing.T, nodes ids.Node) *mesh {
	m := &mesh{t: t, nodes: map[ids.Node]*meshNode{}}
	for id := range nodes {
		m.alive = append(m.alive, id+1)
	}
	for id := range nodes {
		m.start(id+1, nil)
	}
	time.Sleep(3 * lazyEvery)
	return m
}

func (m *mesh) change(f func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	f()
}

func (m *mesh) start(id ids.Node, setup func(*meshNode)) {
	n := &meshNode{mesh: m, id: id}
	n.Exchange = NewExchange(ExchangeConfig{Self: id, RPC: n, Table: NewTable(), Now: bubbleNow, Log: slog.New(slog.DiscardHandler),
		Relays:  func() (alive []ids.Node) { m.change(func() { alive = slices.Clone(m.alive) }); return alive },
		Trusted: func(ids.Node) bool { return true }, Gone: func(ids.Node) bool { return false }, Leads: func() bool { return false }})
	if setup != nil {
		setup(n)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { n.Run(ctx) })
	wg.Go(func() {
		for pause := time.Duration(id*37) * time.Millisecond % Every; clock.Sleep(ctx, pause); pause = Every {
			if jobs := n.jobs.Load(); jobs >= 0 {
				n.Publish(policy.Load{Node: id, CPUs: 4, Runnable: float64(jobs)})
			}
		}
	})
	n.stop = func() { cancel(); wg.Wait(); m.change(func() { delete(m.nodes, id) }) }
	m.t.Cleanup(n.stop)
	m.change(func() { m.nodes[id] = n })
}

// check waits, and then compares every running node's table with the truth.
func (m *mesh) check(after time.Duration) {
	m.t.Helper()
	time.Sleep(after)
	synctest.Wait()
	for _, at := range m.nodes {
		for _, of := range m.nodes {
			l, ok := at.cfg.Table.Get(bubbleNow(), of.id)
			if want := of.jobs.Load(); want < 0 && ok && !l.Stale() || want >= 0 && (!ok || l.Stale() || l.Runnable != float64(want)) {
				m.t.Fatalf("%v sees %v jobs on %v (known: %v, age %v), want %d", at.id, l.Runnable, of.id, ok, l.Age, want)
			}
		}
	}
}

func TestChangesReachASmallClusterWithinASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t, 12)
		for jobs := range int64(12) {
			m.nodes[ids.Node(jobs+1)].jobs.Store(jobs + 1)
			m.check(2 * Every)
		}
		m.nodes[5].jobs.Store(-1)
		m.check(lateAfter + policy.StaleAfter + 3*Every)
		m.nodes[5].jobs.Store(5)
		m.check(3 * Every)
	})
}

func TestLoadsSurviveTheirRelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t, 5)
		m.nodes[1].stop() // and nobody is told
		for range 100 {
			m.check(100 * time.Millisecond)
		}
		m.nodes[4].jobs.Store(3)
		m.check(exchangeLimit + 4*Every)

		m.start(1, func(n *meshNode) { n.seq = 0; n.jobs.Store(7) }) // its clock has gone back
		m.check(shunFor + 6*Every)

		for _, cut := range []func(a, b ids.Node) bool{
			func(a, b ids.Node) bool { return a+b == 3 },
			func(_, b ids.Node) bool { return b == 1 },
		} {
			m.change(func() { m.cut = cut })
			for _, n := range m.nodes {
				n.jobs.Add(1)
			}
			m.check(2*exchangeLimit + lateAfter + 4*Every)
		}
	})
}

func TestExchangeCostsANodeLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMesh(t, 3*fanOut)
		m.check(lazyEvery)
		for _, n := range m.nodes {
			n.calls.Store(0)
			n.samples.Store(0)
		}
		const span = 10 * time.Second
		m.check(span)
		for _, n := range m.nodes {
			most := int64(span/Every) * (fanOut + 1)
			if n.id > fanOut+1 {
				most = int64(span/lazyEvery) + 1
			}
			if n.calls.Load() > most || n.samples.Load() > 0 {
				t.Errorf("idle %v has %d calls (at most %d) with %d samples", n.id, n.calls.Load(), most, n.samples.Load())
			}
		}
		placing := m.nodes[90]
		placing.Need()
		m.nodes[80].jobs.Store(2)
		time.Sleep(4 * Every)
		if l, _ := placing.cfg.Table.Get(bubbleNow(), 80); l.Runnable != 2 {
			t.Error("a node that places jobs has not seen the change")
		}
		m.check(lazyEvery)
	})
}

func FuzzExchange(f *testing.F) {
	f.Add(wire.MustMarshal(request{Pull: true, Samples: []sample{{Node: 2, Seq: 1, Load: wire.MustMarshal(policy.Load{Node: 2})}}}), true)
	f.Add(wire.MustMarshal(request{Pull: true}), false)
	f.Fuzz(func(t *testing.T, req []byte, trusted bool) {
		x := NewExchange(ExchangeConfig{Self: 1, RPC: &meshNode{}, Table: NewTable(), Log: slog.New(slog.DiscardHandler),
			Trusted: func(n ids.Node) bool { return n == 1 || trusted }, Gone: func(ids.Node) bool { return false }})
		x.serve(context.Background(), 2, req, nil)
		if !trusted && x.called != 0 {
			t.Error("the call of a witness confirms the loads")
		}
		for n, h := range x.samples {
			if !trusted || h.load.Node != n {
				t.Errorf("the load of %v was taken as that of %v; trusted: %v", h.load.Node, n, trusted)
			}
		}
	})
}
