package fsck

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/block"
	"github.com/unum-os/unum/internal/store/placement"
)

// states are the nodes' answers about either their copies or their shards of one block.
type states map[ids.Node]block.Copy

func (s states) count() (n int) {
	for _, state := range s {
		if state.Exists() {
			n++
		}
	}
	return n
}

// answers are what the nodes have of a block.
type answers struct {
	copies, shards int
	striped        bool       // the block depends on its shards, so expected and by refer to those
	expected       []ids.Node // the nodes that should have a piece
	by             states
	damaged        []ids.Node // where a read has just found a bad piece
	decodable      bool       // there are enough shards
	unsure         error      // why the shards could not be counted or verified
}

func (a answers) exists() bool { return a.decodable || a.copies > 0 }

// combine decides, as repair does, whether a block must have all its copies or all its shards. One kind of piece
// never makes up for the other.
func combine(place *placement.Map, v ids.Volume, b ids.BlockName, copies, shards states) answers {
	a := answers{copies: copies.count(), shards: shards.count(), expected: place.Of(v, b), by: copies}
	stripe, layout := place.Stripe(v, b), place.Layout(v)
	complete := stripe.Spread && !slices.ContainsFunc(stripe.Holders, func(n ids.Node) bool { return !shards[n].Exists() })
	if place.Striped(v) && (complete || layout.DependsOnShards(a.copies, a.shards)) {
		a.striped, a.expected, a.by = true, stripe.Holders, shards
	}
	for n, state := range copies {
		if state == block.Bad {
			a.damaged = append(a.damaged, n)
		}
	}
	return a
}

// designated returns a function that lists the nodes on which a volume's block has its copies or shards.
func (ck *Checker) designated(v ids.Volume) func(ids.BlockName) []ids.Node {
	place := ck.cfg.Layout.Map()
	return func(b ids.BlockName) []ids.Node {
		nodes := slices.Concat(place.Of(v, b), place.Stripe(v, b).Holders)
		slices.Sort(nodes)
		return slices.Compact(nodes)
	}
}

// ask asks the nodes that whom lists about their copies and shards of some blocks.
func (c *check) ask(ctx context.Context, q block.Query, names []ids.BlockName, whom func(ids.BlockName) []ids.Node) map[ids.BlockName]answers {
	place := c.cfg.Layout.Map()
	copies := c.query(ctx, q, names, whom)
	var shards map[ids.BlockName]states
	if place.Striped(q.Volume) {
		q.Shards, q.Read = true, false // the first query has read all pieces
		shards = c.query(ctx, q, names, whom)
	}
	out := map[ids.BlockName]answers{}
	for _, b := range names {
		out[b] = combine(place, q.Volume, b, copies[b], shards[b])
	}
	// A census also finds the shards of an earlier layout, which even a replicated volume may have.
	rest := slices.DeleteFunc(slices.Clone(names), func(b ids.BlockName) bool { return out[b].copies > 0 })
	for some := range slices.Chunk(rest, block.CheckAtOnce) {
		readable, err := c.cfg.Pieces.Readable(ctx, q.Volume, some, c.silent)
		for i, b := range some {
			a := out[b]
			if a.decodable = readable[i]; !a.decodable {
				a.unsure = err
			}
			out[b] = a
		}
	}
	return out
}

func (c *check) query(ctx context.Context, q block.Query, names []ids.BlockName, whom func(ids.BlockName) []ids.Node) map[ids.BlockName]states {
	out := map[ids.BlockName]states{}
	lists := map[ids.Node][]ids.BlockName{}
	for _, b := range names {
		out[b] = states{}
		for _, p := range whom(b) {
			lists[p] = append(lists[p], b)
		}
	}
	most := block.CheckAtOnce
	if q.Read {
		most = block.ReadAtOnce
	}
	var mu sync.Mutex // guards out
	c.each(ctx, slices.Collect(maps.Keys(lists)), func(p ids.Node) error {
		for some := range slices.Chunk(lists[p], most) {
			got, err := c.cfg.Pieces.Check(ctx, p, q, some)
			if err != nil {
				return err
			}
			mu.Lock()
			for i, b := range some {
				out[b][p] = got[i]
			}
			mu.Unlock()
		}
		return nil
	})
	return out
}

// decode verifies the stripes that --read has not verified yet, and corrects their answers.
func (c *check) decode(ctx context.Context, blocks []*suspect, got map[ids.BlockName]answers) {
	if !c.read {
		return
	}
	blocks = slices.DeleteFunc(slices.Clone(blocks), func(d *suspect) bool {
		a := got[d.name]
		return d.decoded || !a.exists() || a.copies > 0 && a.shards == 0
	})
	for some := range slices.Chunk(blocks, block.ReadAtOnce) {
		var names []ids.BlockName
		for _, d := range some {
			names = append(names, d.name)
		}
		for i, v := range c.cfg.Pieces.VerifyStripes(ctx, names) {
			a := got[names[i]]
			a.decodable, a.unsure, a.damaged = v.Readable, v.Err, append(a.damaged, v.Replaced...)
			got[names[i]], some[i].decoded = a, v.Readable && v.Err == nil
		}
	}
}
