package block

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

const (
	// methodAwait takes a nameMsg, and answers like the put of that block that is in progress here. It fails with class
	// NotFound if there is none.
	methodAwait = "block.await"
	// methodForwarded takes a forwardedMsg.
	methodForwarded = "block.forwarded"

	// maxForwarding bounds the bytes that this node has yet to forward. Beyond it, writers send the copies themselves.
	maxForwarding = 64 << 20
	// maxReason bounds the text of a forwardedMsg.
	maxReason = 1 << 10
)

// putMsg is the request of MethodPut. The answer has one byte if the node forwards the block.
type putMsg struct {
	nameMsg
	Chain *chainMsg `cbor:"20,keyasint,omitempty"`
}

// chainMsg asks a node to forward a block to Rest[0], with the remainder of Rest, and to tell the writer the outcome.
type chainMsg struct {
	Writer ids.Node   `cbor:"1,keyasint"`
	Put    uint64     `cbor:"2,keyasint"` // chosen by the writer
	Rest   []ids.Node `cbor:"3,keyasint"`
}

// forwardedMsg tells a writer how a node has answered the forwarded put.
type forwardedMsg struct {
	Put      uint64     `cbor:"1,keyasint"`
	To       ids.Node   `cbor:"2,keyasint"`
	Durable  bool       `cbor:"3,keyasint,omitempty"`
	Forwards bool       `cbor:"4,keyasint,omitempty"` // To forwards the block in turn
	Class    errs.Class `cbor:"5,keyasint,omitempty"` // of the error, unless Durable
	Reason   string     `cbor:"6,keyasint,omitempty"`
}

// receiver stores the blocks that peers put, and forwards them along their chains.
type receiver struct {
	*env
	local    *localStore
	ledger   *Ledger
	tasks    *tasks
	activity *activity

	forwarding     atomic.Int64 // bytes; see maxForwarding
	forwardedBytes atomic.Uint64

	mu      sync.Mutex
	storing map[ids.BlockName]*storing // one of the puts in progress for each block
}

// storing is a put in progress.
type storing struct {
	done chan struct{} // closed when err is final
	err  error
}

func newReceiver(e *env, local *localStore, ledger *Ledger, tasks *tasks, activity *activity) *receiver {
	return &receiver{env: e, local: local, ledger: ledger, tasks: tasks, activity: activity, storing: map[ids.BlockName]*storing{}}
}

// servePut answers for this node's copy alone, so that a stalled successor cannot hide it.
func (rc *receiver) servePut(_ context.Context, from ids.Node, req []byte, block *buffer.Buffer) (_ any, answer []byte, err error) {
	var m putMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	rc.activity.record()
	if m.Held {
		return nil, nil, rc.putHeld(m.Volume, m.Name)
	}
	end := rc.beginStoring(m.Name)
	err = rc.local.unlessLeaving(func() error {
		if err := rc.verify(m.Name, block.Data, from); err != nil {
			return err
		}
		if m.Chain != nil && rc.mayForward(m.Chain, from) && rc.startForward(m, block) {
			answer = []byte{1}
		}
		return rc.local.writeCopy(m.Volume, m.Name, block.Data, m.Packed)
	})
	end(err)
	return nil, answer, err
}

// putHeld is a put of a block that this node should have already.
func (rc *receiver) putHeld(v ids.Volume, name ids.BlockName) error {
	return rc.local.unlessLeaving(func() error {
		stored, err := rc.ledger.claimStored(v, []ids.BlockName{name}, erasure.Kind{})
		if err == nil && !stored[0] {
			return errs.E(errs.NotFound, "put block", short(name), "not in the store")
		}
		return err
	})
}

// verify checks the data that a peer has sent against the block's name.
func (rc *receiver) verify(name ids.BlockName, data []byte, from ids.Node) error {
	if len(data) > ids.MaxBlock {
		return errs.E(errs.TooLarge, "put block", short(name), "%d bytes, limit %d", len(data), ids.MaxBlock)
	}
	if NameOf(rc.cfg.Key, data) != name {
		return errs.E(errs.Corrupt, "put block", short(name), "the data from %v does not match the block's hash", from)
	}
	return nil
}

// mayForward reports whether a chain is short, names only storage nodes, and visits none twice. It becomes shorter with
// each hop, so it ends.
func (rc *receiver) mayForward(c *chainMsg, from ids.Node) bool {
	if len(c.Rest) == 0 || len(c.Rest) >= maxChain {
		return false
	}
	table := rc.cfg.Placement().Table().Nodes
	for i, n := range c.Rest {
		stores := slices.ContainsFunc(table, func(p placement.Node) bool { return p.ID == n })
		if !stores || n == rc.cfg.Self || n == from || n == c.Writer || slices.Contains(c.Rest[:i], n) {
			return false
		}
	}
	return true
}

// startForward forwards a verified block in the background, and reports false if it cannot.
func (rc *receiver) startForward(m putMsg, block *buffer.Buffer) bool {
	size := int64(len(block.Data))
	block.Retain()
	end := func() {
		block.Release()
		rc.forwarding.Add(-size)
	}
	started := rc.forwarding.Add(size) <= maxForwarding && rc.tasks.start(func() {
		defer end()
		rc.forward(m, block)
	})
	if !started {
		end()
	}
	return started
}

// forward sends a block to the next node of its chain, and that node's answer to the writer.
func (rc *receiver) forward(m putMsg, block *buffer.Buffer) {
	chain := *m.Chain
	report := forwardedMsg{Put: chain.Put, To: chain.Rest[0]}
	if m.Chain = nil; len(chain.Rest) > 1 {
		m.Chain = &chainMsg{Writer: chain.Writer, Put: chain.Put, Rest: chain.Rest[1:]}
	}
	ctx, cancel := context.WithTimeout(rc.tasks.ctx, chainCalls*rc.times.call)
	defer cancel()
	var err error
	if report.Forwards, err = rc.sendBlock(ctx, report.To, m, block); err == nil {
		report.Durable = true
		rc.forwardedBytes.Add(uint64(len(block.Data)))
	} else {
		reason := err.Error()
		report.Class, report.Reason = errs.ClassOf(err), reason[:min(len(reason), maxReason)]
	}
	ctx, cancel = context.WithTimeout(rc.tasks.ctx, rc.times.call)
	defer cancel()
	_, _ = rc.cfg.RPC.Call(ctx, chain.Writer, methodForwarded, report, nil, nil) // without a report, the writer sends the copy itself
}

// beginStoring lets serveAwait find a put, until end is called with its outcome.
func (rc *receiver) beginStoring(name ids.BlockName) (end func(error)) {
	s := &storing{done: make(chan struct{})}
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.storing[name] = s
	return func(err error) {
		s.err = err
		close(s.done)
		rc.mu.Lock()
		defer rc.mu.Unlock()
		if rc.storing[name] == s {
			delete(rc.storing, name)
		}
	}
}

// serveAwait spares a writer from sending a block again that only waits for this node's disk. An older copy does not
// count, because only a put checks that for damage.
func (rc *receiver) serveAwait(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var m nameMsg
	if err := wire.Unmarshal(req, &m); err != nil {
		return nil, nil, err
	}
	rc.mu.Lock()
	s := rc.storing[m.Name]
	rc.mu.Unlock()
	if s == nil {
		return nil, nil, errs.E(errs.NotFound, "await block", short(m.Name), "it is not being stored")
	}
	select {
	case <-s.done:
	case <-ctx.Done():
		return nil, nil, gaveUp(ctx, "await block", m.Name)
	}
	if s.err != nil {
		return nil, nil, s.err
	}
	return nil, nil, rc.putHeld(m.Volume, m.Name) // that put may be an earlier one, or another volume's
}
