package block

import (
	"context"
	"encoding/binary"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/segment"
)

// MethodSizes takes up to maxHas names, one after the other. The answer has four bytes for each, big endian: the
// block's size on that node's disk, or 0.
const MethodSizes = "block.sizes"

// Sizes returns how many bytes each block takes on a disk, compressed if it is. For a block that this node lacks
// it asks the first live node in the block's order; 0 means that this node lacks it too.
func (rd *reader) Sizes(ctx context.Context, names []ids.BlockName) ([]uint32, error) {
	sizes := make([]uint32, len(names))
	ask := map[ids.Node][]int{}
	place := rd.cfg.Placement()
	for i, name := range names {
		if rd.cfg.Local != nil {
			var err error
			if sizes[i], err = rd.local.knownSize(name); err != nil {
				return nil, err
			}
		}
		if sizes[i] > 0 {
			continue
		}
		for _, n := range place.Order(name) {
			if n != rd.cfg.Self && rd.alive(n) {
				ask[n] = append(ask[n], i)
				break
			}
		}
	}
	for n, all := range ask {
		for some := range slices.Chunk(all, maxHas) {
			var req []byte
			for _, i := range some {
				req = append(req, names[i][:]...)
			}
			ctx, cancel := context.WithTimeout(ctx, rd.times.call)
			got, err := rd.cfg.RPC.Call(ctx, n, MethodSizes, struct{}{}, req, nil)
			cancel()
			if err == nil && len(got) != 4*len(some) {
				err = errs.E(errs.Corrupt, "", "", "a reply of %d bytes for %d names", len(got), len(some))
			}
			if err != nil {
				return nil, errs.Wrap(err, "ask for block sizes", n.String())
			}
			for k, i := range some {
				sizes[i] = min(binary.BigEndian.Uint32(got[4*k:]), ids.MaxBlock)
			}
		}
	}
	return sizes, nil
}

func (sv *server) serveSizes(_ context.Context, _ ids.Node, _, data []byte) (any, []byte, error) {
	const size = len(segment.Name{})
	if len(data)%size != 0 || len(data) > maxHas*size {
		return nil, nil, errs.E(errs.Invalid, "ask for block sizes", "", "%d bytes of names, at most %d names", len(data), maxHas)
	}
	var out []byte
	for name := range slices.Chunk(data, size) {
		n, err := sv.local.knownSize(ids.BlockName(name))
		if err != nil {
			return nil, nil, err
		}
		out = binary.BigEndian.AppendUint32(out, n)
	}
	return nil, out, nil
}
