package rpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// handshakeLimit bounds the wait for a peer's first message, and a handshake that is not between nodes.
	handshakeLimit = 5 * time.Second
	// maxHandshakes bounds the connections whose peer is not known yet, in all,
	// maxHandshakesFrom those from one address, so that one machine cannot keep the
	// others out.
	maxHandshakes     = 256
	maxHandshakesFrom = 64
	// maxLinksFrom bounds the connections of one kind that a known peer may have
	// here. One is right; those of its earlier lives are given up after goneAfter.
	maxLinksFrom = 8
)

// gate counts the connections whose peer is not known yet.
type gate struct {
	mu   sync.Mutex
	all  int
	from map[netip.Addr]int
}

func (g *gate) enter(a netip.Addr) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.all >= maxHandshakes || g.from[a] >= maxHandshakesFrom {
		return false
	}
	g.all++
	g.from[a]++
	return true
}

// crowded reports whether half of the places are taken, in all or from one address.
func (g *gate) crowded(a netip.Addr) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.all > maxHandshakes/2 || g.from[a] > maxHandshakesFrom/2
}

func (g *gate) leave(a netip.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.all--
	if g.from[a]--; g.from[a] == 0 {
		delete(g.from, a)
	}
}

// accept takes connections until the endpoint stops, and closes the listener.
func (e *Endpoint) accept() error {
	closeListener := sync.OnceValue(e.lis.Close)
	defer closeListener()
	defer context.AfterFunc(e.ctx, func() { closeListener() })()
	g := &gate{from: make(map[netip.Addr]int)}
	conf := e.serverTLS(g)
	for {
		c, err := e.lis.Accept()
		if err != nil {
			if e.ctx.Err() == nil && !errors.Is(err, net.ErrClosed) {
				// Out of descriptors, mostly: others will be given back.
				e.cfg.Log.Warn("cannot accept a connection", "err", err)
				clock.Sleep(e.ctx, 50*time.Millisecond)
				continue
			}
			return errs.Wrap(err, "accept", e.lis.Addr().String())
		}
		from := addrOf(c)
		if !g.enter(from) {
			e.count.refused.Add(1)
			c.Close()
			continue
		}
		if !e.spawn(func() { e.serve(c, conf, sync.OnceFunc(func() { g.leave(from) })) }) {
			g.leave(from)
			c.Close()
		}
	}
}

func addrOf(c net.Conn) netip.Addr {
	if t, ok := c.RemoteAddr().(*net.TCPAddr); ok {
		return t.AddrPort().Addr().Unmap()
	}
	return netip.Addr{}
}

// serve finds out who a connection comes from and serves it to its end. known
// is called when the peer is known or the connection given up.
func (e *Endpoint) serve(c net.Conn, conf *tls.Config, known func()) {
	defer known()
	defer c.Close()
	stop := context.AfterFunc(e.ctx, func() { c.Close() })
	defer stop()
	c.SetDeadline(time.Now().Add(handshakeLimit))
	raw := newRawConn(c, laneCall.buffer(), &e.count)
	conn := tls.Server(raw, conf)
	if err := conn.HandshakeContext(e.ctx); err != nil {
		e.count.refused.Add(1)
		e.cfg.Log.Debug("connection refused", "remote", c.RemoteAddr().String(), "err", err)
		return
	}
	cs := conn.ConnectionState()
	if cs.NegotiatedProtocol == alpnJoin {
		e.serveJoin(c, conn)
		return
	}
	if cs.NegotiatedProtocol == SiteProtocol {
		(*e.sites.Load()).ServeSite(e.ctx, conn, func() { known(); c.SetDeadline(time.Time{}) })
		return
	}
	kind := laneKind(slices.Index(alpn[:], cs.NegotiatedProtocol))
	if kind >= numLanes {
		return // a client that named no protocol
	}
	// The handshake verified the chain: this reads the name.
	p, err := e.cfg.Cert.Trust().Verify(cs.PeerCertificates, x509.ExtKeyUsageClientAuth, e.cfg.Clock.Wall())
	if err != nil {
		return
	}
	if kind == laneTunnel {
		e.serveTunnel(p, raw, conn, known)
		return
	}
	n := e.linksFrom(p.Node, kind)
	if n > 0 { // the peer may have rebooted
		e.Check(p.Node)
	}
	if n >= maxLinksFrom {
		e.count.refused.Add(1)
		e.cfg.Log.Warn("connection refused: the peer has too many connections", "node", p.Node, "lane", alpn[kind], "links", n)
		return
	}
	raw.readAhead(kind.buffer()) // the dialler sends nothing before the hello
	l := e.newLink(p, kind, false, raw, conn)
	e.adopt(l) // before the hello, so that a client's links are adopted in the order in which it made them
	if l.greeted, err = e.welcome(l); err != nil {
		e.cfg.Log.Debug("connection not admitted", "node", p.Node, "remote", c.RemoteAddr().String(), "err", err)
		l.close(lost(p.Node, err))
		return
	}
	known()
	c.SetDeadline(time.Time{})
	if kind != laneMux {
		e.track(l)
		defer e.untrack(l)
		l.run()
		return
	}
	session, err := yamux.Server(newMuxConn(l), l.yamuxConfig())
	if err != nil {
		l.close(err)
		return
	}
	e.attach(l, session)
	e.track(l)
	defer e.untrack(l)
	e.serveStreams(l, session)
}

// welcome sends the hello on an accepted link, and greets the peer unless one of the two is a client node.
func (e *Endpoint) welcome(l *link) (greeted, error) {
	h := hello{Node: e.cfg.Self, Version: version}
	switch {
	case !e.greets(l.lane) || l.roaming:
	case l.raw.offersGreeting:
		h.Known = new(e.cfg.Greeter.Known(l.shown))
	default:
		return greeted{}, errSilent
	}
	if err := wire.WriteFrame(l.conn, frameHello, wire.MustMarshal(h), nil); err != nil || h.Known == nil {
		return greeted{}, err
	}
	return e.greetDialler(l.conn, l.shown, *h.Known)
}

// linksFrom counts the connections of a kind that a peer has made here.
func (e *Endpoint) linksFrom(n ids.Node, kind laneKind) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	count := 0
	for _, l := range e.live[n] {
		if l.lane == kind && !l.dialled {
			count++
		}
	}
	return count
}

// serverTLS is the listener's side: a certificate is demanded of everybody but
// those who speak the join protocol and nothing else.
func (e *Endpoint) serverTLS(g *gate) *tls.Config {
	node := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             alpn[:],
		GetCertificate:         e.cfg.Cert.GetCertificate,
		ClientAuth:             tls.RequireAnyClientCert, // verified below, like a server's
		SessionTicketsDisabled: true,                     // each connection proves anew who it is
		VerifyConnection: func(cs tls.ConnectionState) error {
			p, err := e.cfg.Cert.Trust().Verify(cs.PeerCertificates, x509.ExtKeyUsageClientAuth, e.cfg.Clock.Wall())
			if err != nil {
				return err
			}
			if p.Node == e.cfg.Self || !e.cfg.Allowed(p) {
				return errs.E(errs.Unauthorized, "accept", p.Node.String(), "not a member of this cluster, or this node itself")
			}
			return nil
		},
		DynamicRecordSizingDisabled: true, // it favours first bytes of web pages
	}
	join := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{alpnJoin},
		GetCertificate:         e.cfg.Cert.GetChain,
		SessionTicketsDisabled: true,
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(h *tls.ClientHelloInfo) (*tls.Config, error) {
			if len(h.SupportedProtos) == 1 && h.SupportedProtos[0] == alpnJoin {
				return join, nil
			}
			if sites := e.sites.Load(); sites != nil && slices.Contains(h.SupportedProtos, SiteProtocol) {
				return (*sites).SiteTLS(h.ServerName)
			}
			if raw, ok := h.Conn.(*rawConn); ok {
				raw.offersGreeting = slices.Contains(h.SupportedProtos, alpnGreeting)
			}
			return node, extendHandshake(h, g)
		},
	}
}

// clientTLS is the dialler's side: the peer must be the node that is meant. One of an
// earlier release is left before this node has shown its own certificate.
func (e *Endpoint) clientTLS(to ids.Node, addr string, kind laneKind) *tls.Config {
	old := earlier(alpn[kind])
	offered := append([]string{alpn[kind]}, old...)
	if e.greets(kind) {
		offered = append(offered, alpnGreeting)
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             offered,
		GetClientCertificate:   e.cfg.Cert.GetClientCertificate,
		InsecureSkipVerify:     true, // certificates name nodes, not hosts: VerifyConnection checks them
		SessionTicketsDisabled: true,
		VerifyConnection: func(cs tls.ConnectionState) error {
			p, err := e.cfg.Cert.Trust().Verify(cs.PeerCertificates, x509.ExtKeyUsageServerAuth, e.cfg.Clock.Wall())
			if err != nil {
				return err
			}
			allowed := e.cfg.Allowed(p)
			switch {
			case to != anybody && p.Node != to: // a good node, at an address that was another's: that one is gone
				if allowed && p.Node != e.cfg.Self {
					e.cfg.Found(p.Node, addr)
				}
				return errs.E(errs.Unavailable, "verify certificate", p.Node.String(), "expected %v at this address", to)
			case p.Node == e.cfg.Self:
				return errs.E(errs.Invalid, "verify certificate", p.Node.String(), "the address is this node's own")
			case !allowed:
				return errs.E(errs.Unauthorized, "verify certificate", p.Node.String(), "the certificate does not belong to the current member with this node ID")
			}
			if slices.Contains(old, cs.NegotiatedProtocol) {
				return &OtherVersion{Here: alpn[kind], There: cs.NegotiatedProtocol}
			}
			return nil
		},
		DynamicRecordSizingDisabled: true,
	}
}

const (
	// joinLimit bounds a join from the first byte to the last.
	joinLimit = 10 * time.Second
	// joinFrame bounds each message of it.
	joinFrame = 64 << 10
)

// serveJoin answers one machine without a certificate. The connection counts as
// one whose peer is not known to its end, which bounds their number.
func (e *Endpoint) serveJoin(c net.Conn, conn *tls.Conn) {
	e.hmu.RLock()
	h := e.join
	e.hmu.RUnlock()
	if h == nil {
		return
	}
	ctx, cancel := context.WithTimeout(e.ctx, joinLimit)
	defer cancel()
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	f, err := wire.ReadFrame(conn, joinFrame)
	if err != nil || f.Type != frameJoin {
		return
	}
	resp, err := h(ctx, c.RemoteAddr(), f.Body)
	if err == nil && len(resp) > joinFrame-1024 {
		err = errs.E(errs.TooLarge, "join", "", "answer of %d bytes", len(resp))
	}
	if err != nil {
		resp = nil
	}
	err = wire.WriteFrame(conn, frameJoin, wire.MustMarshal(openReply{Err: packError(err)}), resp)
	if err == nil {
		err = conn.CloseWrite()
	}
	if err != nil {
		e.cfg.Log.Debug("join not answered", "remote", c.RemoteAddr().String(), "err", err)
	}
}

// Join sends one message to a node's join handler and returns the answer and
// the cluster's authority. The server must show a chain that ends in the
// authority with the fingerprint; before it has, it is told nothing. With an error the
// authority comes if it is the server's answer.
func Join(ctx context.Context, addr string, authority [32]byte, req []byte) ([]byte, *pki.Trust, error) {
	return JoinAt(ctx, TCP, clock.Real, addr, pki.Token{Authority: authority}, req)
}

// JoinAt is Join for another network and clock than the machine's.
func JoinAt(ctx context.Context, network Network, clk clock.Clock, addr string, token pki.Token, req []byte) ([]byte, *pki.Trust, error) {
	ctx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	fail := func(err error) ([]byte, *pki.Trust, error) {
		if ctx.Err() != nil {
			return nil, nil, ctxError(ctx, "join", addr)
		}
		if e := unresolved(err, "join", addr); e != nil {
			return nil, nil, e
		}
		if c := classOf(err); c != errs.Unknown && c != errs.IO {
			return nil, nil, errs.Wrap(err, "join", addr)
		}
		return nil, nil, errs.E(errs.Unavailable, "join", addr, "%w", err)
	}
	conn, trust, err := knock(ctx, network, clk, addr, token, alpnJoin)
	if otherVersion(err) {
		other := &OtherVersion{Here: alpnJoin}
		for _, old := range earlier(alpnJoin) { // one at a time: the door opens for nothing else
			if c, _, err := knock(ctx, network, clk, addr, token, old); err == nil {
				c.NetConn().Close()
				other.There = old
				break
			}
		}
		return nil, nil, other.refuse("join", addr)
	}
	if err != nil {
		return fail(err)
	}
	defer conn.NetConn().Close()
	defer context.AfterFunc(ctx, func() { conn.NetConn().SetDeadline(time.Unix(1, 0)) })()
	if err := wire.WriteFrame(conn, frameJoin, nil, req); err != nil {
		return fail(err)
	}
	f, err := wire.ReadFrame(conn, joinFrame)
	if err != nil {
		return fail(err)
	}
	var h openReply
	if err := wire.Unmarshal(f.Header, &h); err != nil {
		return fail(err)
	}
	if h.Err != nil {
		return nil, trust, h.Err.unpack()
	}
	return f.Body, trust, nil
}

// knock connects to the join handler of a node that shows the authority, and returns that.
func knock(ctx context.Context, network Network, clk clock.Clock, addr string, token pki.Token, protocol string) (*tls.Conn, *pki.Trust, error) {
	c, err := network.Dial(ctx, addr)
	if err != nil {
		return nil, nil, err
	}
	deadline, _ := ctx.Deadline()
	c.SetDeadline(deadline)
	var trust *pki.Trust
	conn := tls.Client(c, &tls.Config{
		MinVersion:         tls.VersionTLS13,
		NextProtos:         []string{protocol},
		InsecureSkipVerify: true, // VerifyConnection checks
		VerifyConnection: func(cs tls.ConnectionState) (err error) {
			trust, err = token.VerifyServer(cs.PeerCertificates, clk.Wall())
			return err
		},
	})
	if err := conn.HandshakeContext(ctx); err != nil {
		c.Close()
		return nil, nil, err
	}
	return conn, trust, nil
}
