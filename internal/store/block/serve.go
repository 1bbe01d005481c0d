package block

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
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

	methodCatchUp = "block.catchup" // see Client.CatchUp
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

// short is enough of a name for a message.
func short(n ids.BlockName) string { return fmt.Sprintf("%x", n[:8]) }

// serve registers the handlers.
func (c *Client) serve() {
	c.cfg.RPC.Handle(MethodPut, c.servePut)
	c.cfg.RPC.Handle(MethodGet, c.serveGet)
	c.cfg.RPC.Handle(MethodHas, c.serveHas)
	c.cfg.RPC.Handle(MethodSizes, c.serveSizes)
	c.cfg.RPC.Handle(MethodCheck, c.serveCheck)
	c.cfg.RPC.Handle(methodPieces, c.servePieces)
	c.cfg.RPC.Handle(methodConfirm, c.serveConfirm)
	c.cfg.RPC.Handle(methodRecompute, c.serveRecompute)
	c.cfg.RPC.Handle(methodCatchUp, c.serveCatchUp)
}

func (c *Client) servePut(_ context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	c.count.peerPuts.Add(1)
	return nil, nil, c.take(func() error {
		if !m.Held {
			return c.store(&m, data, from)
		}
		return c.putHeld(m.Volume, m.Name)
	})
}

// take stores a block, unless this node takes none any more: then the writer must
// not count this copy. That is asked before, to write nothing, and again when it is
// durable, for a sync takes its time.
func (c *Client) take(store func() error) error {
	if err := c.takes(); err != nil {
		return err
	}
	if err := store(); err != nil {
		return err
	}
	return c.takes()
}

// takes refuses, with class Stale, what is to be kept by a node that keeps nothing
// any more. A writer that was held up, and knows the replicas as they were, would
// count a copy that is gone when the block is named.
func (c *Client) takes() error {
	if c.cfg.Leaving != nil && c.cfg.Leaving() {
		return errs.E(errs.Stale, "put block", "", "%v is leaving and other storage nodes have replaced it: it no longer accepts blocks", c.cfg.Self)
	}
	return nil
}

// store puts data, which from sent as the block of that name, into the own store.
func (c *Client) store(m *nameMsg, data []byte, from ids.Node) error {
	name := m.Name
	if len(data) > ids.MaxBlock {
		return errs.E(errs.TooLarge, "put block", short(name), "%d bytes, limit %d", len(data), ids.MaxBlock)
	}
	if NameOf(c.cfg.Key, data) != name {
		return errs.E(errs.Corrupt, "put block", short(name), "the data from %v does not match the block's hash", from)
	}
	return c.write(m.Volume, name, data, m.Packed)
}

func (c *Client) serveGet(_ context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	var copyErr error
	if !m.Shards {
		data, err := c.local(m.Name, nil)
		if err == nil {
			return nil, data, nil
		}
		copyErr = err
	}
	shards, err := c.readShards(m.Name)
	if shards == nil {
		return nil, nil, cmp.Or(err, copyErr)
	}
	return nil, shards, nil
}

func (c *Client) serveHas(_ context.Context, _ ids.Node, req, data []byte) (any, []byte, error) {
	var m hasMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	names, err := splitNames(data)
	if err != nil {
		return nil, nil, err
	}
	place, began := c.cfg.Placement(), time.Now()
	var kept []int
	for i, name := range names {
		if !place.Striped(m.Volume) && place.Keeps(c.cfg.Self, m.Volume, name) {
			kept = append(kept, i)
		}
	}
	stored, err := c.vouch(m.Volume, pick(names, kept), erasure.Kind{})
	if err != nil {
		return nil, nil, err
	}
	bits := make([]byte, (len(names)+7)/8)
	alone := place.Copies(m.Volume) == 1 // then this copy is read, before the others are given up
	for k, i := range kept {
		if alone && time.Since(began) > c.times.call/2 { // who asks does so again
			break
		}
		if stored[k] && (!alone || c.cfg.Local.Check(names[i], c.is) == nil) {
			bits[i/8] |= 1 << (i % 8)
		}
	}
	return nil, bits, nil
}

// has asks a node which blocks of a volume it has and is to keep, at most 4096 at a time.
func (c *Client) has(ctx context.Context, node ids.Node, v ids.Volume, names []ids.BlockName) ([]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, c.times.call)
	defer cancel()
	bits, err := c.cfg.RPC.Call(ctx, node, MethodHas, hasMsg{v}, joinNames(names), nil)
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
