package proxy

import (
	"context"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
)

// serveTunnel connects another node's clients to local replicas, one after the other.
func (p *Proxy) serveTunnel(ctx context.Context, from ids.Node, c net.Conn) {
	var request [requestSize]byte
	for reusable := true; reusable; {
		c.SetDeadline(time.Now().Add(2 * idleTunnelLimit))
		if _, err := io.ReadFull(c, request[:]); err != nil {
			return
		}
		c.SetDeadline(time.Time{})
		switch req := parseRequest(request); {
		case req.UDP:
			p.udp.serveLink(from, c)
			return
		case req.resume:
			reusable = p.serveResume(from, c, req)
		default:
			reusable = p.serveRequest(ctx, from, c, req)
		}
	}
}

// newServedTunnel returns the replica's side of a tunnel, and whether c can carry another connection after its release.
func newServedTunnel(c net.Conn) (*tunnel, <-chan bool) {
	result := make(chan bool, 1)
	return &tunnel{Conn: c, released: func(reusable bool) { result <- reusable }}, result
}

// serveRequest reports whether the tunnel can carry another connection afterwards.
func (p *Proxy) serveRequest(ctx context.Context, from ids.Node, c net.Conn, req request) bool {
	r := p.cfg.Services.Table().ByJob[req.job]
	if r == nil || !p.limits.enter(r.Service, netip.Addr{}) {
		return reply(c, declined)
	}
	defer p.limits.leave(r.Service, netip.Addr{})
	if p.leaving.Err() != nil { // HandOver waits for what has entered before
		return reply(c, declined)
	}
	limited, cancel := context.WithTimeout(ctx, attemptLimit)
	replica, err := p.dialLocal(limited, req)
	cancel()
	if err != nil {
		why, _ := err.(answer) // or declined
		return reply(c, why)
	}
	t, reusable := newServedTunnel(c)
	client := p.newResumable(resumeKey{from, false, newResumeID()}, nil) // without its tunnel, so that no marker can precede the answer
	client.switching.Lock()
	err = client.acceptTunnel(t)
	client.switching.Unlock()
	if err != nil {
		client.Close() // the relay then fails
	}
	p.relayInbound(ctx, parked{Service: r.Service, From: req.Client, Job: req.job, Peer: req.Peer}, from, new(relay), client, replica)
	return <-reusable
}

// relayInbound connects a client on another node to a local replica, and releases both ends.
func (p *Proxy) relayInbound(ctx context.Context, record parked, from ids.Node, r *relay, client, replica end) {
	defer context.AfterFunc(ctx, func() { replica.Close(); client.Close() })()
	if record.Peer {
		p.inbound.Store(client, peerOrigin{from, record.Service, record.From})
	} else {
		p.inbound.Store(client, origin{from, record.Service})
	}
	defer p.inbound.Delete(client)
	result := r.run(p.leaving, client, replica, nil, nil)
	if result == stopped {
		p.park(record, r, client, replica)
	} else if result == failed && p.leaving.Err() != nil {
		p.notParked.Add(1)
	}
	replica.release(result == clean)
	client.release(result == clean)
}
