package rpc

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// MaxData bounds the raw bytes of a call, an answer or a cast: a block with
	// room, so that a frame stays below wire.MaxFrame.
	MaxData = 3 << 20
	// maxMessage bounds the encoded request and data together, the frame's and
	// the header's own bytes left out.
	maxMessage = wire.MaxFrame - 64<<10
	// bulkFrom is the size of data from which a call takes the bulk lane: 64 KiB
	// delay a small call behind them by less than a millisecond on 1 Gbit/s.
	bulkFrom = 64 << 10
	// defaultTTL is the deadline of a call whose context has none.
	defaultTTL = 30 * time.Second
	// maxTTL bounds what a caller may ask for.
	maxTTL = 24 * time.Hour
)

// Config is what an Endpoint needs. Self, Cert, Resolve and Log must be set.
type Config struct {
	Self     ids.Node
	Cert     *pki.Holder  // this node's certificate, and whom it trusts
	Listener net.Listener // taken over; if nil, New listens on ListenAddr (host:port)
	// ListenAddr is used if Listener is nil.
	ListenAddr string
	Network    Network // nil: TCP
	// Servers is set on a client node. The endpoint then opens no listener, and stays connected to the listed
	// nodes so that their calls reach it. Any other node can call only while the client uses it. It must be quick.
	Servers func() []ids.Node
	// Resolve lists the addresses (host:port) at which a node may listen, the likeliest
	// first: an attempt that fails is followed by one at the next. Called at each
	// dialling, concurrently.
	Resolve func(ids.Node) []string
	// Found is told that a node has shown its certificate at an address where another was
	// meant; nil: nobody is. It must be quick.
	Found func(n ids.Node, addr string)
	// Allowed reports whether who shows a valid certificate is (still) the member
	// that it names; before a peer is dialled only its Node is known. Nil allows all.
	// Called often and concurrently: it must be quick. When it turns false,
	// connections end within a second.
	Allowed func(pki.Peer) bool
	// Patience returns how long tunnels wait for an unreachable peer; nil: 0. It must be quick.
	Patience func() time.Duration
	// Permit returns why a peer may not call the method, send the cast, or open the
	// stream of that name; nil permits all. It must be quick.
	Permit func(p pki.Peer, what string) error
	// Greeter tells peers from their copies. If it is nil, the endpoint does not greet, and one that does refuses it.
	Greeter Greeter
	// Clock tells whether certificates hold; nil: the machine's. At a handshake that
	// is a matter of the time of day; a connection ends when as much time has passed
	// as its certificate had left then, and outlives the jumps of the time of day.
	Clock clock.Clock
	Log   *slog.Logger
}

// Handler answers calls. It owns req (the encoded request) and data. ctx ends
// with the caller's deadline, its giving up, or its death. Handlers of one peer
// run concurrently.
type Handler func(ctx context.Context, from ids.Node, req, data []byte) (resp any, respData []byte, err error)

// BorrowingHandler is a Handler that only borrows data: its memory is reused when the handler returns, unless the handler
// has retained it. respData must not refer to it.
type BorrowingHandler = func(ctx context.Context, from ids.Node, req []byte, data *buffer.Buffer) (resp any, respData []byte, err error)

// CastHandler takes casts, those of one peer one at a time. It runs on the link's reader, so it must
// not block. It owns req and data.
type CastHandler func(from ids.Node, req, data []byte)

// StreamHandler serves a stream, which is closed when it returns. ctx ends with
// the connection to the peer.
type StreamHandler func(ctx context.Context, from ids.Node, c net.Conn)

// JoinHandler answers a machine that has no certificate yet.
type JoinHandler func(ctx context.Context, remote net.Addr, req []byte) (resp []byte, err error)

// Endpoint is a node's end of all its connections.
type Endpoint struct {
	cfg     Config
	count   counts
	tunnels atomic.Int64    // open ones
	lis     net.Listener    // nil on a client node
	slack   atomic.Int64    // nanoseconds that a client node adds to dialLimit
	offline atomic.Bool     // a client node reaches none of its servers
	ctx     context.Context // ends when Run does
	cancel  context.CancelCauseFunc
	self    *queue        // casts to oneself
	stir    chan struct{} // holds one: somebody in dirty changed
	sites   atomic.Pointer[SiteHandler]

	hmu     sync.RWMutex
	calls   map[string]BorrowingHandler
	bulk    map[string]bool
	casts   map[string]CastHandler
	streams map[string]StreamHandler
	join    JoinHandler
	tunnel  [numTunnelKinds]StreamHandler
	onPeer  []func(ids.Node, bool)
	keep    []func() []ids.Node

	smu    sync.RWMutex // over closed and wg.Add
	closed bool
	wg     sync.WaitGroup

	mu    sync.Mutex
	peers map[ids.Node]*peer
	links map[*link]struct{}
	live  map[ids.Node][]*link  // the same, by peer
	dirty map[ids.Node]struct{} // peers whose liveness may have changed
	// proven is, of the certificates that a peer with links has shown, the last to end.
	proven  map[ids.Node]proof
	renewed time.Duration // renewedWithin; tests change it
	idle    time.Duration // idleAfter; likewise
}

// New makes an endpoint and begins to listen; nothing is accepted before Run.
// Calls may be made before Run.
func New(cfg Config) (*Endpoint, error) {
	if cfg.Cert.Node() != cfg.Self {
		return nil, errs.E(errs.Invalid, "start endpoint", cfg.Self.String(), "the certificate belongs to %v", cfg.Cert.Node())
	}
	if cfg.Allowed == nil {
		cfg.Allowed = func(pki.Peer) bool { return true }
	}
	if cfg.Patience == nil {
		cfg.Patience = func() time.Duration { return 0 }
	}
	if cfg.Permit == nil {
		cfg.Permit = func(pki.Peer, string) error { return nil }
	}
	if cfg.Found == nil {
		cfg.Found = func(ids.Node, string) {}
	}
	if cfg.Clock == nil {
		cfg.Clock = clock.Real
	}
	if cfg.Network == nil {
		cfg.Network = TCP
	}
	lis := cfg.Listener
	if lis == nil && cfg.Servers == nil {
		var err error
		if lis, err = cfg.Network.Listen(cfg.ListenAddr); err != nil {
			return nil, errs.Wrap(err, "listen", cfg.ListenAddr)
		}
	}
	e := &Endpoint{
		cfg: cfg, lis: lis, self: newQueue(castLimit), stir: make(chan struct{}, 1),
		calls: make(map[string]BorrowingHandler), bulk: make(map[string]bool), casts: make(map[string]CastHandler), streams: make(map[string]StreamHandler),
		peers: make(map[ids.Node]*peer), links: make(map[*link]struct{}), live: make(map[ids.Node][]*link), dirty: make(map[ids.Node]struct{}),
		proven: make(map[ids.Node]proof), renewed: renewedWithin, idle: idleAfter,
	}
	e.ctx, e.cancel = context.WithCancelCause(context.Background())
	return e, nil
}

// Addr returns the address listened on. A client node has none, and must not call it.
func (e *Endpoint) Addr() net.Addr { return e.lis.Addr() }

// Self returns the node's own id.
func (e *Endpoint) Self() ids.Node { return e.cfg.Self }

// Handle makes h answer the calls of a method. A later one replaces an earlier.
func (e *Endpoint) Handle(method string, h func(ctx context.Context, from ids.Node, req, data []byte) (resp any, respData []byte, err error)) {
	e.HandleBorrowing(method, func(ctx context.Context, from ids.Node, req []byte, data *buffer.Buffer) (any, []byte, error) {
		data.Retain() // for good, because h owns the bytes
		return h(ctx, from, req, data.Data)
	})
}

// HandleBorrowing is Handle for a method whose calls carry blocks.
func (e *Endpoint) HandleBorrowing(method string, h BorrowingHandler) {
	e.hmu.Lock()
	e.calls[method] = h
	e.hmu.Unlock()
}

// Bulk makes this node's calls of the methods take the bulk lane whatever their
// size, for those whose answers are big.
func (e *Endpoint) Bulk(methods ...string) {
	e.hmu.Lock()
	for _, m := range methods {
		e.bulk[m] = true
	}
	e.hmu.Unlock()
}

// HandleCast makes h take the casts of a method.
func (e *Endpoint) HandleCast(method string, h func(from ids.Node, req, data []byte)) {
	e.hmu.Lock()
	e.casts[method] = h
	e.hmu.Unlock()
}

// HandleStream makes h serve the streams of a service.
func (e *Endpoint) HandleStream(service string, h func(ctx context.Context, from ids.Node, c net.Conn)) {
	e.hmu.Lock()
	e.streams[service] = h
	e.hmu.Unlock()
}

// HandleJoin makes h answer machines that have no certificate yet. Without it
// they are refused.
func (e *Endpoint) HandleJoin(h func(ctx context.Context, remote net.Addr, req []byte) (resp []byte, err error)) {
	e.hmu.Lock()
	e.join = h
	e.hmu.Unlock()
}

// OnPeer makes f be told when the first connection with a peer is made and when
// the last is lost, one at a time; quick changes may be told as none. Not being
// connected does not mean that the peer is dead: idle connections are closed, but see Keep.
func (e *Endpoint) OnPeer(f func(n ids.Node, up bool)) {
	e.hmu.Lock()
	e.onPeer = append(e.onPeer, f)
	e.hmu.Unlock()
}

// Connected reports whether there is a live connection with n, made by either.
// The node itself always is.
func (e *Endpoint) Connected(n ids.Node) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return n == e.cfg.Self || len(e.live[n]) > 0
}

// Reached returns the address at which n has shown its certificate to this node,
// and when it did so last, of the connections that live; "" if none does. Who was
// reached later at an address than another is the one that is there.
func (e *Endpoint) Reached(n ids.Node) (addr string, when time.Time) {
	e.mu.Lock()
	p := e.peers[n]
	e.mu.Unlock()
	if p == nil {
		return "", when
	}
	for _, ln := range p.lanes {
		ln.mu.Lock()
		l := ln.link
		ln.mu.Unlock()
		if l != nil && l.alive() && l.made.After(when) {
			addr, when = l.addr, l.made
		}
	}
	return addr, when
}

// Delivered returns a count of the bytes that n's kernel has acknowledged on the bulk lane, up to the end of the last large
// call. While it grows, a large call that takes long is waiting for the network, and not for n. It starts again at 0
// with each connection.
func (e *Endpoint) Delivered(n ids.Node) uint64 {
	ln := e.peer(n).lanes[laneBulk]
	ln.mu.Lock()
	l := ln.link
	ln.mu.Unlock()
	if l == nil {
		return 0
	}
	info := l.raw.info()
	if info == nil {
		return 0
	}
	acked := info.Bytes_acked + uint64(info.Sacked)*uint64(info.Snd_mss) // the first stands still while a loss is repaired
	return min(acked, l.largeEnd.Load())
}

// Call sends a request to a node and waits for the answer, which is decoded
// into resp unless that is nil. req is encoded by package wire (nil sends
// nothing), data goes as it is, at most MaxData bytes; it must not be changed
// before Call returns, nor ever if Call failed with Timeout, Interrupted or
// Unavailable. The handler's error comes back with its class and texts. Calls
// to the node itself go to the handler directly, with a copy of data. If ctx has
// no deadline, the call has one of 30 seconds.
func (e *Endpoint) Call(ctx context.Context, to ids.Node, method string, req any, data []byte, resp any) ([]byte, error) {
	if len(data) > MaxData {
		return nil, errs.E(errs.TooLarge, method, to.String(), "%d bytes of data, limit %d", len(data), MaxData)
	}
	var body []byte
	if req != nil {
		var err error
		if body, err = wire.Marshal(req); err != nil {
			return nil, errs.E(errs.Invalid, method, to.String(), "encode request: %w", err)
		}
	}
	if len(body)+len(data) > maxMessage {
		return nil, errs.E(errs.TooLarge, method, to.String(), "%d bytes, limit %d", len(body)+len(data), maxMessage)
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultTTL)
		defer cancel()
	}
	var r reply
	if to == e.cfg.Self {
		r.hdr.Resp, r.data, r.err = e.callSelf(ctx, method, body, data)
	} else {
		r = e.callPeer(ctx, to, method, body, data)
	}
	if r.err == nil {
		r.err = r.hdr.Err.unpack()
	}
	tally(&e.count.made, method, r.err)
	if r.err != nil {
		return nil, r.err
	}
	if resp != nil {
		if err := wire.Unmarshal(r.hdr.Resp, resp); err != nil {
			return nil, errs.Wrap(err, method, to.String())
		}
	}
	return r.data, nil
}

// callSelf runs a handler on the caller's goroutine. Run cancels and awaits it like any other, because the node then
// closes the databases that handlers read.
func (e *Endpoint) callSelf(ctx context.Context, method string, req, data []byte) ([]byte, []byte, error) {
	if !e.enter() {
		return nil, nil, errs.Wrap(context.Cause(e.ctx), method, "")
	}
	defer e.wg.Done()
	serving, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(e.ctx, cancel)()
	resp, data, err := e.handle(serving, e.cfg.Self, method, req, buffer.Of(slices.Clone(data)))
	if err != nil {
		if ctx.Err() != nil {
			err = ctxError(ctx, method, e.cfg.Self.String())
		} else if serving.Err() != nil {
			err = errs.Wrap(context.Cause(e.ctx), method, "")
		}
		return nil, nil, packError(err).unpack() // as from afar: class and texts, no more
	}
	return resp, data, nil
}

func (e *Endpoint) callPeer(ctx context.Context, to ids.Node, method string, req, data []byte) reply {
	kind := laneCall
	e.hmu.RLock()
	if len(req)+len(data) > bulkFrom || e.bulk[method] {
		kind = laneBulk
	}
	e.hmu.RUnlock()
	ln := e.peer(to).lanes[kind]
	places := ln.places(method)
	select {
	case places <- struct{}{}:
	case <-ctx.Done():
		return reply{err: ctxError(ctx, method, to.String())}
	}
	defer func() { <-places }()
	for try := 0; ; try++ {
		l, err := ln.route(ctx)
		if err != nil {
			return reply{err: errs.Wrap(err, method, "")}
		}
		r, sent := l.call(ctx, method, req, data)
		if r.err != nil && !sent && (try == 0 || errors.Is(r.err, errIdle)) && ctx.Err() == nil {
			continue // the link had just ended: nothing was sent, another may do
		}
		if r.err != nil && ctx.Err() == nil {
			r.err = errs.Wrap(r.err, method, "")
		}
		return r
	}
}

// handle runs the handler of a method and encodes its answer.
func (e *Endpoint) handle(ctx context.Context, from ids.Node, method string, req []byte, body *buffer.Buffer) ([]byte, []byte, error) {
	e.hmu.RLock()
	h := e.calls[method]
	e.hmu.RUnlock()
	if h == nil {
		return nil, nil, errs.E(errs.NotSupported, method, e.cfg.Self.String(), "no such method")
	}
	resp, data, err := h(ctx, from, req, body)
	tally(&e.count.served, method, err)
	if err != nil {
		return nil, nil, err
	}
	if resp == nil {
		return nil, data, nil
	}
	b, err := wire.Marshal(resp)
	if err != nil {
		return nil, nil, errs.E(errs.Invalid, method, e.cfg.Self.String(), "encode answer: %w", err)
	}
	return b, data, nil
}

// Cast sends a message that may be lost. It never waits: the error (Busy: no
// room; Unavailable: the peer is known to be away) says that it was not even
// begun. Casts to one node are handled in the order sent, unless lost; they have
// no order with calls. data must not be changed afterwards. If there is no
// connection, one is made, and the casts that fit the queue wait for it.
func (e *Endpoint) Cast(to ids.Node, method string, req any, data []byte) error {
	if len(data) > MaxData {
		return errs.E(errs.TooLarge, method, to.String(), "%d bytes of data, limit %d", len(data), MaxData)
	}
	h := callHeader{Method: method}
	if req != nil {
		var err error
		if h.Req, err = wire.Marshal(req); err != nil {
			return errs.E(errs.Invalid, method, to.String(), "encode cast: %w", err)
		}
	}
	if len(h.Req)+len(data) > maxMessage {
		return errs.E(errs.TooLarge, method, to.String(), "%d bytes, limit %d", len(h.Req)+len(data), maxMessage)
	}
	f := frame{typ: frameCast, header: wire.MustMarshal(h), body: data}
	if to == e.cfg.Self {
		f.body = slices.Clone(data)
		ok, closed := e.self.put(f, false)
		return castError(method, to, ok, closed)
	}
	err := e.peer(to).lanes[laneCast].cast(method, f)
	tally(&e.count.cast, method, err)
	return err
}

func castError(method string, to ids.Node, ok, closed bool) error {
	switch {
	case ok:
		return nil
	case closed:
		return errs.E(errs.Unavailable, method, to.String(), "the connection has ended")
	default:
		return errs.E(errs.Busy, method, to.String(), "too many messages are waiting to be sent")
	}
}

// handleOwnCasts handles the casts that this node sends to itself, until it stops.
func (e *Endpoint) handleOwnCasts() {
	var buf []frame
	for {
		if buf = e.self.take(e.ctx.Done(), buf); buf == nil {
			return
		}
		for _, f := range buf {
			e.handleCast(e.ctx, e.cfg.Self, func(string) error { return nil }, f.header, f.body)
		}
	}
}

// handleCast runs a cast's handler if permit allows it and ctx has not ended.
func (e *Endpoint) handleCast(ctx context.Context, from ids.Node, permit func(string) error, header, data []byte) {
	var h callHeader
	if err := wire.Unmarshal(header, &h); err != nil {
		e.cfg.Log.Warn("malformed cast dropped", "from", from, "err", err)
		return
	}
	if err := permit(h.Method); err != nil {
		level := slog.LevelWarn
		if errs.Has(err, errs.Unavailable) { // of one who is not known yet: there may be many
			level = slog.LevelDebug
		}
		e.cfg.Log.Log(context.Background(), level, "cast refused", "from", from, "err", err)
		return
	}
	e.hmu.RLock()
	fn := e.casts[h.Method]
	e.hmu.RUnlock()
	if fn != nil && ctx.Err() == nil {
		fn(from, h.Req, data)
	}
}

// enter makes Run wait for a call of e.wg.Done, or returns false if Run has ended.
func (e *Endpoint) enter() bool {
	e.smu.RLock()
	defer e.smu.RUnlock()
	if !e.closed {
		e.wg.Add(1)
	}
	return !e.closed
}

// spawn runs f in a goroutine that Run waits for; false if Run has ended.
func (e *Endpoint) spawn(f func()) bool {
	if !e.enter() {
		return false
	}
	go func() {
		defer e.wg.Done()
		f()
	}()
	return true
}

// Run accepts connections and serves them until ctx ends, then ends all
// connections and waits for all handlers. An endpoint runs once.
func (e *Endpoint) Run(ctx context.Context) error {
	stop := context.AfterFunc(ctx, func() {
		e.cancel(errs.E(errs.Unavailable, "", e.cfg.Self.String(), "this node is stopping"))
	})
	defer stop()
	e.spawn(e.handleOwnCasts)
	e.spawn(e.watch)
	e.spawn(e.tellPeers)
	var err error
	if e.dialsOnly() {
		e.stayConnected(ctx)
	} else {
		err = e.accept()
	}

	e.cancel(errs.E(errs.Unavailable, "", e.cfg.Self.String(), "this node is stopping"))
	e.self.close()
	e.smu.Lock()
	e.closed = true
	e.smu.Unlock()
	e.wg.Wait()
	if ctx.Err() != nil {
		return nil
	}
	return err
}
