package proxy

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
)

const (
	// maxIdleTunnels bounds the tunnels to one node that wait for their next connection.
	maxIdleTunnels = 128
	// idleTunnelLimit is how long they wait. The other node closes them after twice that.
	idleTunnelLimit = 30 * time.Second
	// finishWait is how long a replica gets to answer an end of file with its own, so that the tunnel can be reused.
	finishWait = 20 * time.Millisecond
)

// A tunnel carries one connection between two nodes. Each direction is a sequence of chunks with their lengths, and a
// length of 0 closes it. Once both are closed, the TLS connection can carry another. Any other end is a reset.
type tunnel struct {
	net.Conn
	pool *pool // nil on the replica's node

	head            [headroom]byte
	left            uint32 // bytes of the chunk that is being read
	gotEOF, sentEOF bool
}

func (t *tunnel) Read(p []byte) (n int, err error) {
	if t.left == 0 && !t.gotEOF {
		if _, err = io.ReadFull(t.Conn, t.head[:]); err == nil {
			t.left = binary.BigEndian.Uint32(t.head[:])
			t.gotEOF = t.left == 0
		}
	}
	if t.gotEOF {
		return 0, io.EOF
	}
	if err == nil { // the sender had the whole chunk, so waiting for it delays nothing
		n, err = io.ReadFull(t.Conn, p[:min(uint32(len(p)), t.left)])
		t.left -= uint32(n)
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (t *tunnel) send(b []byte) error {
	if t.sentEOF { // the other node would take it for a request
		return net.ErrClosed
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-headroom))
	_, err := t.Write(b)
	return err
}

func (t *tunnel) CloseWrite() error {
	if t.sentEOF {
		return nil
	}
	defer func() { t.sentEOF = true }()
	return t.send(make([]byte, headroom))
}

// finish closes a tunnel that nobody reads any more, and reports whether the other side has closed it too.
func (t *tunnel) finish() bool {
	if t.SetDeadline(time.Now().Add(attemptLimit)); t.CloseWrite() != nil {
		return false
	}
	t.SetDeadline(time.Now().Add(finishWait))
	_, err := t.Read(make([]byte, 1))
	return err == io.EOF
}

func (t *tunnel) release(clean bool) {
	if clean && t.gotEOF && t.sentEOF {
		t.pool.put(idleTunnel{t.Conn, time.Now()})
	} else {
		t.Close()
	}
}

// A pool keeps the idle tunnels to one node, because a TLS handshake costs many times as much as a connection.
type pool struct {
	idle    chan idleTunnel
	dialing chan struct{}
}

type idleTunnel struct {
	net.Conn
	since time.Time
}

func (p *Proxy) pool(n ids.Node) *pool {
	v, ok := p.pools.Load(n)
	if !ok {
		v, _ = p.pools.LoadOrStore(n, &pool{make(chan idleTunnel, maxIdleTunnels), make(chan struct{}, rpc.TunnelDials)})
	}
	return v.(*pool)
}

func (pl *pool) put(t idleTunnel) {
	select {
	case pl.idle <- t:
	default:
		t.Close()
	}
}

// get returns an idle tunnel if there is one, and otherwise whichever comes first.
func (pl *pool) get(ctx context.Context, ep *rpc.Endpoint, n ids.Node) (c net.Conn, reused bool, err error) {
	select {
	case t := <-pl.idle:
		return t.Conn, true, nil
	default:
	}
	select {
	case t := <-pl.idle:
		return t.Conn, true, nil
	case pl.dialing <- struct{}{}:
		defer func() { <-pl.dialing }()
		c, err = ep.Tunnel(ctx, n, rpc.ServiceTunnel)
		return c, false, err
	case <-ctx.Done():
		return nil, false, ctx.Err()
	}
}

// dial opens a tunnel that is known to work.
func (pl *pool) dial(ctx context.Context, ep *rpc.Endpoint, n ids.Node) (net.Conn, error) {
	select {
	case pl.dialing <- struct{}{}:
		defer func() { <-pl.dialing }()
		return ep.Tunnel(ctx, n, rpc.ServiceTunnel)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// closeIdleTunnels closes those that have waited too long, or all.
func (p *Proxy) closeIdleTunnels(all bool) {
	for _, v := range p.pools.Range {
		pl := v.(*pool)
		for range len(pl.idle) {
			select {
			case t := <-pl.idle:
				if all || time.Since(t.since) > idleTunnelLimit {
					t.Close()
				} else {
					pl.put(t)
				}
			default:
			}
		}
	}
}

// dialRemote returns a tunnel on which a replica of another node has accepted a connection. ctx has a deadline.
func (p *Proxy) dialRemote(ctx context.Context, node ids.Node, req request) (end, error) {
	pl, request := p.pool(node), req.append(make([]byte, 0, requestSize))
	deadline, _ := ctx.Deadline()
	for time.Now().Before(deadline) {
		c, reused, err := pl.get(ctx, p.cfg.RPC, node)
		if err != nil {
			return nil, err
		}
		c.SetDeadline(deadline)
		var got [1]byte
		if _, err = c.Write(request); err == nil {
			_, err = io.ReadFull(c, got[:])
		}
		if err != nil {
			if c.Close(); reused { // the node may have restarted since
				continue
			}
			return nil, err
		}
		c.SetDeadline(time.Time{})
		if answer(got[0]) != accepted {
			pl.put(idleTunnel{c, time.Now()})
			return nil, answer(got[0])
		}
		return &tunnel{Conn: c, pool: pl}, nil
	}
	return nil, errs.E(errs.Timeout, "", node.String(), "no answer in time")
}

// serveTunnel connects another node's clients to local replicas, one after the other.
func (p *Proxy) serveTunnel(ctx context.Context, from ids.Node, c net.Conn) {
	var request [requestSize]byte
	for {
		c.SetDeadline(time.Now().Add(2 * idleTunnelLimit))
		if _, err := io.ReadFull(c, request[:]); err != nil {
			return
		}
		c.SetDeadline(time.Time{})
		if req := parseRequest(request); req.UDP {
			p.udp.serveLink(from, c)
			return
		} else if !p.serveRequest(ctx, from, c, req) {
			return
		}
	}
}

// serveRequest reports whether the tunnel can carry another connection afterwards.
func (p *Proxy) serveRequest(ctx context.Context, from ids.Node, c net.Conn, req request) bool {
	reply := func(a answer) bool {
		_, err := c.Write([]byte{byte(a)})
		return err == nil
	}
	r := p.cfg.Services.Table().ByJob[req.job]
	if r == nil || !p.limits.enter(r.Service, netip.Addr{}) {
		return reply(declined)
	}
	defer p.limits.leave(r.Service, netip.Addr{})
	limited, cancel := context.WithTimeout(ctx, attemptLimit)
	replica, err := p.dialLocal(limited, req)
	cancel()
	if err != nil {
		why, _ := err.(answer) // or declined
		return reply(why)
	}
	defer context.AfterFunc(ctx, func() { replica.Close() })()
	if req.Peer {
		p.inbound.Store(c, peerOrigin{from, r.Service, req.Client})
	} else {
		p.inbound.Store(c, origin{from, r.Service})
	}
	defer p.inbound.Delete(c)
	clean := reply(accepted) && new(relay).run(&tunnel{Conn: c}, replica, nil, nil)
	replica.release(clean)
	return clean
}
