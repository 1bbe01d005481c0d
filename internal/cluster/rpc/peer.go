package rpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// dialLimit bounds making a connection, TLS included.
	dialLimit = 2 * time.Second
	// awayWait is how long a call waits for a connection to a peer that did not
	// answer last time: on a local network it is made in a few milliseconds, or
	// not at all.
	awayWait = 200 * time.Millisecond
	// firstBackoff and maxBackoff bound the pause between attempts to reach a
	// peer; the one after the first failure is made at once.
	firstBackoff = 200 * time.Millisecond
	maxBackoff   = time.Second
	// pendingLimit bounds the casts that wait for a connection.
	pendingLimit = 1 << 20
)

type laneKind uint8

const (
	laneCall laneKind = iota
	laneBulk
	laneCast
	laneMux
	laneTunnel // any number of connections, none of which is kept as a link
	numLanes
)

// The protocols of the lanes as ALPN names them, and of joining. Their version also
// stands for the rules by which replicas apply their logs: nodes with different ones
// must not share a group.
var alpn = [numLanes]string{"unum-rpc/5", "unum-bulk/5", "unum-cast/5", "unum-mux/5", "unum-tunnel/5"}

const alpnJoin = "unum-join/5"

// firstReleased is the version of the protocols that the first release speaks.
const firstReleased = 2

// Protocols lists what this program speaks with other nodes, by name and version.
func Protocols() []string { return append(slices.Clone(alpn[:]), alpnJoin) }

// earlier lists how earlier releases name a protocol. It is offered too, so that a peer of
// one of them shows who it is and what it speaks; no word is exchanged by it.
func earlier(protocol string) (names []string) {
	name, v, _ := strings.Cut(protocol, "/")
	now, _ := strconv.Atoi(v) // ours: a number
	for v := now - 1; v >= firstReleased; v-- {
		names = append(names, fmt.Sprintf("%s/%d", name, v))
	}
	return names
}

// inHand is how many calls of one share (streams, for that lane) may be in hand.
func (k laneKind) inHand() int64 {
	switch k {
	case laneBulk:
		return bulkInHand
	case laneMux:
		return streamsInHand
	}
	return callsInHand
}

// share names the calls with which one of the method shares its places. On the lane of
// small ones each method has its own: those that wait there for long, for a lock or the
// end of a job, leave room for the others, of which some keep sessions alive. What big
// ones take is memory, whatever they are for. Those whose names begin with "site" can wait for another
// site, so they must not take the places of local blocks.
func (k laneKind) share(method string) string {
	if k == laneCall || strings.HasPrefix(method, "site") {
		return method
	}
	return ""
}

// bulkBuffer is the size in bytes of the buffers under TLS of a link for bulk,
// callBuffer of any other.
const (
	bulkBuffer = 128 << 10
	callBuffer = 32 << 10
)

// buffer is the size of the buffers under TLS, each way.
func (k laneKind) buffer() int {
	if k == laneBulk {
		return bulkBuffer
	}
	return callBuffer
}

type peer struct {
	lanes   [numLanes]*lane
	tunnels tunnels

	mu     sync.Mutex
	failed time.Time // the first attempt to connect that failed since the last that did not; zero: none
	last   time.Time // the last that failed
	err    error     // why
	absent error     // on a client node: why calls fail without an attempt to connect

	absentAt time.Time
}

// note keeps how an attempt to connect ended.
func (p *peer) note(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last, p.err = time.Now(), err
	if err == nil {
		p.failed = time.Time{}
	} else if p.failed.IsZero() {
		p.failed = p.last
	}
}

// Failure is how the attempts to reach a node have ended of late.
type Failure struct {
	For time.Duration // since the first that failed
	Ago time.Duration // since the last; an attempt that has exceeded dialLimit is failing now
	Err error         // why that did
}

// Refused reports whether the node answered, and did not take this one's certificate.
func (f Failure) Refused() bool { return errs.Has(f.Err, errs.Unauthorized) && alerted(f.Err) }

// alerted reports whether the other side has ended the handshake, and not this one.
func alerted(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error"
}

// Failing returns how this node fails to connect to n; false if it is connected, or has
// not tried. That n has made connections to this node does not count.
func (e *Endpoint) Failing(n ids.Node) (Failure, bool) {
	e.mu.Lock()
	p := e.peers[n]
	e.mu.Unlock()
	if p == nil {
		return Failure{}, false
	}
	p.mu.Lock()
	first, last, err := p.failed, p.last, p.err
	p.mu.Unlock()
	if first.IsZero() {
		return Failure{}, false
	}
	if addr, _ := e.Reached(n); addr != "" {
		return Failure{}, false
	}
	for _, ln := range p.lanes {
		ln.mu.Lock()
		if d := ln.dialing; d != nil && time.Since(d.began) > dialLimit {
			last = time.Now()
		}
		ln.mu.Unlock()
	}
	return Failure{time.Since(first), time.Since(last), err}, true
}

// lane is the dialling side of one kind of connection to one peer.
type lane struct {
	e    *Endpoint
	peer *peer
	node ids.Node
	kind laneKind

	accepted atomic.Pointer[link] // the last link that the peer made, if it is a client node

	mu      sync.Mutex
	inHand  map[string]chan struct{} // by share: a place for each call in hand
	link    *link                    // the last one; perhaps no longer alive
	session *yamux.Session           // with link, on the mux lane
	dialing *dialing                 // not nil while one is being made
	fails   int                      // attempts failed since the last success
	delays  backoff.Backoff          // after the second and later failures
	retry   time.Time                // no attempt before
	certEnd time.Time                // identifies the certificate that the last attempt showed
	lastErr error                    // why the last attempt failed
	pending []frame                  // casts that wait for the connection
	bytes   int                      // of pending
}

type dialing struct {
	began time.Time
	fails int           // the lane's when it began; Retry does not reset it
	done  chan struct{} // closed when link or err is set
	link  *link
	err   error
}

func (e *Endpoint) peer(n ids.Node) *peer {
	e.mu.Lock()
	defer e.mu.Unlock()
	p := e.peers[n]
	if p == nil {
		p = &peer{}
		for k := range numLanes {
			p.lanes[k] = &lane{e: e, peer: p, node: n, kind: k, inHand: make(map[string]chan struct{})}
		}
		e.peers[n] = p
	}
	return p
}

// places returns those that calls of the method share: who makes one fills one.
func (n *lane) places(method string) chan struct{} {
	share := n.kind.share(method)
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.inHand[share]
	if p == nil {
		p = make(chan struct{}, n.kind.inHand())
		n.inHand[share] = p
	}
	return p
}

// get returns a live link, dialling if there is none. Errors are of class
// Unavailable, Unauthorized, or the context's.
func (n *lane) get(ctx context.Context) (*link, error) {
	if n.e.dialsOnly() {
		if err := n.checkPresent(); err != nil {
			return nil, err
		}
	}
	n.mu.Lock()
	if n.link != nil && n.link.alive() {
		l := n.link
		l.touch()
		n.mu.Unlock()
		return l, nil
	}
	d, err := n.dialLocked()
	away := err == nil && d.fails > 0 && !n.e.dialsOnly()
	n.mu.Unlock()
	if err != nil {
		return nil, err
	}
	var patience <-chan time.Time
	if away {
		t := time.NewTimer(awayWait)
		defer t.Stop()
		patience = t.C
	}
	select {
	case <-d.done:
		return d.link, d.err
	case <-patience:
		return nil, errs.E(errs.Unavailable, "", n.node.String(), "does not answer")
	case <-ctx.Done():
		return nil, ctxError(ctx, "connect", n.node.String())
	}
}

// dialLocked returns the attempt under way, or begins one unless it is too early.
func (n *lane) dialLocked() (*dialing, error) {
	if n.dialing != nil {
		return n.dialing, nil
	}
	if n.fails > 1 && time.Now().Before(n.retry) && n.certEnd.Equal(n.e.cfg.Cert.NotAfter()) {
		return nil, n.lastErr
	}
	d := &dialing{began: time.Now(), fails: n.fails, done: make(chan struct{})}
	if !n.e.spawn(func() { n.dial(d) }) {
		return nil, errs.E(errs.Unavailable, "", n.node.String(), "this node is stopping")
	}
	n.dialing = d
	return d, nil
}

// dial makes a connection, publishes it, and then serves it.
func (n *lane) dial(d *dialing) {
	var session *yamux.Session
	addrs := n.e.cfg.Resolve(n.node)
	if len(addrs) > 0 {
		first := d.fails % len(addrs)
		addrs = slices.Concat(addrs[first:], addrs[:first])
	}
	certEnd := n.e.cfg.Cert.NotAfter()
	d.link, session, d.err = n.e.connect(n.node, addrs, n.kind, d.fails)
	if errs.Has(d.err, errs.Unauthorized) && !certEnd.Equal(n.e.cfg.Cert.NotAfter()) { // renewed meanwhile
		d.link, session, d.err = n.e.connect(n.node, addrs, n.kind, d.fails)
	}
	n.peer.note(d.err)
	if n.e.dialsOnly() && n.kind == laneCall {
		if d.err == nil {
			n.e.Retry(n.node)
			n.e.offline.Store(false)
		}
		n.peer.setAbsent(d.err)
	}
	n.mu.Lock()
	n.dialing = nil
	n.lastErr, n.certEnd = d.err, certEnd
	if d.err == nil {
		n.link, n.session, n.fails = d.link, session, 0
		for _, f := range n.pending {
			d.link.out.put(f, true)
		}
	} else if n.fails++; n.fails == 1 {
		n.delays = backoff.New(firstBackoff, maxBackoff)
	} else if n.e.dialsOnly() && errs.Has(d.err, errs.Unavailable) {
		n.retry = d.began.Add(synEvery)
	} else {
		n.retry = time.Now().Add(n.delays.Next())
	}
	n.pending, n.bytes = nil, 0
	n.mu.Unlock()
	if d.err == nil {
		n.e.track(d.link)
	}
	close(d.done)
	if d.err != nil {
		n.e.Check(n.node)
		return
	}
	if session != nil {
		<-session.CloseChan()
		d.link.close(lost(n.node, errors.New("closed")))
	} else {
		d.link.run()
	}
	n.e.untrack(d.link)
	if !errors.Is(context.Cause(d.link.ctx), errIdle) {
		n.e.count.lost.Add(1)
		n.e.Check(n.node)
	}
}

// cast sends f or keeps it until there is a connection.
func (n *lane) cast(method string, f frame) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.link != nil && n.link.alive() {
		n.link.touch()
		if n.link.sendDirect(f) {
			return nil
		}
		ok, closed := n.link.out.put(f, false)
		if !closed {
			return castError(method, n.node, ok, closed)
		}
	}
	if n.bytes > 0 && n.bytes+f.size() > pendingLimit {
		return castError(method, n.node, false, false)
	}
	if _, err := n.dialLocked(); err != nil {
		return errs.Wrap(err, method, "")
	}
	n.pending = append(n.pending, f)
	n.bytes += f.size()
	return nil
}

// Retry has a node tried again at once, at the first of its addresses: there is news of
// where it is.
func (e *Endpoint) Retry(n ids.Node) {
	for _, ln := range e.peer(n).lanes {
		ln.mu.Lock()
		ln.fails = 0
		ln.mu.Unlock()
	}
}

// anybody is who may answer where it is not known which node is there.
const anybody ids.Node = 0

// Meet finds out which node of the cluster listens at addr, by its certificate. It takes
// dialLimit at most.
func (e *Endpoint) Meet(addr string) (ids.Node, error) {
	l, _, err := e.connect(anybody, []string{addr}, laneCast, 0) // a second call link would replace a client node's first
	if err != nil {
		return 0, err
	}
	l.close(errs.E(errs.Unavailable, "meet", addr, "the connection was only used to identify the peer"))
	return l.peer, nil
}

// connect makes one connection to a node, as far as the node's hello. Names are looked up
// now. Only a client node tries more than the first address. fails counts the failed attempts before this one; after
// any, no caller waits long for it.
func (e *Endpoint) connect(to ids.Node, addrs []string, kind laneKind, fails int) (*link, *yamux.Session, error) {
	ctx, cancel := context.WithTimeout(e.ctx, e.dialTimeout())
	defer cancel()
	addr := ""
	if len(addrs) > 0 {
		addr = addrs[0]
	}
	whom := to.String()
	if to == anybody {
		whom = addr
	}
	if to != anybody && !e.cfg.Allowed(pki.Peer{Node: to}) {
		return nil, nil, errs.E(errs.Unauthorized, "connect", whom, "not a member of this cluster")
	}
	if addr == "" {
		return nil, nil, errs.E(errs.Unavailable, "connect", whom, "its address is not known")
	}
	var c net.Conn
	var err error
	if e.dialsOnly() {
		c, addr, err = dialStaggered(ctx, e.cfg.Network, addrs)
	} else {
		c, err = e.cfg.Network.Dial(ctx, addr)
	}
	if err != nil {
		return nil, nil, errs.E(errs.Unavailable, "connect", whom, "%w", err)
	}
	raw, began := newRawConn(c, kind.buffer(), &e.count), time.Now()
	if e.dialsOnly() { // the network may have returned just before the deadline
		ctx, cancel = context.WithTimeout(e.ctx, e.dialTimeout())
		defer cancel()
	} else if fails > 0 {
		ctx, cancel = context.WithTimeout(e.ctx, max(repeatedHandshakeLimit(fails), e.dialTimeout()))
		defer cancel()
		defer raw.requireAcks()()
	}
	deadline, _ := ctx.Deadline()
	stop := context.AfterFunc(ctx, func() { c.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	c.SetDeadline(deadline)
	conn, shown, h, err := e.handshake(ctx, raw, to, addr, kind)
	var g greeted
	if err == nil && e.greets(kind) {
		g, err = e.greetListener(conn, shown, addr, h)
	}
	if err == nil && !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		c.Close()
		return nil, nil, connectError(whom, kind, err)
	}
	c.SetDeadline(time.Time{})
	l := e.newLink(shown, kind, true, raw, conn)
	l.addr, l.greeted, l.slowStart = addr, g, time.Since(began) > dialLimit
	if kind != laneMux {
		return l, nil, nil
	}
	session, err := yamux.Client(newMuxConn(l), l.yamuxConfig())
	if err != nil {
		c.Close()
		return nil, nil, errs.E(errs.Invalid, "connect", whom, "%w", err)
	}
	e.attach(l, session)
	return l, session, nil
}

// handshake authenticates a connection that this node has made to addr, and reads the peer's hello.
func (e *Endpoint) handshake(ctx context.Context, c net.Conn, to ids.Node, addr string, kind laneKind) (conn *tls.Conn, shown pki.Peer, h hello, err error) {
	conn = tls.Client(c, e.clientTLS(to, addr, kind))
	err = conn.HandshakeContext(ctx)
	var f wire.Frame
	if err == nil {
		f, err = wire.ReadFrame(conn, greetingFrame)
	}
	if err == nil {
		err = wire.Unmarshal(f.Header, &h)
	}
	if err == nil && (f.Type != frameHello || to != anybody && h.Node != to) {
		err = errs.E(errs.Corrupt, "", "", "the peer's first message is not a hello")
	}
	if err == nil { // the handshake verified the chain: this reads it
		shown, err = e.cfg.Cert.Trust().Verify(conn.ConnectionState().PeerCertificates, x509.ExtKeyUsageServerAuth, e.cfg.Clock.Wall())
	}
	return conn, shown, h, err
}

// OtherVersion is the error of a peer that speaks another version of the protocols.
type OtherVersion struct {
	Here  string // the protocol that was to be spoken
	There string // what it speaks in its place; empty: a later one, which this program does not know
}

// Older reports whether it is the peer that is to be upgraded.
func (v *OtherVersion) Older() bool { return v.There != "" }

func (v *OtherVersion) Error() string {
	if v.Older() {
		return fmt.Sprintf("the peer runs an older version of unum: it speaks %s, this machine %s", v.There, v.Here)
	}
	return fmt.Sprintf("the peer runs a newer version of unum: it does not speak %s, as this machine does", v.Here)
}

// refuse makes it the failure of op.
func (v *OtherVersion) refuse(op, subject string) error {
	where := "on this machine"
	if v.Older() {
		where = "there"
	}
	return errs.E(errs.NotSupported, op, subject, "%w", v).WithRemedy("upgrade unum %s (unum version shows the installed version)", where)
}

// otherVersion reports whether a connection failed because the peer speaks none of
// the protocols offered: TLS says so in an alert, which has no type of its own.
func otherVersion(err error) bool {
	return alerted(err) && strings.Contains(err.Error(), "no application protocol")
}

// connectError gives the failure to connect its class: Unauthorized if one side
// refused the other's certificate, NotSupported if it runs another version, else
// Unavailable.
func connectError(whom string, kind laneKind, err error) error {
	var other *OtherVersion
	switch {
	case errors.As(err, &other):
		return other.refuse("connect", whom)
	case errs.Has(err, errs.Unauthorized), errs.Has(err, errs.Invalid):
		return errs.Wrap(err, "connect", whom)
	case otherVersion(err):
		return (&OtherVersion{Here: alpn[kind]}).refuse("connect", whom)
	case alerted(err):
		return errs.E(errs.Unauthorized, "connect", whom, "the peer refused this node: %w", err)
	default:
		return errs.E(errs.Unavailable, "connect", whom, "%w", err)
	}
}
