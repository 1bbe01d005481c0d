package block

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

// methodPieces takes a censusQuery and up to maxHas names. The answer begins with 1 if the node has space for conversions,
// or 0. For each name follow the block's size (4 bytes, big endian), the number of pieces, and the form and row of each.
const methodPieces = "block.pieces"

type censusQuery struct {
	ClaimFor *ids.Volume `cbor:"1,keyasint,omitempty"` // the volume that will rely on the pieces, if any
}

// piece is a copy or a shard on a node.
type piece struct {
	node ids.Node
	erasure.Kind
}

// holdings is what the live nodes have of one block. It guides repair and conversion, but never justifies a drop.
type holdings struct {
	pieces []piece
	size   uint32 // of a copy
	doubt  error  // why a node that seems alive gave no answer

	allAsked bool // no node of the table seemed dead
}

// sawAll reports whether every node of the table has answered, so that the block has no other pieces.
func (h holdings) sawAll() bool { return h.allAsked && h.doubt == nil }

// count returns the number of copies, for form 0, or of different shards.
func (h holdings) count(f erasure.Form) (n int) {
	var seen [256]bool
	for _, p := range h.pieces {
		if p.Form == f && (f == 0 || !seen[p.Row]) {
			seen[p.Row] = true
			n++
		}
	}
	return n
}

// strength returns the number of copies that the best form is worth, or 0 if the block cannot be read.
func (h holdings) strength() (copies int) {
	for i, p := range h.pieces {
		if i == 0 || p.Form != h.pieces[i-1].Form {
			copies = max(copies, h.count(p.Form)-max(p.Form.K(), 1)+1)
		}
	}
	return copies
}

// hasShard reports whether a holder has its shard.
func (h holdings) hasShard(s placement.Stripe, n ids.Node) bool {
	return slices.Contains(h.pieces, piece{n, s.Kind(n)})
}

// complete reports whether the stripe can replace the block's other pieces.
func (h holdings) complete(s placement.Stripe) bool {
	return s.Spread && !slices.ContainsFunc(s.Holders, func(n ids.Node) bool { return !h.hasShard(s, n) })
}

// census finds out which pieces of some blocks the live nodes have, and answers that question for this node.
type census struct {
	*env
	local  *localStore
	ledger *Ledger
	order  func(ids.BlockName) []ids.Node // reader.order
}

// ask asks the live nodes what they have of up to maxHas blocks. It also returns which nodes have space for conversions.
func (ce *census) ask(ctx context.Context, names []ids.BlockName) (all []holdings, hasSpace map[ids.Node]bool) {
	return ce.askWith(ctx, censusQuery{}, names, nil)
}

// askWith does not ask the nodes for which failed has a timeout or a lost connection.
func (ce *census) askWith(ctx context.Context, q censusQuery, names []ids.BlockName, failed map[ids.Node]error) (all []holdings, hasSpace map[ids.Node]bool) {
	all, hasSpace = make([]holdings, len(names)), map[ids.Node]bool{}
	allAsked := ce.reachesAll(ce.cfg.Placement())
	for i := range all {
		all[i].allAsked = allAsked
	}
	likely := maxAsked + ce.cfg.Placement().Widest()
	for _, first := range []bool{true, false} { // the other nodes are asked only about what seems lost
		ask := map[ids.Node][]int{}
		for i, name := range names {
			if all[i].strength() > 0 {
				continue
			}
			for k, n := range slices.DeleteFunc(ce.order(name), func(n ids.Node) bool { return !ce.alive(n) }) {
				if first == (k <= likely || n == ce.cfg.Self) {
					ask[n] = append(ask[n], i)
				}
			}
		}
		var wg sync.WaitGroup
		var mu sync.Mutex
		for n, is := range ask {
			wg.Go(func() {
				var got []holdings
				space, err := false, failed[n]
				if !errs.Unanswered(err) {
					got, space, err = ce.piecesOn(ctx, n, q, pick(names, is))
				}
				err = errs.Wrap(err, "ask", n.String())
				mu.Lock()
				defer mu.Unlock()
				hasSpace[n] = space
				for k, i := range is {
					if h := &all[i]; err != nil {
						h.doubt = err
					} else {
						h.pieces, h.size = append(h.pieces, got[k].pieces...), max(h.size, got[k].size)
					}
				}
			})
		}
		wg.Wait()
	}
	return all, hasSpace
}

func (ce *census) piecesOn(ctx context.Context, n ids.Node, q censusQuery, names []ids.BlockName) (all []holdings, space bool, err error) {
	if n == ce.cfg.Self {
		b, err := ce.listPieces(ctx, q, names)
		if err != nil {
			return nil, false, err
		}
		return parsePieces(n, b, len(names))
	}
	limit := ce.times.census
	if q.ClaimFor != nil {
		limit = checkTime
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	b, err := ce.cfg.RPC.Call(ctx, n, methodPieces, q, joinNames(names), nil)
	if err != nil {
		return nil, false, err
	}
	return parsePieces(n, b, len(names))
}

func (ce *census) servePieces(ctx context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var q censusQuery
	if err := wire.Unmarshal(req, &q); err != nil {
		return nil, nil, err
	}
	names, err := splitNames(data)
	if err != nil {
		return nil, nil, err
	}
	b, err := ce.listPieces(ctx, q, names)
	return nil, b, err
}

func (ce *census) listPieces(ctx context.Context, q censusQuery, names []ids.BlockName) (_ []byte, err error) {
	found := make([][]erasure.Kind, len(names))
	if q.ClaimFor != nil {
		found, err = ce.ledger.piecesFor(ctx, *q.ClaimFor, names)
	} else {
		for i := 0; i < len(names) && err == nil; i++ {
			found[i], err = ce.local.pieces(names[i])
		}
	}
	if err != nil {
		return nil, err
	}
	b := []byte{0}
	if ce.local.convertSpace() > 0 {
		b[0] = 1
	}
	for i, kinds := range found {
		b = append(binary.BigEndian.AppendUint32(b, ce.local.size(names[i])), byte(len(kinds)))
		for _, k := range kinds {
			b = append(b, byte(k.Form), k.Row)
		}
	}
	return b, nil
}

func parsePieces(from ids.Node, b []byte, names int) (all []holdings, space bool, err error) {
	if len(b) > 0 {
		space, b = b[0] == 1, b[1:]
	}
	for len(all) < names && len(b) >= 5 && len(b) >= 5+2*int(b[4]) {
		h, end := holdings{size: binary.BigEndian.Uint32(b)}, 5+2*int(b[4])
		for k := range slices.Chunk(b[5:end], 2) {
			h.pieces = append(h.pieces, piece{from, erasure.Kind{Form: erasure.Form(k[0]), Row: k[1]}})
		}
		all, b = append(all, h), b[end:]
	}
	if len(all) != names || len(b) > 0 {
		return nil, false, errs.E(errs.Corrupt, "ask for pieces", from.String(), "the reply does not describe %d blocks", names)
	}
	return all, space, nil
}

func pick(names []ids.BlockName, indexes []int) []ids.BlockName {
	out := make([]ids.BlockName, len(indexes))
	for k, i := range indexes {
		out[k] = names[i]
	}
	return out
}

func joinNames(names []ids.BlockName) []byte {
	b := make([]byte, 0, len(names)*len(ids.BlockName{}))
	for _, n := range names {
		b = append(b, n[:]...)
	}
	return b
}

func splitNames(b []byte) (names []ids.BlockName, err error) {
	const size = len(ids.BlockName{})
	if len(b)%size != 0 || len(b) > maxHas*size {
		return nil, errs.E(errs.Invalid, "ask for blocks", "", "%d bytes of names, at most %d names", len(b), maxHas)
	}
	for name := range slices.Chunk(b, size) {
		names = append(names, ids.BlockName(name))
	}
	return names, nil
}
