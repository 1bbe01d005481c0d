package proxy

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/notify"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/service/endpoints"
)

// methodDrain waits until a retiring replica has no connections: ids.Job -> nothing.
const methodDrain = "proxy.drain"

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

// serving returns the replica on this node that a request names, if it may have the connection.
func (p *Proxy) serving(req request) (*endpoints.Replica, error) {
	r := p.cfg.Services.Table().ByJob[req.job]
	if r == nil || r.Retiring || r.Node != p.self {
		return nil, declined
	} else if !req.anyHealth && !p.cfg.Healthy(r.Instance) {
		return nil, unhealthy
	}
	return r, nil
}

func (p *Proxy) dialLocal(ctx context.Context, req request) (_ end, err error) {
	job := req.job
	done := p.local.add(job) // before the table is read, so that Drain misses no connection
	defer func() {
		if err != nil {
			done()
		}
	}()
	r, err := p.serving(req)
	if err != nil {
		return nil, err
	}
	if req.Guest = r.VM; r.HideClients {
		req.Client = netip.Addr{}
	}
	c, err := p.cfg.Dial(ctx, job, req.Call)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil, notListening
	} else if err != nil {
		return nil, err
	}
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		c.Close()
		return nil, errs.E(errs.NotSupported, "", "", "the connection to job %d is not TCP", job)
	}
	tcp.SetLinger(0)
	return p.local.newSocket(job, tcp, done), nil
}

// newSocket lets Disconnect find a connection that add has counted.
func (l *localReplicas) newSocket(job ids.Job, c *net.TCPConn, done func()) *socket {
	l.conns.Store(c, job)
	return newSocket(c, func() { l.conns.Delete(c); done() })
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
