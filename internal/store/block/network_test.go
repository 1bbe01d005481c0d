package block

import (
	"bytes"
	"context"
	"sync"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
)

func (e endpoint) HandleBorrowing(method string, h func(context.Context, ids.Node, []byte, *buffer.Buffer) (any, []byte, error)) {
	e.Handle(method, func(ctx context.Context, from ids.Node, req, data []byte) (any, []byte, error) {
		b := buffer.New(len(data))
		defer b.Release()
		copy(b.Data, data)
		return h(ctx, from, req, b)
	})
}

func (endpoint) Delivered(ids.Node) uint64 { return 0 }

// network gives a cluster links of limited rates, and faults between pairs of nodes. As in package rpc, a connection
// carries its blocks in order, and finishes one whose caller has given up.
type network struct {
	c *cluster

	mu        sync.Mutex
	rate      map[ids.Node]int // bytes a second, each way; 0: unlimited
	up, down  map[ids.Node]time.Time
	turn      map[edge]chan struct{}
	delivered map[edge]uint64
	sent      map[ids.Node]int
	fault     func(ctx context.Context, way edge, method string, data []byte) error // runs when a request has arrived
}

// wired puts the cluster's nodes on a network. The test must end with settle.
func (c *cluster) wired() *network {
	nw := &network{c: c, rate: map[ids.Node]int{}, up: map[ids.Node]time.Time{}, down: map[ids.Node]time.Time{},
		turn: map[edge]chan struct{}{}, delivered: map[edge]uint64{}, sent: map[ids.Node]int{}}
	for id, n := range c.nodes {
		n.cfg.RPC = wiredEndpoint{endpoint{c, id}, nw}
	}
	return nw
}

// settle waits until all transfers and calls have ended.
func (nw *network) settle() {
	time.Sleep(2 * time.Minute)
	synctest.Wait() // a sleep alone does not order the other goroutines' accesses before the test's
}

func (nw *network) limit(rate int, nodes ...ids.Node) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	for _, n := range nodes {
		nw.rate[n] = rate
	}
}

func (nw *network) setFault(f func(ctx context.Context, way edge, method string, data []byte) error) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	nw.fault = f
}

// takeSent returns the bytes that each node has sent since the last call.
func (nw *network) takeSent() map[ids.Node]int {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	sent := nw.sent
	nw.sent = map[ids.Node]int{}
	return sent
}

// carry returns a copy of data when it has crossed the network, unless ctx ends before.
func (nw *network) carry(ctx context.Context, way edge, data []byte) ([]byte, error) {
	if len(data) == 0 {
		return nil, nil
	}
	nw.mu.Lock()
	if nw.turn[way] == nil {
		nw.turn[way] = make(chan struct{}, 1)
	}
	turn := nw.turn[way]
	nw.sent[way.from] += len(data)
	nw.mu.Unlock()
	arrived, before := make(chan []byte, 1), bytes.Clone(data)
	go func() {
		if acquire(ctx, turn) != nil {
			return
		}
		defer func() { <-turn }()
		const packet = 32 << 10
		for left := len(data); left > 0; left -= packet {
			time.Sleep(time.Until(nw.reserve(way, min(left, packet))))
		}
		if !bytes.Equal(data, before) {
			nw.c.t.Errorf("a block changed while %v sent it to %v", way.from, way.to)
		}
		arrived <- before
	}()
	select {
	case data := <-arrived:
		return data, nil
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "call", way.to.String(), "%w", ctx.Err())
	}
}

// reserve queues a packet on the links of both nodes, and returns when it will have crossed them.
func (nw *network) reserve(way edge, size int) (arrival time.Time) {
	nw.mu.Lock()
	defer nw.mu.Unlock()
	nw.delivered[way] += uint64(size)
	queue := func(free map[ids.Node]time.Time, n ids.Node) {
		if nw.rate[n] == 0 {
			return
		}
		wait := max(time.Until(free[n]), 0) + time.Duration(size)*time.Second/time.Duration(nw.rate[n])
		if free[n] = time.Now().Add(wait); free[n].After(arrival) {
			arrival = free[n]
		}
	}
	queue(nw.up, way.from)
	queue(nw.down, way.to)
	return arrival
}

type wiredEndpoint struct {
	endpoint
	nw *network
}

func (e wiredEndpoint) Delivered(to ids.Node) uint64 {
	e.nw.mu.Lock()
	defer e.nw.mu.Unlock()
	return e.nw.delivered[edge{e.self, to}]
}

func (e wiredEndpoint) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	data, err := e.nw.carry(ctx, edge{e.self, to}, data)
	if err != nil {
		return nil, err
	}
	e.nw.mu.Lock()
	fault := e.nw.fault
	e.nw.mu.Unlock()
	if fault != nil {
		if err := fault(ctx, edge{e.self, to}, method, data); err != nil {
			return nil, err
		}
	}
	answer, err := e.endpoint.Call(ctx, to, method, req, data, resp)
	if err != nil {
		return nil, err
	}
	return e.nw.carry(ctx, edge{to, e.self}, answer)
}
