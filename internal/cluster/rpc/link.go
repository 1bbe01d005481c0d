package rpc

import (
	"bufio"
	"context"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/buffer"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// sendLimit bounds what waits to be written on a link: enough to keep the
	// network busy, little enough that a small call behind it is not late.
	sendLimit = 4 << 20
	// castLimit bounds the casts that a node has sent to itself and not handled yet.
	castLimit = 16 << 20
	// callsInHand bounds the calls of each method that a node has in hand at a peer
	// on the lane of small ones, bulkInHand all those on that of big ones (each may
	// hold a block at both ends). The peer refuses beyond twice that: a caller that
	// gave up makes room at its end before the handler has ended.
	callsInHand = 1024
	bulkInHand  = 16
	// clientBytes bounds the requests and unsent replies of the calls that a client node has in progress on one link.
	clientBytes = 32 << 20
	// clientReplyBytes is the same bound at a call's end, when the size of its reply is known. A reply beyond it is dropped.
	clientReplyBytes = 2 * clientBytes
	// streamsInHand bounds the streams a node has open to a peer: each attached
	// command there needs up to four.
	streamsInHand = 8192
)

// link is one connection to a peer that carries frames (all lanes but streams,
// which use close and the watch alone). The dialler calls and casts, the other
// side answers. A client node's call link carries calls in both directions.
type link struct {
	e       *Endpoint
	peer    ids.Node
	shown   pki.Peer // what its certificate proved
	proof   proof    // and for how long
	lane    laneKind
	dialled bool
	roaming bool   // one end is a client node
	addr    string // that was dialled
	raw     *rawConn
	conn    net.Conn // TLS over raw
	out     *queue
	ctx     context.Context // ends with the link; its cause says why
	cancel  context.CancelCauseFunc
	ping    func()  // asks the peer for a sign of life; never blocks
	waiters waiters // on the mux lane

	over  int64         // when the watch first saw that the certificate had ended; the watch's
	acked uint64        // bytes acknowledged at the last sign of life; the watch's
	rtt   time.Duration // the watch's
	made  time.Time

	greeted   greeted
	slowStart bool // the handshake took longer than dialLimit

	used      atomic.Int64 // when it was last taken from its lane, or busy; see mono
	attended  atomic.Bool  // the peer's silence counts
	tunnelled atomic.Bool  // tunnels have depended on it since the watch last looked
	streams   func() int   // counts the open ones

	largeEnd atomic.Uint64 // raw.written after the last large frame, and unlimited during one; see Endpoint.Delivered

	waiting atomic.Int64             // answers or streams waited for
	serving atomic.Int64             // streams served
	bytes   atomic.Int64             // see clientBytes
	served  map[string]*atomic.Int64 // by share: calls whose answers have no room yet; the reader's

	mu     sync.Mutex
	nextID uint64
	calls  map[uint64]chan reply         // of this side; nil once closed
	hands  map[uint64]context.CancelFunc // handlers of calls of the other side
}

type reply struct {
	hdr  replyHeader
	data []byte
	err  error
}

func (e *Endpoint) newLink(peer pki.Peer, lane laneKind, dialled bool, raw *rawConn, conn net.Conn) *link {
	l := &link{e: e, peer: peer.Node, shown: peer, proof: e.proofBy(peer), lane: lane, dialled: dialled, raw: raw, conn: conn, out: newQueue(sendLimit), made: time.Now(),
		calls: make(map[uint64]chan reply), hands: make(map[uint64]context.CancelFunc), served: make(map[string]*atomic.Int64)}
	l.roaming = peer.Role == pki.RoleClient || e.cfg.Cert.Role() == pki.RoleClient
	if l.roaming && lane == laneMux {
		raw.limitUnsent()
	}
	l.ctx, l.cancel = context.WithCancelCause(e.ctx)
	l.streams = func() int { return 0 }
	l.touch()
	l.ping = func() { l.out.put(frame{typ: framePing}, true) }
	return l
}

// close ends the link because of err; the first reason counts. It never blocks.
func (l *link) close(err error) {
	l.cancel(err)
	l.raw.Conn.Close() // not TLS's close, which would wait for a peer that reads nothing
	l.out.close()
	l.mu.Lock()
	calls := l.calls
	l.calls = nil
	l.mu.Unlock()
	for _, ch := range calls {
		ch <- reply{err: context.Cause(l.ctx)}
	}
}

// permit refuses what the peer may not ask for.
func (l *link) permit(what string) error {
	return errs.Wrap(l.e.cfg.Permit(l.shown, what), what, l.e.cfg.Self.String())
}

func (l *link) alive() bool { return l.ctx.Err() == nil }

// run carries frames until the connection ends or close is called. It returns
// when the link's goroutines have ended, handlers excepted.
func (l *link) run() {
	stop := context.AfterFunc(l.ctx, func() { l.close(context.Cause(l.ctx)) })
	defer stop()
	var wg sync.WaitGroup
	wg.Go(l.write)
	l.close(l.read())
	wg.Wait()
}

// write takes frames from the queue to the connection, as many as there are
// with one flush.
func (l *link) write() {
	l.raw.hold(l.lane.buffer())
	w := bufio.NewWriterSize(l.conn, 16<<10) // one TLS record
	var buf []frame
	for {
		buf = l.out.take(l.ctx.Done(), buf)
		if buf == nil {
			return
		}
		var err error
		large := false
		for _, f := range buf {
			if f.typ == frameNone {
				continue
			}
			if len(f.body) > bulkFrom {
				large = true
				l.largeEnd.Store(math.MaxUint64)
			}
			if err = wire.WriteFrame(w, f.typ, f.header, f.body); err != nil {
				break
			}
		}
		if err == nil {
			err = w.Flush()
		}
		if err == nil {
			err = l.raw.flush()
		}
		if err != nil {
			l.close(lost(l.peer, err))
			return
		}
		if large {
			l.largeEnd.Store(l.raw.written.Load())
		}
	}
}

// read handles frames as they come until the connection ends. It waits for
// nothing but the connection.
func (l *link) read() error {
	var body *buffer.Buffer // of the frame, if that is a call
	memory := func(typ byte, n int) []byte {
		if typ != frameCall || l.lane != laneBulk || l.roaming { // a client's calls are accounted by their length
			return nil
		}
		body = buffer.New(n)
		return body.Data
	}
	for {
		body = nil
		f, err := wire.ReadFrameInto(l.conn, wire.MaxFrame, memory)
		if err != nil {
			return lost(l.peer, err)
		}
		switch f.Type {
		case framePing:
			l.out.put(frame{typ: framePong}, false) // no room: what fills the queue is a sign of life too
		case framePong:
		case frameStatus:
			err = l.gotStatus(f)
		case frameReply:
			err = l.gotReply(f)
		case frameCall:
			if body == nil {
				body = buffer.Of(f.Body)
			}
			err = l.gotCall(f, body)
		case frameCancel:
			err = l.gotCancel(f)
		case frameCast:
			if l.dialled || l.lane != laneCast {
				return errs.E(errs.Corrupt, "receive", l.peer.String(), "a cast on the wrong lane")
			}
			l.e.handleCast(l.ctx, l.peer, l.permit, f.Header, f.Body)
		default:
			return errs.E(errs.Corrupt, "receive", l.peer.String(), "frame of type %d", f.Type)
		}
		if err != nil {
			return err
		}
	}
}

// lost says that the connection to a peer broke.
func lost(n ids.Node, err error) error {
	if errs.Has(err, errs.Corrupt) {
		return err
	}
	return errs.E(errs.Unavailable, "", n.String(), "connection lost: %w", err)
}

func (l *link) gotReply(f wire.Frame) error {
	var h replyHeader
	if err := wire.Unmarshal(f.Header, &h); err != nil {
		return err
	}
	l.mu.Lock()
	ch := l.calls[h.ID]
	delete(l.calls, h.ID)
	l.mu.Unlock()
	if ch != nil { // else the caller gave up
		ch <- reply{hdr: h, data: f.Body}
	}
	return nil
}

func (l *link) gotCancel(f wire.Frame) error {
	var h callHeader
	if err := wire.Unmarshal(f.Header, &h); err != nil {
		return err
	}
	l.mu.Lock()
	cancel := l.hands[h.ID]
	l.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	return nil
}

// shared counts the calls of the other side that are in hand and share their places with
// those of the method, which the other side may use or not.
func (l *link) shared(method string, may bool) *atomic.Int64 {
	share := l.lane.share(method)
	l.e.hmu.RLock()
	if !may || l.e.calls[method] == nil { // a peer can make up any number of them
		share = ""
	}
	l.e.hmu.RUnlock()
	n := l.served[share]
	if n == nil {
		n = new(atomic.Int64)
		l.served[share] = n
	}
	return n
}

// servesCalls reports whether the peer may send calls on this link.
func (l *link) servesCalls() bool {
	if l.dialled {
		return l.roaming && l.lane == laneCall
	}
	return l.lane == laneCall || l.lane == laneBulk
}

// gotCall starts a call's handler, and releases body, which holds f.Body, when that has returned.
func (l *link) gotCall(f wire.Frame, body *buffer.Buffer) error {
	var h callHeader
	if err := wire.Unmarshal(f.Header, &h); err != nil {
		return err
	}
	if !l.servesCalls() {
		return errs.E(errs.Corrupt, "receive", l.peer.String(), "a call on the wrong connection")
	}
	l.touch()
	refused := l.permit(h.Method)
	serving := l.shared(h.Method, refused == nil)
	size := int64(len(f.Header) + len(f.Body))
	if n := serving.Load(); n >= 2*l.lane.inHand() || l.roaming && !l.dialled && l.bytes.Load()+size > clientBytes {
		l.answer(h.ID, frame{}, errs.E(errs.Busy, h.Method, l.e.cfg.Self.String(), "%d calls are already in progress", n), true)
		return nil
	}
	ctx, cancel := context.WithTimeout(l.ctx, time.Duration(min(max(h.TTL, 1), int64(maxTTL/time.Microsecond)))*time.Microsecond)
	l.mu.Lock()
	_, twice := l.hands[h.ID]
	if !twice {
		l.hands[h.ID] = cancel
	}
	l.mu.Unlock()
	if twice {
		cancel()
		return errs.E(errs.Corrupt, "receive", l.peer.String(), "call %d started twice", h.ID)
	}
	serving.Add(1)
	l.bytes.Add(size)
	done := func() {
		cancel()
		l.mu.Lock()
		delete(l.hands, h.ID)
		l.mu.Unlock()
	}
	if !l.e.spawn(func() {
		// A call is in hand until its answer has room: a peer that reads none cannot
		// make this node keep more of them than it may have in hand.
		defer serving.Add(-1)
		var resp, data []byte
		err := refused
		if err == nil {
			resp, data, err = l.e.handle(ctx, l.peer, h.Method, h.Req, body)
		}
		body.Release()
		done()
		replied := int64(len(resp) + len(data))
		if l.bytes.Add(replied) > clientReplyBytes && l.roaming && !l.dialled {
			l.bytes.Add(-replied)
			resp, data, replied = nil, nil, 0
			err = errs.E(errs.Unavailable, h.Method, l.e.cfg.Self.String(), "too many replies are unread") // not Busy: it was executed
		}
		l.answer(h.ID, frame{header: resp, body: data}, err, false)
		l.bytes.Add(-size - replied)
	}) {
		done()
		l.bytes.Add(-size)
		serving.Add(-1)
	}
	return nil
}

// answer sends what a handler gave, waiting for room unless now is set.
func (l *link) answer(id uint64, f frame, err error, now bool) {
	h := replyHeader{ID: id, Resp: f.header, Err: packError(err)}
	out := frame{typ: frameReply, body: f.body}
	if err == nil && len(f.header)+len(f.body) > maxMessage {
		h.Resp, out.body = nil, nil
		h.Err = packError(errs.E(errs.TooLarge, "answer", l.peer.String(), "%d bytes, limit %d", len(f.header)+len(f.body), maxMessage))
	}
	out.header = wire.MustMarshal(h)
	if now {
		l.out.put(out, false) // a peer that sends more calls than it may, and reads no answers, gets none
		return
	}
	l.mu.Lock()
	alone := len(l.hands) == 0 // otherwise the writer batches the answers
	l.mu.Unlock()
	if !alone || !l.sendDirect(out) {
		l.out.putWait(l.ctx, out) // false: the link is gone, and the caller knows
	}
}

// call sends a request and waits for its answer. sent reports whether the
// request may have reached the peer.
func (l *link) call(ctx context.Context, method string, req, data []byte) (r reply, sent bool) {
	ch := make(chan reply, 1)
	l.mu.Lock()
	if l.calls == nil {
		l.mu.Unlock()
		return reply{err: context.Cause(l.ctx)}, false
	}
	l.nextID++
	id := l.nextID
	l.calls[id] = ch
	alone := len(l.calls) == 1 // otherwise the writer batches the requests
	l.mu.Unlock()
	l.waiting.Add(1)
	defer l.waiting.Add(-1)
	l.expect()

	f := frame{typ: frameCall, header: wire.MustMarshal(callHeader{ID: id, Method: method, TTL: ttl(ctx), Req: req}), body: data}
	if !(alone && l.sendDirect(f)) && !l.out.putWait(ctx, f) {
		l.forget(id)
		if l.alive() {
			return reply{err: ctxError(ctx, method, l.peer.String())}, false
		}
		return reply{err: context.Cause(l.ctx)}, false
	}
	select {
	case r := <-ch:
		return r, true
	case <-ctx.Done():
		l.forget(id)
		l.out.put(frame{typ: frameCancel, header: wire.MustMarshal(callHeader{ID: id})}, true)
		return reply{err: ctxError(ctx, method, l.peer.String())}, true
	}
}

func (l *link) forget(id uint64) {
	l.mu.Lock()
	delete(l.calls, id)
	l.mu.Unlock()
}
