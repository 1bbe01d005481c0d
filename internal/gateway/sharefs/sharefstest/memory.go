package sharefstest

import (
	"context"
	"crypto/sha256"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/server"
)

type handler = func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error)

type endpoint struct {
	node   ids.Node
	method string
}

// network carries calls between the nodes of one process, encoded as on the wire.
type network struct {
	mu       sync.Mutex
	handlers map[endpoint]handler
	cut      map[ids.Node]bool
	calls    map[ids.Node]int
	serving  sync.WaitGroup
}

func newNetwork() *network {
	return &network{handlers: map[endpoint]handler{}, cut: map[ids.Node]bool{}, calls: map[ids.Node]int{}}
}

func (n *network) setCut(node ids.Node, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[node] = cut
}

func (n *network) callsOf(node ids.Node) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.calls[node]
}

// close refuses further calls and waits for the current ones.
func (n *network) close() {
	n.mu.Lock()
	clear(n.handlers)
	n.mu.Unlock()
	n.serving.Wait()
}

// port is one node's connection to the network.
type port struct {
	*network
	self ids.Node
}

func (p port) Handle(method string, h handler) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handlers[endpoint{p.self, method}] = h
}

func (p port) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	p.mu.Lock()
	h := p.handlers[endpoint{to, method}]
	if h == nil || p.cut[to] || p.cut[p.self] {
		p.mu.Unlock()
		return nil, errs.Unavailable.Err()
	}
	if method != server.MethodRenew && method != server.MethodRenewSet { // their number depends on the time
		p.calls[p.self]++
	}
	p.serving.Add(1)
	p.mu.Unlock()
	defer p.serving.Done()
	r, data, err := h(ctx, p.self, wire.MustMarshal(req), data)
	if err == nil && resp != nil && r != nil {
		err = wire.Unmarshal(wire.MustMarshal(r), resp)
	}
	return data, err
}

// noTransport is the transport of Raft groups with one voter.
type noTransport struct{}

func (noTransport) Send(ids.Node, []byte) error { return errs.Unavailable.Err() }

func (noTransport) Dial(context.Context, ids.Node, string) (net.Conn, error) {
	return nil, errs.Unavailable.Err()
}

// blocks is a block store that never frees anything.
type blocks struct {
	byName sync.Map
	full   atomic.Bool
}

func (b *blocks) Put(_ context.Context, data []byte) (ids.BlockName, error) {
	if b.full.Load() {
		return ids.BlockName{}, errs.NoSpace.Err()
	}
	name := ids.BlockName(sha256.Sum256(data))
	b.byName.Store(name, slices.Clone(data))
	return name, nil
}

func (b *blocks) PutAgain(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Put(ctx, data)
}

func (b *blocks) PutWhole(ctx context.Context, data []byte) (ids.BlockName, error) {
	return b.Put(ctx, data)
}

func (b *blocks) Get(_ context.Context, name ids.BlockName) ([]byte, error) {
	data, ok := b.byName.Load(name)
	if !ok {
		return nil, errs.E(errs.IO, "get block", "", "no such block")
	}
	return data.([]byte), nil
}

func (b *blocks) Near(ctx context.Context, name ids.BlockName) (data []byte, done func(), ok bool) {
	data, err := b.Get(ctx, name)
	return data, func() {}, err == nil
}
