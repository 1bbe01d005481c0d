package block

import (
	"cmp"
	"context"
	"encoding/binary"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/claims"
	"github.com/unum-os/unum/internal/store/claims/claimdb"
	"github.com/unum-os/unum/internal/store/placement"
)

// unconfirmed returns the blocks of a volume that not all designated nodes confirm. A node confirms a piece only if its own
// table designates it, and does not release that claim without asking again, so two nodes never rely on each other.
func (gc *Collector) unconfirmed(ctx context.Context, place *placement.Map, v ids.Volume, names []ids.BlockName) []ids.BlockName {
	if place.Striped(v) {
		all, _ := gc.census.ask(ctx, names)
		return gc.unconfirmedStripes(ctx, place, v, names, all)
	}
	ask := map[ids.Node][]int{}
	lacks := make([]bool, len(names))
	for i, n := range names {
		keepers := place.Of(v, n)
		lacks[i] = len(keepers) == 0 // a placement without nodes: nobody would have it
		for _, p := range keepers {
			ask[p] = append(ask[p], i)
		}
	}
	for p, is := range ask {
		has, err := gc.confirmCopies(ctx, p, v, pick(names, is))
		for k, i := range is {
			lacks[i] = lacks[i] || err != nil || !has[k]
		}
	}
	var out []ids.BlockName
	for i, n := range names {
		if lacks[i] {
			out = append(out, n)
		}
	}
	return out
}

// confirmCopies asks a node which of up to maxHas blocks of a volume it has and must keep.
func (gc *Collector) confirmCopies(ctx context.Context, node ids.Node, v ids.Volume, names []ids.BlockName) ([]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, gc.times.call)
	defer cancel()
	bits, err := gc.cfg.RPC.Call(ctx, node, MethodHas, hasMsg{v}, joinNames(names), nil)
	if err != nil {
		return nil, err
	}
	if len(bits) != (len(names)+7)/8 {
		return nil, errs.E(errs.Corrupt, "ask for blocks", node.String(), "a reply of %d bytes for %d names", len(bits), len(names))
	}
	has := make([]bool, len(names))
	for i := range has {
		has[i] = bits[i/8]&(1<<(i%8)) != 0
	}
	return has, nil
}

// unconfirmedStripes returns the blocks of a striped volume of which not all K+M shards are confirmed with one payload.
// It has the holders agree on one where they differ. all is the blocks' census, which saves reading incomplete stripes.
func (gc *Collector) unconfirmedStripes(ctx context.Context, place *placement.Map, v ids.Volume, names []ids.BlockName, all []holdings) (out []ids.BlockName) {
	ask, m := map[ids.Node][]int{}, confirmMsg{Volume: v}
	for i, name := range names {
		if s := place.Stripe(v, name); all[i].complete(s) {
			m.Form = s.Form
			for _, n := range s.Holders {
				ask[n] = append(ask[n], i)
			}
		}
	}
	sources, confirmed, mixed := make([]uint64, len(names)), make([]int, len(names)), make([]bool, len(names))
	for _, n := range slices.Sorted(maps.Keys(ask)) {
		for is := range slices.Chunk(ask[n], ReadAtOnce) {
			ctx, cancel := context.WithTimeout(ctx, checkTime)
			b, err := gc.cfg.RPC.Call(ctx, n, methodConfirm, m, joinNames(pick(names, is)), nil)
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
					mixed[i] = true
				}
			}
		}
	}
	for i, name := range names {
		if mixed[i] { // the next collection finds the result
			if err := gc.recomputeShards(ctx, name, place.Stripe(v, name).Holders); err != nil {
				gc.log.Warn("keeping a block's copies because its shards have different payloads", "block", short(name), "err", err)
			}
		}
		if confirmed[i] < place.Layout(v).Width() {
			out = append(out, name)
		}
	}
	return out
}

// Unsettled lists the blocks of each volume whose stripes are not confirmed with one payload yet.
type Unsettled map[ids.Volume][]ids.BlockName

// Len returns the number of stripes.
func (u Unsettled) Len() (n int) {
	for _, names := range u {
		n += len(names)
	}
	return n
}

// SettleStripes checks the complete, compressed stripes of the blocks of which this node has a piece, and returns those that
// are unsettled. Repair counts shards without reading them, so it takes a stripe of two payloads for redundant. A node must
// therefore not leave before none is left. The check reads the stripes, so a later call takes the previous result, and checks only those.
func (gc *Collector) SettleStripes(ctx context.Context, previous Unsettled) (Unsettled, error) {
	place, left := gc.cfg.Placement(), Unsettled{}
	for _, v := range place.Table().Volumes {
		if !v.Compressed || !place.Striped(v.ID) {
			continue
		}
		check := func(names []ids.BlockName) error {
			all, _ := gc.census.ask(ctx, names)
			for _, name := range gc.unconfirmedStripes(ctx, place, v.ID, names, all) {
				if h := all[slices.Index(names, name)]; h.doubt != nil || h.complete(place.Stripe(v.ID, name)) { // otherwise repair knows what the block lacks
					left[v.ID] = append(left[v.ID], name)
				}
			}
			return context.Cause(ctx)
		}
		var err error
		if previous == nil {
			err = gc.cfg.Claims.Each(claimdb.All, v.ID, claimdb.Everything, func(page []claims.Record) error {
				names := make([]ids.BlockName, len(page))
				for i := range page {
					names[i] = page[i].Name
				}
				return check(names)
			})
		}
		for names := range slices.Chunk(previous[v.ID], ReadAtOnce) {
			err = cmp.Or(err, check(names))
		}
		if err != nil {
			return previous, err
		}
	}
	return left, nil
}
