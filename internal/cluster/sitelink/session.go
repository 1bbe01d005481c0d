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
	// maxCalls bounds the calls of each end. A peer that exceeds it twice over is disconnected.
	maxCalls = 32
	// callEvery is the least time between two calls that the peer begins.
	callEvery = 5 * time.Millisecond
	// chunk is the most bytes of a body in one message.
	chunk = 64 << 10
)

// Handler answers a call with a reply. body, unless nil, then writes the call's body. ctx ends when the caller gives up.
type Handler func(ctx context.Context, method string, request []byte) (reply any, body func(io.Writer) error, err error)

// Session is an established connection.
type Session struct {
	mux   *yamux.Session
	calls chan struct{} // a semaphore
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
	mux, err := start(watched{conn}, &yamux.Config{AcceptBacklog: maxCalls, KeepAliveInterval: pingEvery, ConnectionWriteTimeout: writeLimit,
		MaxStreamWindowSize: window, StreamOpenTimeout: writeLimit, LogOutput: io.Discard})
	if err != nil {
		panic(err) // the configuration is constant
	}
	return &Session{mux, make(chan struct{}, maxCalls)}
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
	var serving atomic.Int32
	for {
		stream, err := s.mux.AcceptStream()
		if err != nil {
			return broken(err)
		}
		if serving.Add(1) > 2*maxCalls {
			return errs.E(errs.Busy, "", "", "the other site has made more than %d calls at once", maxCalls)
		}
		running.Go(func() {
			defer serving.Add(-1)
			serve(ctx, stream, h)
		})
		clock.Sleep(ctx, callEvery)
	}
}

// serve returns when the caller has closed the stream too, so that a stream counts for as long as it takes memory.
func serve(ctx context.Context, stream *yamux.Stream, h Handler) {
	method, request, err := receive(stream)
	ctx, cancel := context.WithCancel(ctx)
	var closed sync.WaitGroup
	defer closed.Wait()
	defer stream.Close()
	closed.Go(func() {
		io.Copy(io.Discard, stream)
		cancel()
		stream.SetWriteDeadline(time.Unix(1, 0))
	})
	if err != nil {
		return
	}
	reply, body, err := h(ctx, method, request)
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
	select {
	case s.calls <- struct{}{}:
	case <-ctx.Done():
		return nil, errs.E(errs.Timeout, "", "", "the other site has not finished earlier requests")
	}
	stream, err := s.mux.OpenStream()
	if err != nil {
		<-s.calls
		return nil, broken(err)
	}
	b := &bodyReader{ctx: ctx, stream: stream}
	context.AfterFunc(ctx, func() { b.drain(); <-s.calls })
	if err := wire.WriteFrame(stream, 0, wire.MustMarshal(header{Method: method}), wire.MustMarshal(request)); err != nil {
		return nil, broken(err)
	}
	message, err := b.next()
	if err != nil {
		return nil, err
	}
	return b, wire.Unmarshal(message, reply)
}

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
		_, message, err = receive(b.stream)
	}
	if b.ctx.Err() != nil {
		return nil, errs.E(errs.Timeout, "", "", "the other site has not answered in time")
	}
	return message, err
}

// drain ends the call, and returns when the peer has ended it too.
func (b *bodyReader) drain() {
	b.stream.SetDeadline(time.Unix(1, 0))
	b.stream.Close()
	b.reading.Lock() // for good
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
