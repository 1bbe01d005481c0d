package dispatch

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/jobnet"
	"github.com/unum-os/unum/internal/sched/policy"
)

func TestConnectionsAreCountedByNode(t *testing.T) {
	partner, stranger := netip.MustParseAddr("10.0.0.2"), netip.MustParseAddr("192.0.2.1")
	nodes := func() map[netip.Addr]ids.Node { return map[netip.Addr]ids.Node{partner: 2} }
	var c conversation
	c.measure(nil, map[[2]uint32]jobnet.Flow{{1}: {Peer: partner, Bytes: 1e9, In: 1<<32 - 100}, {2}: {Peer: partner}, {3}: {Peer: stranger}}, nodes, time.Second)
	if len(c.talk) > 0 {
		t.Errorf("what a connection carried earlier counts: %v", c.talk)
	}
	c.measure(nil, map[[2]uint32]jobnet.Flow{
		{1}: {Peer: partner, Bytes: 1e9 + 2e6, In: 2400, Out: 2500, RoundTrip: time.Millisecond},
		{2}: {Peer: partner, Bytes: 8e6, Out: 5000, RoundTrip: time.Millisecond}, // a stream waits for no replies
		{3}: {Peer: stranger, Bytes: 1e8},
	}, nodes, talkHalfLife)
	if want := []policy.Exchange{{Node: 2, Bytes: 1e6, Wait: 0.25}}; !slices.Equal(c.talk, want) {
		t.Errorf("%v, want %v", c.talk, want)
	}
	if c.measure(nil, nil, nodes, time.Minute); len(c.talk) > 0 {
		t.Errorf("closed connections still count: %v", c.talk)
	}
}

func TestBothPartnersRememberTheirWaits(t *testing.T) {
	const here, there = 1, 2
	now := clock.Instant(time.Hour)
	var mover, partner, other conversation
	partner.measure([]policy.Read{{Node: there, Wait: 0.5}}, nil, nil, time.Hour)
	partner.measure(nil, nil, nil, talkHalfLife) // while the mover is frozen
	other.measure([]policy.Read{{Node: 3, Wait: 0.5}}, nil, nil, time.Hour)
	from := mover.arrive(now, here, &policy.Decision{Inputs: policy.Inputs{At: there,
		Demand: policy.Demand{Talk: []policy.Exchange{{Node: here, Wait: 0.7, Files: true}, {Node: here, Wait: 0.01}, {Node: 3, Wait: 0.9}}}}})
	partner.welcome(now, here, from)
	other.welcome(now, here, from)
	if got := []float64{mover.joined.Wait, partner.joined.Wait, other.joined.Wait}; !slices.Equal(got, []float64{0.7, 0.25, 0}) {
		t.Errorf("remembered waits: %v", got)
	}
	if len(partner.talk) > 0 {
		t.Errorf("the partner is drawn to the node that the mover has left: %v", partner.talk)
	}
}
