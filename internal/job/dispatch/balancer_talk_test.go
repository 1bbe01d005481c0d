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
	c.connect(map[[2]uint32]jobnet.Flow{{1}: {Peer: partner, Bytes: 1e9, In: 1<<32 - 100}, {2}: {Peer: partner}, {3}: {Peer: stranger}}, nodes, time.Second)
	if len(c.talk) > 0 {
		t.Errorf("what a connection carried earlier counts: %v", c.talk)
	}
	c.connect(map[[2]uint32]jobnet.Flow{
		{1}: {Peer: partner, Bytes: 1e9 + 2000, In: 400, Out: 500, RoundTrip: time.Millisecond},
		{2}: {Peer: partner, Bytes: 6000, Out: 500, RoundTrip: time.Millisecond}, // a stream waits for no replies
		{3}: {Peer: stranger, Bytes: 1e6},
	}, nodes, 2*time.Second)
	if want := []policy.Exchange{{Node: 2, Bytes: 4000, Wait: 0.25}}; !slices.Equal(c.talk, want) {
		t.Errorf("%v, want %v", c.talk, want)
	}
}

func TestBothPartnersRememberTheirWaits(t *testing.T) {
	const here, there = 1, 2
	now := clock.Instant(time.Hour)
	var mover, partner, former, other conversation
	partner.share(now.Add(-5*time.Second), []policy.Read{{Node: there, Wait: 0.5}})
	partner.share(now, nil) // while the mover is frozen
	former.share(now.Add(-2*partnerFor), []policy.Read{{Node: there, Wait: 0.5}})
	other.share(now, []policy.Read{{Node: 3, Wait: 0.5}})
	from := mover.arrive(now, here, &policy.Decision{Inputs: policy.Inputs{At: there,
		Demand: policy.Demand{Talk: []policy.Exchange{{Node: here, Wait: 0.7, Files: true}, {Node: 3, Wait: 0.1, Files: true}}}}})
	for _, c := range []*conversation{&partner, &former, &other} {
		c.welcome(now, here, from)
	}
	if got := []float64{mover.joined.Wait, partner.joined.Wait, former.joined.Wait, other.joined.Wait}; !slices.Equal(got, []float64{0.7, 0.5, 0, 0}) {
		t.Errorf("remembered waits: %v", got)
	}
}
