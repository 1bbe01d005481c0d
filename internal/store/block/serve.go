package block

import (
	"cmp"
	"context"
	"encoding/binary"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
)

// The calls that storing nodes answer. The answers of MethodGet are big: node
// assembly sends its calls on rpc's bulk lane.
const (
	MethodPut = "block.put" // nameMsg and the block, unless it is held; the answer means: durable here
	MethodGet = "block.get" // nameMsg; the answer is the block, or else the node's shards of it
	MethodHas = "block.has" // hasMsg, and names one after the other; the answer has a bit for each, lowest first: it is to keep the block, and has it

	methodCatchUp = "block.catchup" // see Journals.CatchUp
)

// maxHas bounds the names of one block.has.
const maxHas = 4096

// nameMsg asks for, or announces, one block.
type nameMsg struct {
	Name   ids.BlockName `cbor:"1,keyasint"`
	Held   bool          `cbor:"2,keyasint,omitempty"` // put what is there already: class NotFound if it is not
	Packed bool          `cbor:"3,keyasint,omitempty"` // it is to be kept so
	// Shards asks for the shards even if there is a copy. The answer is empty if there are none.
	Shards bool `cbor:"5,keyasint,omitempty"`
	// Volume is the one for which a block is put.
	Volume ids.Volume `cbor:"6,keyasint,omitempty"`
}

// hasMsg says of which volume the blocks are.
type hasMsg struct {
	Volume ids.Volume `cbor:"1,keyasint,omitempty"`
}

// server answers the peers' gets, and their questions about the pieces on this node.
type server struct {
	*env
	local  *localStore
	ledger *Ledger
}

func (sv *server) serveGet(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	var copyErr error
	if !m.Shards {
		data, err := sv.local.readCopy(m.Name, nil)
		if err == nil {
			return nil, data, nil
		}
		copyErr = err
	}
	shards, err := sv.local.readShards(m.Name)
	if shards == nil {
		return nil, nil, cmp.Or(err, copyErr)
	}
	return nil, shards, nil
}

func (sv *server) serveHas(_ context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var m hasMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	names, err := splitNames(data)
	if err != nil {
		return nil, nil, err
	}
	place, began := sv.cfg.Placement(), time.Now()
	var kept []int
	for i, name := range names {
		if !place.Striped(m.Volume) && place.Keeps(sv.cfg.Self, m.Volume, name) {
			kept = append(kept, i)
		}
	}
	stored, err := sv.ledger.claimStored(m.Volume, pick(names, kept), erasure.Kind{})
	if err != nil {
		return nil, nil, err
	}
	bits := make([]byte, (len(names)+7)/8)
	alone := place.Copies(m.Volume) == 1 // then this copy is read, before the others are given up
	for k, i := range kept {
		if alone && time.Since(began) > sv.times.call/2 { // who asks does so again
			break
		}
		if stored[k] && (!alone || sv.cfg.Local.Check(names[i], sv.matchesName) == nil) {
			bits[i/8] |= 1 << (i % 8)
		}
	}
	return nil, bits, nil
}

// methodConfirm is MethodHas for shards. It takes a confirmMsg and names, and answers with 8 bytes for each: zero,
// or a number that is equal for shards that can be combined.
const methodConfirm = "block.confirm"

type confirmMsg struct {
	Volume ids.Volume   `cbor:"1,keyasint,omitempty"`
	Form   erasure.Form `cbor:"2,keyasint"`
}

// serveConfirm confirms the shards that this node can read from its disk and knows that it must keep.
func (sv *server) serveConfirm(ctx context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var m confirmMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	names, err := splitNames(data)
	if err = cmp.Or(err, sv.local.checkNotLeaving()); err != nil {
		return nil, nil, err
	}
	place, kind := sv.cfg.Placement(), erasure.Kind{Form: m.Form, Row: erasure.Row(sv.cfg.Self)}
	var held []int
	for i, name := range names {
		if s := place.Stripe(m.Volume, name); s.Form == m.Form && s.Holds(sv.cfg.Self) {
			held = append(held, i)
		}
	}
	stored, err := sv.ledger.claimStored(m.Volume, pick(names, held), kind)
	if err != nil {
		return nil, nil, err
	}
	out := make([]byte, 8*len(names))
	for k, i := range held {
		if stored[k] && ctx.Err() == nil {
			binary.BigEndian.PutUint64(out[8*i:], sv.local.sourceOnDisk(names[i], kind))
		}
	}
	return nil, out, nil
}
