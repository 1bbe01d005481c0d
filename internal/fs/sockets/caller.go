package sockets

import (
	"context"
	"io"
	"net"
	"os"
	"time"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/auth/peercred"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/rpc"
)

const (
	// probeLimit bounds a lookup's wait for the origin. Without an answer the server counts as alive.
	probeLimit = time.Second
	// firstRetry and lastRetry bound the pauses between the attempts of a connection.
	firstRetry, lastRetry = 10 * time.Millisecond, 500 * time.Millisecond
)

// request returns what asks the bridge's origin on behalf of a user with local IDs.
func (b *bridge) request(user idmap.IDs, m idmap.Map) request {
	return request{Inode: b.ino, Path: b.origin.Path, Job: b.origin.Job, User: m.ToTree.IDs(user), Seen: m.Version}
}

// stale reports whether the bridge's server is known to be dead.
func (s *Service) stale(ctx context.Context, b *bridge) bool {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	var a answer
	if _, err := s.cfg.RPC.Call(ctx, b.origin.Node, methodProbe, b.request(b.owner, s.cfg.Accounts.Map()), nil, &a); err != nil {
		return s.cfg.Gone(b.origin.Node, s.staleAfter())
	}
	return a == noServer
}

// carry serves one connection to a bridge.
func (s *Service) carry(b *bridge, c *net.UnixConn) {
	defer c.Close()
	pid, user, err := peercred.Of(c)
	if err != nil || pid == os.Getpid() { // a forwarding socket that leads to a bridge could form a loop
		return
	}
	leave, err := s.admit(user.UID)
	if err == nil {
		defer leave()
		var tunnel net.Conn
		if tunnel, err = s.reach(b, c, user); err == nil {
			err = relay(s.ctx, c, tunnel, b.owner)
		}
	}
	s.explain(err, b.ino, b.origin.Node, user.UID)
}

// reach returns a tunnel to the bridge's server. It waits while that may be alive but cannot accept.
func (s *Service) reach(b *bridge, caller *net.UnixConn, user idmap.IDs) (net.Conn, error) {
	heard := time.Now()
	for pause := backoff.New(firstRetry, lastRetry); ; {
		deadline := heard.Add(s.staleAfter() + minSilence)
		tunnel, err := s.attempt(deadline, b, user)
		if a, answered := err.(answer); err == nil || answered && a != tryAgain {
			return tunnel, err
		} else if answered { // a full backlog has no time limit, as on one node
			heard = time.Now()
		}
		if time.Now().After(deadline) || abandoned(caller) || s.cfg.Gone(b.origin.Node, s.staleAfter()) || !pause.Wait(s.ctx) {
			return nil, err
		}
	}
}

func (s *Service) attempt(deadline time.Time, b *bridge, user idmap.IDs) (net.Conn, error) {
	ctx, cancel := context.WithDeadline(s.ctx, deadline)
	defer cancel()
	m, err := s.cfg.Accounts.Sure(ctx, func(idmap.Map) idmap.IDs { return user })
	if err != nil {
		return nil, err
	}
	tunnel, err := s.dial(ctx, b.origin.Node)
	if err != nil {
		return nil, err
	}
	if err := ask(ctx, tunnel, b.request(user, m)); err != nil {
		tunnel.Close()
		return nil, err
	}
	return tunnel, nil
}

// dial opens a tunnel to a node, which may be this one.
func (s *Service) dial(ctx context.Context, n ids.Node) (net.Conn, error) {
	if n == s.cfg.RPC.Self() {
		near, far := net.Pipe()
		go s.serve(s.ctx, n, far)
		return near, nil
	}
	s.mu.Lock()
	if s.dialing[n] == nil {
		s.dialing[n] = make(chan struct{}, rpc.TunnelDials)
	}
	slots := s.dialing[n]
	s.mu.Unlock()
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
		return s.cfg.RPC.Tunnel(ctx, n, rpc.SocketTunnel)
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "connect", n.String(), "too many connections are being opened")
	}
}

// ask sends a request, and returns nil if the origin has connected to the server.
func ask(ctx context.Context, tunnel net.Conn, r request) error {
	defer context.AfterFunc(ctx, func() { tunnel.Close() })()
	if err := wire.WriteFrame(tunnel, frameRequest, wire.MustMarshal(r), nil); err != nil {
		return err
	}
	var got [1]byte
	if _, err := io.ReadFull(tunnel, got[:]); err != nil {
		return err
	}
	if a := answer(got[0]); a != accepted {
		return a
	}
	return nil
}
