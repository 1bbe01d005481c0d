package sitelink

import (
	"bufio"
	"context"
	"crypto/tls"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/yamux"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
)

const (
	// pingEvery also keeps the mappings of a NAT alive.
	pingEvery = 2 * time.Second
	// silenceLimit is how long a peer may send nothing.
	silenceLimit = 15 * time.Second
	// writeLimit bounds a write, which waits behind all other streams.
	writeLimit = 5 * time.Minute
	// window is how many bytes a body may be ahead of its reader: 800 Mbit/s at 40 ms.
	window = 4 << 20
	// maxCalls bounds each end's calls of one method, so that calls which wait do not block those that they wait for. A peer that
	// exceeds it twice over is disconnected.
	maxCalls = 32
	// maxStreams bounds the peer's calls of all methods, and maxRequested the bytes of their requests.
	maxStreams, maxRequested = 1024, 256 << 20
	// callEvery is the least mean time between two calls that the peer begins, over callBurst.
	callEvery, callBurst = 500 * time.Microsecond, time.Second
	// chunk is the most bytes of a body in one message.
	chunk = 64 << 10
)

// Handler answers a call with a reply. body, unless nil, then writes the call's body. ctx ends when the caller gives up.
type Handler func(ctx context.Context, method string, request []byte) (reply any, body func(io.Writer) error, err error)

// Session is an established connection.
type Session struct {
	mux   *yamux.Session
	calls sync.Map // for each method, a semaphore
}

// watched fails when the peer is silent. A deadline for pings would also fail on a link that is only full.
type watched struct{ net.Conn }

func (c watched) Read(p []byte) (int, error) {
	c.SetReadDeadline(time.Now().Add(silenceLimit))
	return c.Conn.Read(p)
}

// Close sends no TLS alert, which could wait for the peer.
func (c watched) Close() error {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		return secure.NetConn().Close()
	}
	return c.Conn.Close()
}

// NewSession takes over a connection after its Hello. The caller calls Serve.
func NewSession(conn net.Conn, dialled bool) *Session {
	start := yamux.Server
	if dialled {
		start = yamux.Client
	}
	mux, err := start(watched{conn}, &yamux.Config{AcceptBacklog: 4 * maxCalls, KeepAliveInterval: pingEvery, ConnectionWriteTimeout: writeLimit,
		MaxStreamWindowSize: window, StreamOpenTimeout: writeLimit, LogOutput: io.Discard})
	if err != nil {
		panic(err) // the configuration is constant
	}
	return &Session{mux: mux}
}

// Close ends all calls.
func (s *Session) Close() { s.mux.Close() }

// Serve answers calls until the session or ctx ends, and waits for their handlers.
func (s *Session) Serve(ctx context.Context, h Handler) error {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, s.Close)
	running.Go(func() {
		for clock.Sleep(ctx, pingEvery) {
			s.mux.Ping()
		}
	})
	load, receiving := peerLoad{calls: map[string]int{}}, make(chan struct{}, 2*maxCalls)
	for due := time.Now(); ; clock.Sleep(ctx, time.Until(due)-callBurst) {
		receiving <- struct{}{} // the end of the session frees them
		stream, err := s.mux.AcceptStream()
		if err != nil && load.exceeded.Load() {
			return errs.E(errs.Busy, "", "", "the other site has made too many calls at once")
		} else if err != nil {
			return broken(err)
		}
		running.Go(func() {
			method, request, err := receive(stream, wire.MaxFrame)
			<-receiving
			defer load.add(method, -1, -len(request))
			if load.add(method, 1, len(request)); load.exceeded.Load() {
				s.Close()
				return
			}
			serve(ctx, stream, func(ctx context.Context) (any, func(io.Writer) error, error) {
				if err != nil {
					return nil, nil, err
				}
				return h(ctx, method, request)
			})
		})
		due = time.Now().Add(max(time.Until(due), 0) + callEvery)
	}
}

// peerLoad counts the peer's calls in progress.
type peerLoad struct {
	exceeded atomic.Bool

	mu             sync.Mutex
	calls          map[string]int
	streams, bytes int
}

func (l *peerLoad) add(method string, calls, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.streams, l.bytes = l.streams+calls, l.bytes+bytes
	if l.calls[method] += calls; l.calls[method] == 0 {
		delete(l.calls, method)
	}
	if l.calls[method] > 2*maxCalls || l.streams > maxStreams || l.bytes > maxRequested {
		l.exceeded.Store(true)
	}
}

// serve returns when the caller has closed the stream too, so that a stream counts for as long as it takes memory.
func serve(ctx context.Context, stream *yamux.Stream, answer func(context.Context) (any, func(io.Writer) error, error)) {
	ctx, cancel := context.WithCancel(ctx)
	var closed sync.WaitGroup
	defer closed.Wait()
	defer stream.Close()
	closed.Go(func() {
		io.Copy(io.Discard, stream)
		cancel()
		stream.SetWriteDeadline(time.Unix(1, 0))
	})
	reply, body, err := answer(ctx)
	if _ = Send(stream, reply, err); err != nil || body == nil { // after a failure of the stream, body fails and cleans up
		return
	}
	w := bufio.NewWriterSize(chunks{ctx, stream}, chunk)
	if err = body(w); err == nil {
		err = w.Flush()
	}
	if err != nil {
		_ = Send(stream, nil, err)
	} else {
		_ = wire.WriteFrame(stream, 0, nil, nil)
	}
}

// chunks writes a body as messages, so that a failure can follow. An empty one is the end.
type chunks struct {
	ctx context.Context // yamux notices a deadline only when a write blocks
	w   io.Writer
}

func (c chunks) Write(p []byte) (int, error) {
	for piece := range slices.Chunk(p, chunk) {
		if err := c.ctx.Err(); err != nil {
			return 0, broken(err)
		}
		if err := wire.WriteFrame(c.w, 0, nil, piece); err != nil {
			return 0, broken(err)
		}
	}
	return len(p), nil
}

// Call makes a call without a body.
func (s *Session) Call(ctx context.Context, method string, request, reply any) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	_, err := s.Open(ctx, method, request, reply)
	return err
}

// Open makes a call and returns its body. The call lasts until ctx ends.
func (s *Session) Open(ctx context.Context, method string, request, reply any) (io.Reader, error) {
	message, body, err := s.open(ctx, method, wire.MustMarshal(request))
	if err != nil {
		return nil, err
	}
	return body, wire.Unmarshal(message, reply)
}

// Forward is Call with encoded messages.
func (s *Session) Forward(ctx context.Context, method string, request []byte) ([]byte, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reply, _, err := s.open(ctx, method, request)
	return reply, err
}

func (s *Session) open(ctx context.Context, method string, request []byte) (reply []byte, body io.Reader, err error) {
	semaphore, _ := s.calls.LoadOrStore(method, make(chan struct{}, maxCalls))
	calls := semaphore.(chan struct{})
	select {
	case calls <- struct{}{}:
	case <-ctx.Done():
		return nil, nil, errs.E(errs.Timeout, "", "", "the other site has not finished earlier requests")
	}
	// yamux blocks for as long as the peer accepts or reads nothing, whatever ctx says.
	sent := make(chan error, 1)
	b := &bodyReader{ctx: ctx}
	go func() {
		var err error
		if b.stream, err = s.mux.OpenStream(); err != nil {
			<-calls
		} else {
			context.AfterFunc(ctx, func() { b.drain(); <-calls })
			err = wire.WriteFrame(b.stream, 0, wire.MustMarshal(header{Method: method}), request)
		}
		sent <- err
	}()
	select {
	case err = <-sent:
	case <-ctx.Done():
		return nil, nil, errLate
	}
	if err != nil {
		return nil, nil, broken(err)
	}
	reply, err = b.next()
	return reply, b, err
}

var errLate = errs.E(errs.Timeout, "", "", "the other site has not answered in time")

type bodyReader struct {
	ctx     context.Context
	stream  *yamux.Stream
	reading sync.Mutex
	rest    []byte
	err     error
}

func (b *bodyReader) next() (message []byte, err error) {
	if b.reading.TryLock() { // otherwise drain has it
		defer b.reading.Unlock()
		_, message, err = receive(b.stream, wire.MaxFrame)
	}
	if b.ctx.Err() != nil {
		return nil, errLate
	}
	return message, err
}

// drain ends the call, and returns when the peer has ended it too.
func (b *bodyReader) drain() {
	b.stream.SetDeadline(time.Unix(1, 0))
	b.stream.Close()
	b.reading.Lock() // never unlocked
	b.stream.SetReadDeadline(time.Time{})
	io.Copy(io.Discard, b.stream)
}

func (b *bodyReader) Read(p []byte) (int, error) {
	if len(b.rest) == 0 && b.err == nil {
		if b.rest, b.err = b.next(); b.err == nil && len(b.rest) == 0 {
			b.err = io.EOF
		}
	}
	if b.err != nil {
		return 0, b.err
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}
