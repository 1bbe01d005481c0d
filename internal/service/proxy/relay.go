package proxy

import (
	"errors"
	"io"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// headroom is the space in bytes before the data in a buffer, where a tunnel puts the length.
	headroom = 4
	// smallBuffer is the size in bytes of the buffer that each direction of a connection has. One that fills it
	// borrows one of bigBuffer bytes, of which there are at most maxBigBuffers.
	smallBuffer   = 8 << 10
	bigBuffer     = 256 << 10
	maxBigBuffers = 256

	// brokenWait is how long the last bytes from a side that has failed get to reach the other.
	brokenWait = time.Second
	// afterReplicaClosed is how long a client may stay silent once it has received all that the replica sent.
	afterReplicaClosed = time.Minute
	// afterClientClosed is the same for the replica, which may be working on an answer.
	afterClientClosed = time.Hour
)

// An end is one side of a relay.
type end interface {
	io.Reader // io.EOF only if the peer has closed its direction
	io.Closer // breaks the connection, and interrupts the other calls
	CloseWrite() error
	SetDeadline(time.Time) error
	SetReadDeadline(time.Time) error
	// send writes b[headroom:], and may overwrite the rest.
	send(b []byte) error
	// release ends the connection, with a reset unless clean. No other call may be under way.
	release(clean bool)
}

var longAgo = time.Unix(1, 0)

// An observer sees the bytes of one direction before they are sent, and can take the relay apart. b includes the
// headroom. It returns what to send, or nil to stop that direction. err is that of the read.
type observer func(b []byte, err error) []byte

// A relay copies between a client and a replica, either of which may be behind a tunnel.
type relay struct {
	// clientWait is afterReplicaClosed on the client's node. It is 0, for no limit, behind a tunnel, where a slow
	// client cannot be told from a silent one.
	clientWait time.Duration

	mu         sync.Mutex // orders the changes of deadlines
	broken     bool
	halfClosed atomic.Bool
}

// run returns when both directions have stopped, and reports whether neither failed. The observers may be nil.
func (r *relay) run(client, replica end, requests, responses observer) (clean bool) {
	var wg sync.WaitGroup
	wg.Go(func() { r.copy(client, replica, responses, afterClientClosed, r.clientWait) })
	r.copy(replica, client, requests, r.clientWait, afterClientClosed)
	wg.Wait()
	return !r.broken
}

// copy serves one direction. srcWait and dstWait are how long each side may be silent after the other has closed.
func (r *relay) copy(dst, src end, observe observer, srcWait, dstWait time.Duration) {
	buf := buffer{small: smallBuffers.Get().(*[smallBuffer]byte)}
	defer buf.free()
	for n := 0; ; {
		if r.halfClosed.Load() {
			r.expect(src, srcWait)
		}
		if n == bigBuffer-headroom { // it may never have to wait, and Raft and the leases share these threads
			runtime.Gosched()
		}
		b := buf.next(n)
		var err error
		n, err = src.Read(b[headroom:])
		if errors.Is(err, os.ErrDeadlineExceeded) && r.stillReceives(src) {
			continue
		}
		if b = b[:headroom+n]; observe != nil {
			if b = observe(b, err); b == nil {
				return
			}
		}
		if n > 0 && dst.send(b) != nil || err == io.EOF && dst.CloseWrite() != nil {
			r.fail(dst, src, time.Now().Add(brokenWait))
			return
		}
		if err == io.EOF {
			if !r.halfClosed.Swap(true) {
				r.expect(dst, dstWait)
			}
			return
		} else if err != nil {
			r.fail(dst, src, longAgo)
			return
		}
	}
}

// stillReceives reports whether a silent side has yet to receive the end of the other's data. The kernel may hold
// megabytes of it.
func (r *relay) stillReceives(e end) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	s, ok := e.(*socket)
	return ok && !r.broken && r.halfClosed.Load() && s.undelivered()
}

func (r *relay) expect(e end, wait time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.broken && wait > 0 {
		e.SetReadDeadline(time.Now().Add(wait))
	}
}

// fail makes the other direction stop by the deadline.
func (r *relay) fail(a, b end, deadline time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.broken = true
	a.SetDeadline(deadline)
	b.SetDeadline(deadline)
}

var (
	smallBuffers = sync.Pool{New: func() any { return new([smallBuffer]byte) }}
	bigBuffers   = sync.Pool{New: func() any { return new([bigBuffer]byte) }}
	bigInUse     atomic.Int64
)

// A buffer is big only while much data flows, so that idle connections are cheap.
type buffer struct {
	small *[smallBuffer]byte
	big   *[bigBuffer]byte
}

// next returns the space for a read that follows one of last bytes.
func (b *buffer) next(last int) []byte {
	if last < smallBuffer-headroom {
		b.shrink()
	} else if b.big == nil && bigInUse.Load() < maxBigBuffers {
		bigInUse.Add(1)
		b.big = bigBuffers.Get().(*[bigBuffer]byte)
	}
	if b.big != nil {
		return b.big[:]
	}
	return b.small[:]
}

func (b *buffer) shrink() {
	if b.big != nil {
		bigBuffers.Put(b.big)
		bigInUse.Add(-1)
		b.big = nil
	}
}

func (b *buffer) free() {
	b.shrink()
	smallBuffers.Put(b.small)
}
