package gossip

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/unum-os/unum/internal/base/ids"
)

// network connects members in memory, and delays their casts.
type network struct {
	delay atomic.Int64 // a time.Duration
	dead  atomic.Int64 // an ids.Node
	ports []*netPort   // by node, from 1
}

type netPort struct {
	net    *network
	self   ids.Node
	cast   func(ids.Node, []byte, []byte)
	stream func(context.Context, ids.Node, net.Conn)
}

func (p *netPort) reaches(to ids.Node) bool {
	dead := ids.Node(p.net.dead.Load())
	return to != dead && p.self != dead
}

func (p *netPort) Cast(to ids.Node, _ string, _ any, data []byte) error {
	if p.reaches(to) {
		time.AfterFunc(time.Duration(p.net.delay.Load()), func() { p.net.ports[to-1].cast(p.self, nil, data) })
	}
	return nil
}

func (p *netPort) Dial(_ context.Context, to ids.Node, _ string) (net.Conn, error) {
	if !p.reaches(to) {
		return nil, net.ErrClosed
	}
	here, there := net.Pipe()
	go p.net.ports[to-1].stream(context.Background(), p.self, there)
	return here, nil
}

func (p *netPort) HandleCast(_ string, h func(ids.Node, []byte, []byte)) { p.cast = h }

func (p *netPort) HandleStream(_ string, h func(context.Context, ids.Node, net.Conn)) { p.stream = h }

// The members start alone, so the test also shows that they change their rule as the cluster grows.
func TestLargeClusterToleratesLateAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const nodes = smallCluster + 8
		nw := &network{}
		nw.delay.Store(int64(time.Millisecond))
		var all []*Members
		for id := ids.Node(1); id <= nodes; id++ {
			p := &netPort{net: nw, self: id}
			m, err := New(Config{Self: id, RPC: p, Log: slog.New(slog.DiscardHandler), Seeds: func() []ids.Node { return []ids.Node{1, 2} }})
			if err != nil {
				t.Fatal(err)
			}
			nw.ports, all = append(nw.ports, p), append(all, m)
		}
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer func() {
			cancel()
			wg.Wait()
			time.Sleep(time.Minute) // for probes and casts in flight
		}()
		for _, m := range all {
			wg.Go(func() { m.Run(ctx) })
		}
		await := func(limit time.Duration, what string, done func(*Members) bool) {
			t.Helper()
			for end := time.Now().Add(limit); slices.ContainsFunc(all[:nodes-1], func(m *Members) bool { return !done(m) }); time.Sleep(100 * time.Millisecond) {
				if time.Now().After(end) {
					t.Fatalf("not within %v: %s", limit, what)
				}
			}
		}
		await(5*time.Minute, "all know each other", func(m *Members) bool { return m.size() == nodes })

		nw.delay.Store(int64(700 * time.Millisecond))
		time.Sleep(15 * time.Second)
		var deaths, suspicions uint64
		for _, m := range all {
			deaths, suspicions = deaths+m.deaths.Load(), suspicions+m.suspicions.Load()
		}
		// News spreads at random, so a node may miss a refutation. With the small cluster's rule, most nodes die.
		if suspicions < nodes || deaths > 2*nodes {
			t.Errorf("late answers caused %d suspicions, and %d times a node took another for dead", suspicions, deaths)
		}

		nw.delay.Store(int64(time.Millisecond))
		nw.dead.Store(nodes)
		await(time.Minute, "all notice a real death", func(m *Members) bool { return !m.IsAlive(nodes) })
	})
}

func TestDeadMembersCountTowardsTheRule(t *testing.T) {
	for _, members := range []int{smallCluster, smallCluster + 1} {
		var seeds []ids.Node
		for id := 2; id <= members; id++ {
			seeds = append(seeds, ids.Node(id))
		}
		m, err := New(Config{Self: 1, RPC: &netPort{}, Log: slog.New(slog.DiscardHandler), Seeds: func() []ids.Node { return seeds }})
		if err != nil {
			t.Fatal(err)
		}
		m.away()
		conf := memberlist.DefaultLANConfig()
		events{m, conf}.NotifyJoin(&memberlist.Node{Name: ids.Node(2).String()})
		if want := suspicionFor(members).least; conf.SuspicionMult != want {
			t.Errorf("%d members, two of them alive: a suspect has %d intervals, want %d", members, conf.SuspicionMult, want)
		}
	}
}
