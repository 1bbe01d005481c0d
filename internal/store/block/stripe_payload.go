package block

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
)

// Holders compress a block independently, and stored shards may come from a release that got another payload. Shards of
// two payloads do not decode together. A payload that K shards share therefore takes precedence over a holder's own.

// fetchShards reads the shards that a census has found, except those that have been dropped since.
func (ce *census) fetchShards(ctx context.Context, name ids.BlockName, h holdings) (all map[piece]erasure.Shard, failed error) {
	failed = errs.Wrap(h.doubt, "count shards", short(name))
	all = map[piece]erasure.Shard{}
	var asked []ids.Node
	for _, p := range h.pieces {
		if p.Form == 0 || slices.Contains(asked, p.node) {
			continue
		}
		asked = append(asked, p.node)
		ctx, cancel := context.WithTimeout(ctx, ce.times.call)
		b, err := ce.cfg.RPC.Call(ctx, p.node, MethodGet, nameMsg{Name: name, Shards: true}, nil, nil)
		cancel()
		var shards []erasure.Shard
		if err == nil && len(b) > 0 {
			shards, err = erasure.Parse(name, b)
		}
		failed = cmp.Or(failed, errs.Wrap(err, "get shard from", p.node.String()))
		for _, s := range shards {
			all[piece{p.node, erasure.Kind{Form: s.Form, Row: s.Row}}] = s
		}
	}
	return all, failed
}

// decodeStripes restores a block from its shards, and returns the payload of each form that has enough good ones.
// Among several payloads of one form, all nodes choose the same: the one with the most shards.
func (rd *reader) decodeStripes(name ids.BlockName, shards map[piece]erasure.Shard) (block []byte, payloads map[erasure.Form]erasure.Payload) {
	counts := map[erasure.Source]int{}
	for _, s := range shards {
		counts[s.Source]++
	}
	g, payloads := gathering{}, map[erasure.Form]erasure.Payload{}
	for _, s := range slices.SortedFunc(maps.Values(shards), func(a, b erasure.Shard) int {
		return cmp.Or(counts[b.Source]-counts[a.Source], cmp.Compare(a.Sum, b.Sum))
	}) {
		if _, decoded := payloads[s.Form]; decoded {
			continue
		}
		if data, payload, ok := rd.decode(g, name, s, nil); ok {
			block, payloads[s.Form] = data, payload
		}
	}
	return block, payloads
}

// sharedPayload returns the decoded payload from which shards of a form must be cut: the form's own, or else, if the form
// compresses, that of an earlier layout which does.
func sharedPayload(payloads map[erasure.Form]erasure.Payload, form erasure.Form) (_ erasure.Payload, ok bool) {
	if payload, ok := payloads[form]; ok || !form.Compresses() {
		return payload, ok
	}
	for _, f := range slices.Sorted(maps.Keys(payloads)) {
		if f.Compresses() {
			return payloads[f].WithForm(form), true
		}
	}
	return erasure.Payload{}, false
}

// hasCompressedStripe reports whether some form that compresses has enough shards to give their payload.
func (h holdings) hasCompressedStripe() bool {
	return slices.ContainsFunc(h.pieces, func(p piece) bool { return p.Form.Compresses() && h.count(p.Form) >= p.Form.K() })
}

// choosePayload returns the payload from which this node must cut its shard of a block, so that the shard fits those of
// the other holders. It prefers the payload of that form's shards, then that of an earlier layout, and compresses the
// block only as a last resort. Class Unavailable means that the right payload cannot be known now.
func (pm *pieceMaker) choosePayload(ctx context.Context, name ids.BlockName, form erasure.Form, got found) (erasure.Payload, error) {
	if got.payload.Form == form {
		return got.payload, nil
	}
	if !form.Compresses() {
		return erasure.NewPayload(form, got.data), nil
	}
	all, _ := pm.census.ask(ctx, []ids.BlockName{name})
	h := all[0]
	shards, failed := map[piece]erasure.Shard{}, h.doubt
	if h.count(form) > 0 || !got.payload.Form.Compresses() && h.hasCompressedStripe() {
		shards, failed = pm.census.fetchShards(ctx, name, h)
	}
	_, payloads := pm.reader.decodeStripes(name, shards)
	if payload, ok := payloads[form]; ok {
		return payload, nil
	}
	if failed != nil { // the unread shards may have another payload
		return erasure.Payload{}, errs.E(errs.Unavailable, "make shard", short(name), "the other shards cannot be compared: %v", failed)
	}
	if got.payload.Form.Compresses() {
		payloads[got.payload.Form] = got.payload
	}
	payload, ok := sharedPayload(payloads, form)
	if !ok {
		payload = erasure.NewPayload(form, got.data)
	}
	var foreign []ids.Node
	for p, s := range shards {
		if s.Form == form && s.Source != payload.Source {
			foreign = append(foreign, p.node)
		}
	}
	switch {
	case len(foreign) == 0:
		return payload, nil
	case !h.sawAll():
		return erasure.Payload{}, errs.E(errs.Unavailable, "make shard", short(name), "an earlier release made the other shards, and too few of them are reachable")
	}
	// Repair would count a stripe of two payloads as complete, so the other shards change first. The next attempt checks them.
	slices.Sort(foreign)
	err := pm.recomputeShards(ctx, name, foreign)
	return erasure.Payload{}, cmp.Or[error](err, errs.E(errs.Unavailable, "make shard", short(name), "the shards that an earlier release made are being replaced"))
}

// recomputeShards has each of some nodes replace its shard of a block if that does not fit the others.
func (e *env) recomputeShards(ctx context.Context, name ids.BlockName, nodes []ids.Node) error {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	for _, n := range nodes {
		if _, err := e.cfg.RPC.Call(ctx, n, methodRecompute, nameMsg{Name: name}, nil, nil); err != nil {
			return errs.Wrap(err, "replace the shard on", n.String())
		}
	}
	return nil
}
