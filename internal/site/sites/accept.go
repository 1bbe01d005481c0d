package sites

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/rpc"
	"github.com/unum-os/unum/internal/member/access"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// admitLimit bounds the decision on a connection.
const admitLimit = 5 * time.Second

func (s *Service) serving(serverName string) (*Link, error) {
	return s.find(func(l *Link) bool { return l.Key.ServerName() == serverName })
}

// SiteTLS implements rpc.SiteHandler.
func (s *Service) SiteTLS(serverName string) (*tls.Config, error) {
	l, err := s.serving(serverName)
	if err != nil {
		return nil, err
	}
	return sitelink.NewIdentity(s.cfg.Key, l.Salt).TLS()
}

// ServeSite implements rpc.SiteHandler.
func (s *Service) ServeSite(ctx context.Context, conn *tls.Conn, known func()) {
	var hello sitelink.Hello
	if sitelink.Receive(conn, &hello) != nil {
		return
	}
	l, err := s.admit(ctx, conn, hello)
	if err != nil || hello.Secret != nil {
		_ = sitelink.Send(conn, struct{}{}, err)
		return
	}
	known()
	to, _ := s.cfg.State.Group().Leader()
	if to == s.cfg.Self {
		s.accept(ctx, conn, l.Key)
		return
	}
	tunnel, err := s.cfg.RPC.Tunnel(ctx, to, rpc.SiteTunnel)
	if err != nil {
		_ = sitelink.Send(conn, nil, errNoLeader)
		return
	}
	end := func() { tunnel.Close(); conn.NetConn().Close() }
	var back sync.WaitGroup
	back.Go(func() { io.Copy(conn, tunnel); end() })
	if sitelink.Send(tunnel, l.Key, nil) == nil {
		io.Copy(tunnel, conn)
	}
	end()
	back.Wait()
}

var errNoLeader = errs.E(errs.Unavailable, "", "", "the cluster has no leader")

func (s *Service) admit(ctx context.Context, conn *tls.Conn, hello sitelink.Hello) (*Link, error) {
	ctx, cancel := context.WithTimeout(ctx, admitLimit)
	defer cancel()
	if s.cfg.State.Sync(ctx) != nil {
		return nil, errNoLeader
	}
	cs := conn.ConnectionState()
	l, err := s.serving(cs.ServerName)
	if err != nil {
		return nil, err
	}
	invited := !l.linked()
	if err := l.admit(sitelink.PeerKey(cs), hello, s.cfg.Clock.Wall()); err != nil {
		return nil, s.cfg.Gate.RefuseOutsider(ctx, access.Host(conn.RemoteAddr().String()), "connect as site "+l.Name, err)
	}
	if invited {
		err = linkStore.Put(ctx, s.cfg.State.Do, "link site", l.record())
	}
	return l, err
}

// serveTunnel takes a connection that another storage node has admitted.
func (s *Service) serveTunnel(ctx context.Context, _ ids.Node, conn net.Conn) {
	var key sitelink.PublicKey
	if sitelink.Receive(conn, &key) == nil {
		s.accept(ctx, conn, key)
	}
}

// accept answers the Hello at the leader, and serves the session.
func (s *Service) accept(ctx context.Context, conn net.Conn, key sitelink.PublicKey) {
	peers, _ := s.reconcile() // after a failure there are none
	i := slices.IndexFunc(peers, func(p *peer) bool { return p.link.Key == key })
	if i < 0 {
		_ = sitelink.Send(conn, nil, errNoLeader)
	} else if sitelink.Send(conn, struct{}{}, nil) == nil {
		peers[i].serve(ctx, sitelink.NewSession(conn, false))
	}
}
