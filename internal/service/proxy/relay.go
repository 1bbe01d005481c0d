package proxy

import (
	"context"
	"errors"
	"io"
	"os"
	"runtime"
	"slices"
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
	SetWriteDeadline(time.Time) error
	// send writes b[headroom:], and may overwrite the rest. It returns how many of those bytes it has written.
	send(b []byte) (int, error)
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

	requests, responses direction

	mu         sync.Mutex // orders the changes of deadlines
	broken     bool
	stopping   bool // for the next daemon
	returned   bool // from run
	halfClosed atomic.Bool
}

// A direction is what a relay has to know to continue another's work.
type direction struct {
	unsent   []byte // read from the source, and not sent yet
	finished bool   // the source's end of file has been passed on
}

// An outcome says why a relay has stopped.
type outcome uint8

const (
	failed  outcome = iota
	clean           // both sides have closed, or an observer has taken the relay apart
	stopped         // the connection is intact, and the next daemon can continue it
)

// run returns when both directions have stopped. It stops them when leaving ends. The observers may be nil.
func (r *relay) run(leaving context.Context, client, replica end, requests, responses observer) outcome {
	defer context.AfterFunc(leaving, func() { r.stop(client, replica) })()
	r.halfClosed.Store(r.requests.finished || r.responses.finished)
	var wg sync.WaitGroup
	wg.Go(func() { r.copy(client, replica, &r.responses, responses, afterClientClosed, r.clientWait) })
	r.copy(replica, client, &r.requests, requests, r.clientWait, afterClientClosed)
	wg.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.returned = true; r.broken {
		return failed
	} else if r.stopping && !(r.requests.finished && r.responses.finished) {
		return stopped
	}
	return clean
}

// stop interrupts both directions once nothing is under way in a tunnel. The relay fails if that cannot be arranged.
func (r *relay) stop(a, b end) {
	intact := true
	for _, e := range []end{a, b} {
		if e, remote := e.(*resumable); remote {
			intact = e.suspend()
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.returned {
		r.stopping, r.broken = true, r.broken || !intact
		a.SetDeadline(longAgo)
		b.SetDeadline(longAgo)
	}
}

// interrupted reports whether err is the effect of stop.
func (r *relay) interrupted(err error) bool {
	if err == nil || !errors.Is(err, os.ErrDeadlineExceeded) {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopping
}

// copy serves one direction. srcWait and dstWait are how long each side may be silent after the other has closed.
func (r *relay) copy(dst, src end, d *direction, observe observer, srcWait, dstWait time.Duration) {
	buf := buffer{small: smallBuffers.Get().(*[smallBuffer]byte)}
	defer buf.free()
	for n := 0; !d.finished; {
		if r.halfClosed.Load() {
			r.expect(src, srcWait)
		}
		if n == bigBuffer-headroom { // it may never have to wait, and Raft and the leases share these threads
			runtime.Gosched()
		}
		b := buf.next(n)
		var err error
		if n, err = d.read(src, b[headroom:]); n == 0 && r.interrupted(err) {
			return
		} else if errors.Is(err, os.ErrDeadlineExceeded) && r.stillReceives(src) {
			continue
		}
		if b = b[:headroom+n]; observe != nil {
			if b = observe(b, err); b == nil {
				return
			}
		}
		if sendErr := d.pass(dst, b, err == io.EOF); r.interrupted(sendErr) {
			return
		} else if sendErr != nil {
			r.fail(dst, src, time.Now().Add(brokenWait))
			return
		}
		if err != nil && err != io.EOF {
			r.fail(dst, src, longAgo)
			return
		} else if d.finished && !r.halfClosed.Swap(true) {
			r.expect(dst, dstWait)
		}
	}
}

// read returns the unsent bytes before those of src.
func (d *direction) read(src end, p []byte) (int, error) {
	if len(d.unsent) == 0 {
		return src.Read(p)
	}
	n := copy(p, d.unsent)
	if d.unsent = d.unsent[n:]; len(d.unsent) == 0 {
		d.unsent = nil
	}
	return n, nil
}

// pass sends b[headroom:], and with eof an end of file. The bytes that dst has not taken become unsent.
func (d *direction) pass(dst end, b []byte, eof bool) (err error) {
	if len(b) > headroom {
		var sent int
		if sent, err = dst.send(b); err != nil {
			d.unsent = slices.Concat(b[headroom+sent:], d.unsent)
		}
	}
	if err == nil && eof {
		err = dst.CloseWrite()
		d.finished = err == nil
	}
	return err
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
	if !r.broken && !r.stopping && wait > 0 {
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
