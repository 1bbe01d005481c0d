package block

import (
	"bytes"
	"context"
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
	var corrected map[piece]correction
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

// correction is the right content of a shard.
type correction struct {
	shard   []byte
	foreign bool // the shard is not damaged, but made from another release's compression of the block
}

// compareShards restores a block, and returns the correct bytes of each shard that differs from them.
// An error means that there may be more.
func (ck *Checker) compareShards(ctx context.Context, name ids.BlockName, h holdings) (corrected map[piece]correction, readable bool, err error) {
	shards, err := ck.census.fetchShards(ctx, name, h)
	block, payloads := ck.reader.decodeStripes(name, shards)
	if len(payloads) == 0 {
		got, failed := ck.reader.find(ctx, name, nil)
		if errs.Has(failed, errs.IO) {
			return nil, false, err
		} else if failed != nil {
			return nil, false, failed
		}
		block = got.data
	}
	corrected = map[piece]correction{}
	sawAll := h.allAsked && err == nil
	for p, s := range shards {
		payload, decoded := sharedPayload(payloads, s.Form)
		if !decoded {
			payload = erasure.NewPayload(s.Form, block)
		}
		foreign := s.Form.Compresses() && payload.Source != s.Source
		// Such a shard is useless only if no absent or future shards can complete its stripe.
		if _, complete := payloads[s.Form]; foreign && !complete && !sawAll {
			continue
		}
		if want := payload.Shard(name, s.Row); payload.Source != s.Source || !bytes.HasSuffix(want, s.Data) {
			corrected[p] = correction{want, foreign}
		}
	}
	return corrected, true, err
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
	for p, c := range corrected {
		if p.node != ck.cfg.Self {
			continue
		}
		if !c.foreign {
			ck.log.Warn("replacing a shard that does not match its block", "block", short(m.Name))
			ck.damage.found.Add(1)
		}
		stored := p.Name(m.Name)
		if err := ck.cfg.Local.Replace(stored, c.shard); err != nil {
			ck.ledger.reportDamage(stored)
			return nil, nil, err
		}
		if !c.foreign {
			ck.damage.mended.Add(1)
		}
		err = nil // the caller must report the replacement, and compares the other shards itself
	}
	return nil, nil, err
}
