package block

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
	"github.com/unum-os/unum/internal/store/segment"
)

// methodConfirm is MethodHas for shards. It takes a confirmMsg and names, and answers with 8 bytes for each: zero,
// or a number that is equal for shards that can be combined.
const methodConfirm = "block.confirm"

type confirmMsg struct {
	Volume ids.Volume   `cbor:"1,keyasint,omitempty"`
	Form   erasure.Form `cbor:"2,keyasint"`
}

// serveConfirm confirms the shards that this node can read from its disk and knows that it must keep.
func (c *Client) serveConfirm(ctx context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var m confirmMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	names, err := splitNames(data)
	if err = cmp.Or(err, c.takes()); err != nil {
		return nil, nil, err
	}
	place, kind := c.cfg.Placement(), erasure.Kind{Form: m.Form, Row: erasure.Row(c.cfg.Self)}
	var held []int
	for i, name := range names {
		if s := place.Stripe(m.Volume, name); s.Form == m.Form && s.Holds(c.cfg.Self) {
			held = append(held, i)
		}
	}
	stored, err := c.vouch(m.Volume, pick(names, held), kind)
	if err != nil {
		return nil, nil, err
	}
	out := make([]byte, 8*len(names))
	for k, i := range held {
		if stored[k] && ctx.Err() == nil {
			binary.BigEndian.PutUint64(out[8*i:], c.sourceOnDisk(names[i], kind))
		}
	}
	return nil, out, nil
}

// sourceOnDisk rereads a shard and returns its payload's length and checksum as one number, or 0 if that fails.
func (c *Client) sourceOnDisk(name ids.BlockName, kind erasure.Kind) uint64 {
	var source atomic.Uint64 // a read of a hanging disk can outlive this call
	_, err := c.verifyPiece(kind.Name(name), func(stored segment.Name, b []byte) bool {
		shards, err := erasure.Parse(name, b)
		if err != nil || !erasure.Intact(stored, b) {
			return false
		}
		source.Store(uint64(shards[0].Length+1)<<32 | uint64(shards[0].Sum))
		return true
	})
	if err != nil {
		return 0
	}
	return source.Load()
}

// unconfirmed is unsure for a striped volume: it returns the blocks of which not all K+M shards are confirmed.
func (c *Client) unconfirmed(ctx context.Context, place *placement.Map, v ids.Volume, names []ids.BlockName) (out []ids.BlockName) {
	ask, m := map[ids.Node][]int{}, confirmMsg{Volume: v}
	all, _ := c.census(ctx, names) // saves reading the shards of incomplete stripes
	for i, name := range names {
		if s := place.Stripe(v, name); all[i].complete(s) {
			m.Form = s.Form
			for _, n := range s.Holders {
				ask[n] = append(ask[n], i)
			}
		}
	}
	sources, confirmed := make([]uint64, len(names)), make([]int, len(names))
	for _, n := range slices.Sorted(maps.Keys(ask)) {
		for is := range slices.Chunk(ask[n], ReadAtOnce) {
			ctx, cancel := context.WithTimeout(ctx, checkTime)
			b, err := c.cfg.RPC.Call(ctx, n, methodConfirm, m, joinNames(pick(names, is)), nil)
			cancel()
			if err != nil || len(b) != 8*len(is) {
				break
			}
			for k, i := range is {
				switch source := binary.BigEndian.Uint64(b[8*k:]); {
				case source == 0:
				case confirmed[i] == 0 || source == sources[i]:
					sources[i] = source
					confirmed[i]++
				default:
					c.log.Warn("keeping a block's copies because its shards have different payloads", "block", short(names[i]), "peer", n)
				}
			}
		}
	}
	for i, name := range names {
		if confirmed[i] < place.Layout(v).Width() {
			out = append(out, name)
		}
	}
	return out
}
