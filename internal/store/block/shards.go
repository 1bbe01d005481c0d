package block

import (
	"cmp"
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/segment"
)

const (
	// maxShardReply bounds the bytes of shards in one reply, below the size of a frame.
	maxShardReply = 3 << 20
	// maxDecodes bounds the combinations that are tried with one shard. The widest layout has 3,876.
	maxDecodes = 4096
)

// pieces lists what the local store has of a block, the copy first. The kinds of shards come from the store, not from
// the placement, so that a stale table hides no shard.
func (c *Client) pieces(name ids.BlockName) ([]erasure.Kind, error) {
	return c.piecesBy(c.cfg.Local.Lookup, name)
}

func (c *Client) piecesBy(lookup func(segment.Name) (bool, error), name ids.BlockName) (kinds []erasure.Kind, err error) {
	for _, k := range append([]erasure.Kind{{}}, c.cfg.Local.Kinds()...) {
		if has, err := lookup(k.Name(name)); err != nil {
			return nil, err
		} else if has {
			kinds = append(kinds, k)
		}
	}
	return kinds, nil
}

// size returns the bytes that a copy of the block takes, judging by the local pieces, or 0.
func (c *Client) size(name ids.BlockName) uint32 {
	size := c.cfg.Local.Size(name)
	for _, k := range c.cfg.Local.Kinds() {
		size = cmp.Or(size, k.Form.PayloadSize(c.cfg.Local.Size(k.Name(name))))
	}
	return size
}

// readShard returns a verified local shard, or nil if there is none. It has a damaged one replaced. An error means
// that the shard exists but cannot be read now.
func (c *Client) readShard(name ids.BlockName, k erasure.Kind) ([]byte, error) {
	stored := k.Name(name)
	if has, err := c.cfg.Local.Lookup(stored); !has {
		return nil, err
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
	case errs.Has(err, errs.Unavailable) || c.cfg.Local.Has(stored):
		return nil, err
	}
	c.log.Warn("local shard of a block is bad", "block", short(name), "err", err)
	c.replace(name, k, 0, false)
	return nil, nil
}

// readShards returns a block's local shards, concatenated. There are several while a layout changes.
func (c *Client) readShards(name ids.BlockName) (all []byte, err error) {
	loading := c.cfg.Local.Ready() // the kinds are incomplete then
	for _, k := range c.cfg.Local.Kinds() {
		switch b, err := c.readShard(name, k); {
		case err != nil:
			return nil, err
		case all == nil:
			all = b
		case len(all)+len(b) <= maxShardReply:
			all = append(all, b...)
		}
	}
	if all == nil {
		return nil, loading
	}
	return all, nil
}

// makeShard reads a block from wherever it is, stores this node's shard of it, and returns the shard's size.
// none says that all nodes have answered, and that the block is lost.
func (c *Client) makeShard(ctx context.Context, v ids.Volume, name ids.BlockName, form erasure.Form) (size int, none bool, err error) {
	got, err := c.ask(ctx, name, nil)
	if err != nil {
		return 0, errs.Has(err, errs.IO), err
	}
	if got.payload.Form != form {
		got.payload = erasure.NewPayload(form, got.data)
	}
	kind := erasure.Kind{Form: form, Row: erasure.Row(c.cfg.Self)}
	stored, shard := kind.Name(name), got.payload.Shard(name, kind.Row)
	if err := c.claim(v, name, kind); err != nil {
		return 0, false, err
	}
	if err := c.cfg.Local.Put(stored, shard); err != nil {
		return 0, false, err
	}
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
