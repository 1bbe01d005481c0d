package placesim

import (
	"context"
	"log/slog"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/sched/load"
	"github.com/unum-os/unum/internal/sched/policy"
)

const (
	// loadWarmUp is the time in which the first samples reach all nodes.
	loadWarmUp = 6 * time.Second
	// loadPeriod is the time for which messages are counted. Among 1,000 nodes, each reports a small change once in it.
	loadPeriod = 32 * time.Second
)

type handler = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

// relays holds one load exchange for each node.
type relays struct {
	handlers []handler
	sent     []int // calls and replies
}

// relayPort is one node's load.RPC.
type relayPort struct {
	*relays
	self ids.Node
}

func (p relayPort) Handle(_ string, h handler) { p.handlers[p.self-1] = h }

func (p relayPort) Call(ctx context.Context, to ids.Node, _ string, req any, _ []byte, resp any) ([]byte, error) {
	p.sent[p.self-1]++
	p.sent[to-1]++
	reply, _, err := p.handlers[to-1](ctx, p.self, wire.MustMarshal(req), nil)
	if err != nil {
		return nil, err
	}
	return nil, wire.Unmarshal(wire.MustMarshal(reply), resp)
}

// runLoads counts the messages with which idle nodes exchange their loads. It fails if a node's view is then stale.
func runLoads(ctx context.Context, nodes int) (Traffic, error) {
	net := &relays{make([]handler, nodes), make([]int, nodes)}
	var all []ids.Node
	var exchanges []*load.Exchange
	var tables []*load.Table
	var elapsed time.Duration
	now := func() clock.Instant { return clock.Instant(time.Hour + elapsed) }
	for i := range nodes {
		id := ids.Node(i + 1)
		all, tables = append(all, id), append(tables, load.NewTable())
		exchanges = append(exchanges, load.NewExchange(load.ExchangeConfig{Self: id, RPC: relayPort{net, id}, Table: tables[i], Now: now,
			Log: slog.New(slog.DiscardHandler), Relays: func() []ids.Node { return all }, Leads: func() bool { return id == stateLeader },
			Trusted: func(ids.Node) bool { return true }, Gone: func(ids.Node) bool { return false }}))
	}
	for ; elapsed < loadWarmUp+loadPeriod; elapsed += load.Every {
		if elapsed == loadWarmUp {
			clear(net.sent)
		}
		for i, x := range exchanges {
			if ctx.Err() != nil {
				return Traffic{}, context.Cause(ctx)
			}
			// No two samples of a real machine are quite equal.
			x.Publish(policy.Load{Node: all[i], CPUs: 32, MemUsed: 1<<30 + uint64(elapsed/load.Every)})
			x.Round(ctx)
		}
	}
	for i, table := range tables {
		for _, of := range all {
			if l, known := table.Get(now(), of); !known || l.Stale() {
				return Traffic{}, errs.E(errs.Stale, "simulate", "the exchange of loads", "%v lacks the current load of %v", all[i], of)
			}
		}
	}
	return traffic("load", net.sent, loadPeriod), nil
}
