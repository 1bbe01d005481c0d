package block

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// maxShardReply bounds the bytes of shards in one reply, below the size of a frame.
	maxShardReply = 3 << 20
	// maxDamagedShards bounds the damaged shards that are remembered in order to count their repair.
	maxDamagedShards = 4096
	// maxDecodes bounds the combinations that are tried with one shard. The widest layout has 3,876.
	maxDecodes = 4096
)

// shardIndex says under which names the local store may have shards. It comes from the store, not from the
// placement, so that a stale table hides no shard from readers or from the collection.
type shardIndex struct {
	known atomic.Pointer[[]erasure.Kind] // only grows

	mu      sync.Mutex
	damaged map[segment.Name]bool
}

func (x *shardIndex) kinds() []erasure.Kind {
	if known := x.known.Load(); known != nil {
		return *known
	}
	return nil
}

func (x *shardIndex) add(k erasure.Kind) {
	for k.Form != 0 {
		old := x.known.Load()
		if kinds := x.kinds(); slices.Contains(kinds, k) || x.known.CompareAndSwap(old, new(append(slices.Clip(kinds), k))) {
			return
		}
	}
}

// noteDamage remembers a shard that the scrub or fsck has found damaged.
func (x *shardIndex) noteDamage(name segment.Name) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if len(x.damaged) < maxDamagedShards {
		x.damaged[name] = true
	}
}

// resolve forgets the damaged shards for which over is true, and returns their number.
func (x *shardIndex) resolve(over func(segment.Name) bool) uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	before := len(x.damaged)
	maps.DeleteFunc(x.damaged, func(name segment.Name, _ bool) bool { return over(name) })
	return uint64(before - len(x.damaged))
}

// indexShards visits every name in the store.
func (c *Client) indexShards() {
	c.shards.damaged = map[segment.Name]bool{}
	c.cfg.Local.EachName(func(name segment.Name) { c.shards.add(erasure.KindOf(name)) })
}

// pieces lists what the local store has of a block, the copy first.
func (c *Client) pieces(name ids.BlockName) (kinds []erasure.Kind) {
	if c.cfg.Local.Has(name) {
		kinds = append(kinds, erasure.Kind{})
	}
	for _, k := range c.shards.kinds() {
		if c.cfg.Local.Has(k.Name(name)) {
			kinds = append(kinds, k)
		}
	}
	return kinds
}

// claim protects all local pieces of a block from the running collection, and reports whether there is a copy.
func (c *Client) claim(name ids.BlockName) bool {
	for _, k := range c.shards.kinds() {
		c.cfg.Local.Claim(k.Name(name))
	}
	return c.cfg.Local.Claim(name)
}

// size returns the bytes that a copy of the block takes, judging by the local pieces, or 0.
func (c *Client) size(name ids.BlockName) uint32 {
	size := c.cfg.Local.Size(name)
	for _, k := range c.shards.kinds() {
		size = cmp.Or(size, k.Form.PayloadSize(c.cfg.Local.Size(k.Name(name))))
	}
	return size
}

// readShard returns a verified local shard, or nil if there is none. It has a damaged one replaced. An error means
// that the shard exists but cannot be read now.
func (c *Client) readShard(name ids.BlockName, k erasure.Kind) ([]byte, error) {
	stored := k.Name(name)
	if !c.cfg.Local.Has(stored) {
		return nil, nil
	}
	b, err := c.cfg.Local.GetUnverified(stored, nil)
	if err == nil && erasure.Intact(stored, b) {
		return b, nil
	}
	if err == nil { // Get drops only the damaged record, and may find a good one on another disk
		if b, err = c.cfg.Local.Get(stored, nil); err == nil && erasure.Intact(stored, b) {
			return b, nil
		}
	}
	switch {
	case err == nil:
		c.cfg.Local.Forget(stored)
	case errs.Has(err, errs.NotFound):
		return nil, nil
	case c.cfg.Local.Has(stored):
		return nil, err
	}
	c.count.badLocal.Add(1)
	c.log.Warn("local shard of a block is bad", "block", short(name), "err", err)
	c.repair.rewalk()
	return nil, nil
}

// readShards returns a block's local shards, concatenated. There are several while a layout changes.
func (c *Client) readShards(name ids.BlockName) (all []byte, err error) {
	for _, k := range c.shards.kinds() {
		switch b, err := c.readShard(name, k); {
		case err != nil:
			return nil, err
		case all == nil:
			all = b
		case len(all)+len(b) <= maxShardReply:
			all = append(all, b...)
		}
	}
	return all, nil
}

// makeShard reads a block from wherever it is, stores this node's shard of it, and returns the shard's size.
// none says that all nodes have answered, and that the block is lost.
func (c *Client) makeShard(ctx context.Context, name ids.BlockName, form erasure.Form) (size int, none bool, err error) {
	got, err := c.ask(ctx, name, nil)
	if err != nil {
		return 0, errs.Has(err, errs.IO), err
	}
	if got.payload.Form != form {
		got.payload = erasure.NewPayload(form, got.data)
	}
	kind := erasure.Kind{Form: form, Row: erasure.Row(c.cfg.Self)}
	stored, shard := kind.Name(name), got.payload.Shard(name, kind.Row)
	c.shards.add(kind)
	if err := c.cfg.Local.Put(stored, shard); err != nil {
		return 0, false, err
	}
	c.repair.mended.Add(c.shards.resolve(func(n segment.Name) bool { return n == stored }))
	return len(shard), false, nil
}

// gathering holds the shards that one read has received.
type gathering map[erasure.Source][]erasure.Shard

// lacking returns how many more answers the read needs at least.
func (g gathering) lacking() int {
	least := 0
	for source, shards := range g {
		if n := max(source.Form.K()-len(shards), 1); least == 0 || n < least {
			least = n
		}
	}
	return max(least, 1)
}

// decode adds a shard to g, and reports whether that has restored the block, to buf if it fits.
func (c *Client) decode(g gathering, name ids.BlockName, s erasure.Shard, buf []byte) ([]byte, erasure.Payload, bool) {
	others, k := g[s.Source], s.Form.K()
	if slices.ContainsFunc(others, func(o erasure.Shard) bool { return o.Row == s.Row }) {
		return nil, erasure.Payload{}, false
	}
	g[s.Source] = append(others, s)
	// A shard that is wrong despite its checksum fails the hash, so every choice of the earlier shards is tried.
	var data []byte
	var payload erasure.Payload
	attempts := 0
	var try func(chosen, rest []erasure.Shard) bool
	try = func(chosen, rest []erasure.Shard) bool {
		switch {
		case len(chosen)+len(rest) < k || attempts == maxDecodes:
			return false
		case len(chosen) < k:
			return try(append(chosen, rest[0]), rest[1:]) || try(chosen, rest[1:])
		}
		attempts++
		var err error
		data, payload, err = erasure.Decode(chosen, buf)
		return err == nil && NameOf(c.cfg.Key, data) == name
	}
	if try([]erasure.Shard{s}, others) {
		return data, payload, true
	}
	if len(others) == k-1 {
		c.count.badPeer.Add(1)
		c.log.Warn("shards do not match their block's hash", "block", short(name))
	}
	return nil, erasure.Payload{}, false
}
