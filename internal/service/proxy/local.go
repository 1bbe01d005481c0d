package proxy

import (
	"context"
	"net"
	"sync"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
)

// methodDrain waits until a retiring replica has no connections: ids.Job -> nothing.
const methodDrain = "proxy.drain"

var errNotServing = errs.E(errs.Unavailable, "", "", "the replica takes no connections")

// localReplicas counts the connections to this node's replicas.
type localReplicas struct {
	closed notify.Broadcast
	conns  sync.Map // *net.TCPConn to ids.Job

	mu   sync.Mutex
	open map[ids.Job]int
}

// add counts a connection until done is called.
func (l *localReplicas) add(job ids.Job) (done func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open[job]++
	return func() {
		l.mu.Lock()
		decrement(l.open, job)
		l.mu.Unlock()
		l.closed.Notify()
	}
}

func (l *localReplicas) count(job ids.Job) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.open[job]
}

// dialLocal connects to a replica on this node, if it is healthy and not retiring.
func (p *Proxy) dialLocal(ctx context.Context, job ids.Job, public uint16) (_ end, err error) {
	done := p.local.add(job) // before the table is read, so that Drain misses no connection
	defer func() {
		if err != nil {
			done()
		}
	}()
	r := p.cfg.Services.Table().ByJob[job]
	if r == nil || r.Target(public) == 0 || !p.cfg.Healthy(r.Instance) {
		return nil, errNotServing
	}
	c, err := p.cfg.Dial(ctx, job, r.Target(public))
	if err != nil {
		return nil, err
	}
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		c.Close()
		return nil, errs.E(errs.NotSupported, "", "", "the connection to job %d is not TCP", job)
	}
	tcp.SetLinger(0)
	p.local.conns.Store(tcp, job)
	return newSocket(tcp, func() { p.local.conns.Delete(tcp); done() }), nil
}

// Disconnect resets the connections to a replica on this node.
func (p *Proxy) Disconnect(job ids.Job) {
	for c, to := range p.local.conns.Range {
		if to == job {
			c.(*net.TCPConn).Close()
		}
	}
}

// Drain waits until a replica on a node has no connections, or ctx ends. The service's record must already have the
// replica as retiring, which is what keeps new connections away and moves idle ones.
func (p *Proxy) Drain(ctx context.Context, node ids.Node, job ids.Job) error {
	_, err := p.cfg.RPC.Call(ctx, node, methodDrain, job, nil, nil)
	return err
}

func (p *Proxy) serveDrain(ctx context.Context, _ ids.Node, req, _ []byte) (any, []byte, error) {
	var job ids.Job
	if err := wire.Unmarshal(req, &job); err != nil {
		return nil, nil, err
	}
	if err := p.cfg.Sync(ctx); err != nil {
		return nil, nil, err
	}
	if r := p.cfg.Services.Table().ByJob[job]; r != nil && !r.Retiring {
		return nil, nil, errs.E(errs.Stale, "drain", r.Service, "job %d is not retiring", job)
	}
	for {
		closed := p.local.closed.Wait()
		if p.local.count(job) == 0 {
			return nil, nil, nil
		}
		select {
		case <-closed:
		case <-ctx.Done():
			return nil, nil, ctx.Err()
		}
	}
}
