package block

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
)

// methodRecompute takes a nameMsg. The node verifies the block's stripe itself, and replaces its own wrong shards.
const methodRecompute = "block.recompute"

// Verification is the result of decoding a block's shards.
type Verification struct {
	Readable bool       // the shards, or else a copy, match the block's hash
	Replaced []ids.Node // their shards were wrong despite a valid checksum
	Err      error      // why a shard could not be compared or replaced
}

// VerifyStripes decodes up to CheckAtOnce blocks, and compares all their shards on live nodes with the result.
func (ck *Checker) VerifyStripes(ctx context.Context, names []ids.BlockName) []Verification {
	all, _ := ck.census.ask(ctx, names)
	out := make([]Verification, len(names))
	var wg sync.WaitGroup
	for first := range repairers {
		wg.Go(func() {
			for i := first; i < len(names); i += repairers {
				out[i] = ck.verifyStripe(ctx, names[i], all[i])
			}
		})
	}
	wg.Wait()
	return out
}

func (ck *Checker) verifyStripe(ctx context.Context, name ids.BlockName, h holdings) (v Verification) {
	ctx, cancel := context.WithTimeout(ctx, checkTime)
	defer cancel()
	var corrected map[piece][]byte
	corrected, v.Readable, v.Err = ck.compareShards(ctx, name, h)
	for p := range corrected {
		if _, err := ck.cfg.RPC.Call(ctx, p.node, methodRecompute, nameMsg{Name: name}, nil, nil); err != nil {
			v.Err = errs.Wrap(err, "replace a wrong shard on", p.node.String())
		} else {
			v.Replaced = append(v.Replaced, p.node)
		}
	}
	return v
}

// compareShards restores a block, and returns the correct bytes of each shard that differs from them.
// An error means that there may be more.
func (ck *Checker) compareShards(ctx context.Context, name ids.BlockName, h holdings) (corrected map[piece][]byte, readable bool, err error) {
	shards, err := ck.fetchShards(ctx, name, h)
	var block []byte
	g, payloads := gathering{}, map[erasure.Form]erasure.Payload{}
	for _, s := range shards {
		if _, decoded := payloads[s.Form]; decoded {
			continue
		}
		if data, payload, ok := ck.reader.decode(g, name, s, nil); ok {
			block, payloads[s.Form] = data, payload
		}
	}
	if len(payloads) == 0 {
		got, failed := ck.reader.find(ctx, name, nil)
		if errs.Has(failed, errs.IO) {
			return nil, false, err
		} else if failed != nil {
			return nil, false, failed
		}
		block = got.data
	}
	corrected = map[piece][]byte{}
	for p, s := range shards {
		payload, decoded := payloads[s.Form]
		if !decoded {
			if payload = erasure.NewPayload(s.Form, block); s.Form.Compresses() && payload.Source != s.Source {
				continue // another build may have compressed it
			}
		}
		if want := payload.Shard(name, s.Row); payload.Source != s.Source || !bytes.HasSuffix(want, s.Data) {
			corrected[p] = want
		}
	}
	return corrected, true, err
}

// fetchShards reads the shards that a census has found, except those that have been dropped since.
func (ck *Checker) fetchShards(ctx context.Context, name ids.BlockName, h holdings) (all map[piece]erasure.Shard, failed error) {
	failed = errs.Wrap(h.doubt, "count shards", short(name))
	all = map[piece]erasure.Shard{}
	var asked []ids.Node
	for _, p := range h.pieces {
		if p.Form == 0 || slices.Contains(asked, p.node) {
			continue
		}
		asked = append(asked, p.node)
		ctx, cancel := context.WithTimeout(ctx, ck.times.call)
		b, err := ck.cfg.RPC.Call(ctx, p.node, MethodGet, nameMsg{Name: name, Shards: true}, nil, nil)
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

func (ck *Checker) serveRecompute(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	all, _ := ck.census.ask(ctx, []ids.BlockName{m.Name})
	corrected, readable, err := ck.compareShards(ctx, m.Name, all[0])
	if !readable && err == nil {
		err = errs.E(errs.IO, "decode block", short(m.Name), "too few good shards")
	}
	for p, shard := range corrected {
		if p.node != ck.cfg.Self {
			continue
		}
		ck.log.Warn("replacing a shard that does not match its block", "block", short(m.Name))
		ck.damage.found.Add(1)
		stored := p.Name(m.Name)
		if err := ck.cfg.Local.Replace(stored, shard); err != nil {
			ck.ledger.reportDamage(stored)
			return nil, nil, err
		}
		ck.damage.mended.Add(1)
		err = nil // the caller must report the replacement, and compares the other shards itself
	}
	return nil, nil, err
}
