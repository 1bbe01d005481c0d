package placesim

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/voters"
	"github.com/unum-os/unum/internal/store/placement"
)

const (
	// fileBytes is the metadata of one small file, as docs/operations/sizing.md gives it.
	fileBytes = 190
	// copySpeed is the bytes a second at which a node receives replicas: a gigabit link.
	copySpeed = 100e6
	// moveTime is what a move takes besides copying, and the least time between two plans.
	moveTime = time.Second
	// sampledBlocks is how many block names are placed to see which move.
	sampledBlocks = 20_000
	// diskBytes is the size of every node's disks.
	diskBytes = 20e12
	// copies is the number of copies of a block.
	copies = 3
)

// Event is the effect of a change in the cluster, once nothing moves any more.
type Event struct {
	Event       string  `json:"event"`
	Nodes       int     `json:"nodes"`            // that are up
	Stopped     int     `json:"stopped_volumes"`  // without a majority
	Moved       int     `json:"moved_replicas"`   // copied to another node
	MovedBytes  uint64  `json:"moved_bytes"`      // their metadata
	Seconds     float64 `json:"seconds"`          // from the first move to the last
	Fewest      int     `json:"fewest_replicas"`  // on a node that is up
	Most        int     `json:"most_replicas"`    // likewise
	MostBytes   uint64  `json:"most_bytes"`       // of metadata on one node
	MovedBlocks float64 `json:"moved_block_part"` // of all copies of blocks, from 0 to 1
}

type cluster struct {
	members []voters.Member
	domains int
	victim  int             // the index of the member that fails
	volumes []voters.Volume // with IDs from 0
	bytes   []uint64        // by volume
	table   placement.Table
	holders [][]ids.Node // of the sampled blocks
	names   [][32]byte
}

func newCluster(cfg Config) *cluster {
	rng := rand.New(rand.NewPCG(cfg.Seed, 0))
	c := &cluster{domains: cfg.Domains, names: make([][32]byte, sampledBlocks), holders: make([][]ids.Node, sampledBlocks)}
	for i := range c.names {
		for at := 0; at < len(c.names[i]); at += 8 {
			binary.BigEndian.PutUint64(c.names[i][at:], rng.Uint64())
		}
	}
	harmonic := 0.0
	for i := range cfg.Volumes {
		harmonic += 1 / float64(i+1)
	}
	for i, rank := range rng.Perm(cfg.Volumes) {
		c.volumes = append(c.volumes, voters.Volume{ID: ids.Volume(i)})
		c.bytes = append(c.bytes, uint64(float64(cfg.Files)/harmonic/float64(rank+1))*fileBytes)
	}
	c.victim = rng.IntN(cfg.Nodes)
	return c
}

// play builds the cluster and takes it through the events. All nodes are up at the end.
func (c *cluster) play(ctx context.Context, cfg Config) (events []Event, err error) {
	set := func(up bool, which func(i int) bool) func() {
		return func() {
			for i := range c.members {
				if m := &c.members[i]; which(i) {
					m.Alive, m.Missed = up, !up
				}
			}
		}
	}
	node, domain := func(i int) bool { return i == c.victim }, func(i int) bool { return i%cfg.Domains == c.victim%cfg.Domains }
	type step struct {
		name string
		do   func()
	}
	steps := []step{{"start", func() { c.add(cfg.Nodes) }}}
	if late := cfg.Nodes / 10; late > 0 && !cfg.Fresh {
		steps = []step{{"start", func() { c.add(cfg.Nodes - late) }}, {"the last tenth joins", func() { c.add(late) }}}
	}
	if !cfg.Fresh {
		steps = append(steps, step{"a node fails", set(false, node)}, step{"it returns", set(true, node)},
			step{"a domain fails", set(false, domain)}, step{"it returns", set(true, domain)})
	}
	for _, e := range steps {
		e.do()
		r := Event{Event: e.name, MovedBlocks: c.placeBlocks()}
		if err := c.converge(ctx, &r); err != nil {
			return nil, err
		}
		c.count(&r)
		events = append(events, r)
	}
	return events, nil
}

func (c *cluster) add(nodes int) {
	for range nodes {
		i := len(c.members)
		c.members = append(c.members, voters.Member{ID: ids.Node(i + 1), Alive: true, Domain: fmt.Sprint(i % c.domains)})
	}
}

// placeBlocks plans the blocks, and returns the part of their copies that goes to other nodes.
func (c *cluster) placeBlocks() float64 {
	var disks []placement.Disk
	for _, m := range c.members {
		disks = append(disks, placement.Disk{ID: m.ID, Size: diskBytes, Domain: m.Domain, Away: m.Missed})
	}
	c.table = placement.Plan(c.table, disks, copies)
	m, moved, all := placement.NewMap(c.table), 0, 0
	for i, name := range c.names {
		now := slices.Clone(m.Of(0, name))
		for _, n := range now {
			if all++; c.holders[i] != nil && !slices.Contains(c.holders[i], n) {
				moved++
			}
		}
		c.holders[i] = now
	}
	return float64(moved) / float64(max(all, 1))
}

// converge plans and finishes moves until none is left.
func (c *cluster) converge(ctx context.Context, r *Event) error {
	type move struct {
		volume ids.Volume
		end    time.Duration
	}
	var now time.Duration
	var moves []move
	busy := map[ids.Node]time.Duration{} // until when it receives
	for ctx.Err() == nil {
		for _, m := range voters.Plan(c.members, c.volumes, nil) {
			v, end := &c.volumes[m.Volume], now
			if len(v.Voters) == 0 { // a new volume
				v.Voters = m.Target
			} else {
				v.Target = m.Target
			}
			for _, n := range v.Target {
				if !slices.Contains(v.Voters, n) {
					busy[n] = max(busy[n], now) + time.Duration(float64(c.bytes[v.ID])/copySpeed*float64(time.Second))
					end, r.Moved, r.MovedBytes = max(end, busy[n]), r.Moved+1, r.MovedBytes+c.bytes[v.ID]
				}
			}
			moves = append(moves, move{m.Volume, end + moveTime})
		}
		if len(moves) == 0 {
			if r.Moved > 0 {
				r.Seconds = now.Seconds()
			}
			return nil
		}
		now = max(now+moveTime, slices.MinFunc(moves, func(a, b move) int { return cmp.Compare(a.end, b.end) }).end)
		moves = slices.DeleteFunc(moves, func(m move) bool {
			if v := &c.volumes[m.volume]; m.end <= now && v.Target != nil {
				v.Voters, v.Target = v.Target, nil
			}
			return m.end <= now
		})
	}
	return context.Cause(ctx)
}

func (c *cluster) count(r *Event) {
	replicas, bytes := map[ids.Node]int{}, map[ids.Node]uint64{}
	for _, v := range c.volumes {
		alive := 0
		for _, n := range v.Voters {
			replicas[n]++
			if bytes[n] += c.bytes[v.ID]; c.members[n-1].Alive {
				alive++
			}
		}
		if 2*alive <= len(v.Voters) {
			r.Stopped++
		}
	}
	r.Fewest = len(c.volumes)
	for _, m := range c.members {
		if m.Alive {
			r.Nodes++
			r.Fewest, r.Most, r.MostBytes = min(r.Fewest, replicas[m.ID]), max(r.Most, replicas[m.ID]), max(r.MostBytes, bytes[m.ID])
		}
	}
}
