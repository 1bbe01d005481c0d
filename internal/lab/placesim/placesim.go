// Package placesim runs the daemon's rules for placement, balancing and liveness on a simulated storage cluster.
//
// Volumes and blocks are placed by cluster/voters and store/placement, through growth and failures (placement.go). Only
// the copying is a model: a node receives one replica at a time at a fixed speed. Then every node gets a real
// multiraft.Host with its replicas (raft.go) and a real load.Exchange (loads.go). One goroutine steps them, on a
// network without delay or loss. Gossip is not run, because memberlist needs real time; its rate is a constant.
//
// The same Config gives the same placement. The figures of Raft vary a little, because its library draws election
// timeouts from crypto/rand.
package placesim

import (
	"context"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/cluster/gossip"
)

// Config describes the cluster.
type Config struct {
	Nodes, Domains, Volumes int
	Files                   uint64 // in all volumes, by Zipf's law
	Seed                    uint64
	Fresh                   bool // the cluster begins at its full size, and no replica moves
}

// Report is the result of a simulation.
type Report struct {
	Events        []Event    `json:"events"`
	FewestLeaders int        `json:"fewest_leaders"` // volumes that one node leads, after balancing
	MostLeaders   int        `json:"most_leaders"`
	Idle          []Traffic  `json:"idle"`
	Failovers     []Failover `json:"failovers"`
}

// Traffic is what the nodes of an idle cluster send for one purpose, in messages a second.
type Traffic struct {
	Kind    string  `json:"kind"`
	Mean    float64 `json:"mean"`
	Busiest float64 `json:"busiest"`
}

// Failover says how long the volumes of failed nodes had no leader.
type Failover struct {
	Event   string  `json:"event"`
	Volumes int     `json:"volumes"` // that lost their leader, and kept a majority
	Seconds float64 `json:"seconds"` // until the last had a new one
}

// Run simulates a cluster. It stops early if ctx ends.
func Run(ctx context.Context, cfg Config) (r Report, err error) {
	c := newCluster(cfg)
	if r.Events, err = c.play(ctx, cfg); err != nil {
		return r, err
	}
	if err := runRaft(ctx, c, &r); err != nil {
		return r, err
	}
	loads, err := runLoads(ctx, cfg.Nodes)
	r.Idle = append(r.Idle, loads, Traffic{"gossip", gossip.IdleRate, gossip.IdleRate})
	return r, err
}

// traffic sums up the messages that each node has sent in a period.
func traffic(kind string, sent []int, period time.Duration) Traffic {
	sum := 0
	for _, n := range sent {
		sum += n
	}
	return Traffic{kind, float64(sum) / float64(len(sent)) / period.Seconds(), float64(slices.Max(sent)) / period.Seconds()}
}
