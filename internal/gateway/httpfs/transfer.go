package httpfs

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// idleLimit is how long a client may send or accept nothing during a request.
	idleLimit = time.Minute
	// writeStep is how many bytes a client must accept within idleLimit.
	writeStep = 256 << 10
	// smallBody is the size in bytes below which the HTTP server itself discards a body that was not read.
	smallBody = 256 << 10
	// lingerLimit is how long Refuse discards a body. It is nginx's default.
	lingerLimit = 30 * time.Second
)

var (
	// ErrIdle is the error of a request body that has stopped arriving.
	ErrIdle = errs.E(errs.Timeout, "read", "request", "the client has stopped sending")
	// ErrTruncated is the error of a request body that ends early or is badly framed.
	ErrTruncated = errs.E(errs.Invalid, "read", "request", "the body is incomplete")

	errStopped = errs.E(errs.Interrupted, "", "", "the transfer was stopped")

	past = time.Unix(1, 0) // a deadline that has expired
)

// Transfer is a request and its response. It may last as long as the client makes progress.
// It is the http.ResponseWriter for Request.
type Transfer struct {
	http.ResponseWriter
	// Request has a body with an idle deadline, and a context that also ends by StopOn.
	Request *http.Request

	control  *http.ResponseController
	idle     time.Duration
	cancel   context.CancelFunc
	watchers sync.WaitGroup
	asked    atomic.Bool // the body was read, which sends "100 Continue" to a client that waits for it

	mu      sync.Mutex
	unread  bool // the client may still send some of the body
	stopped bool
}

// Begin starts a transfer. The handler must call End before it returns.
func Begin(w http.ResponseWriter, r *http.Request) *Transfer { return begin(w, r, idleLimit) }

func begin(w http.ResponseWriter, r *http.Request, idle time.Duration) *Transfer {
	ctx, cancel := context.WithCancel(r.Context())
	t := &Transfer{ResponseWriter: w, Request: r.WithContext(ctx), control: http.NewResponseController(w),
		idle: idle, cancel: cancel, unread: r.ContentLength != 0}
	t.Request.Body = &body{ReadCloser: r.Body, t: t}
	return t
}

// StopOn breaks the transfer off when stop is closed. The client then gets no complete response.
func (t *Transfer) StopOn(stop <-chan struct{}) {
	done := t.Request.Context().Done()
	t.watchers.Go(func() {
		select {
		case <-done:
		case <-stop:
			t.mu.Lock()
			defer t.mu.Unlock()
			t.stopped = true
			t.control.SetReadDeadline(past)
			t.control.SetWriteDeadline(past)
			t.cancel()
		}
	})
}

// End releases the transfer, and limits the time in which the server sends what is still buffered.
func (t *Transfer) End() {
	t.cancel()
	t.watchers.Wait()
	t.setDeadline(time.Now().Add(t.idle), true)
}

// setDeadline reports false if the transfer was stopped. A deadline for writing also applies to
// reading, because the server discards the rest of the body before it responds.
func (t *Transfer) setDeadline(at time.Time, write bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped {
		return false
	}
	// These calls fail only if the connection is closed, which the read or write then reports.
	if t.unread { // after the body, an expired read deadline would cancel the request
		t.control.SetReadDeadline(at)
	}
	if write {
		t.control.SetWriteDeadline(at)
	}
	return true
}

// timed runs one read or write. It clears the deadline afterwards: HTTP/2 enforces it even between calls.
func (t *Transfer) timed(write bool, do func() (int, error)) (int, error) {
	if !t.setDeadline(time.Now().Add(t.idle), write) {
		return 0, errStopped
	}
	n, err := do()
	if !t.setDeadline(time.Time{}, write) {
		return n, errStopped
	}
	return n, err
}

// Write sends p, and fails if the client stops accepting it.
func (t *Transfer) Write(p []byte) (n int, err error) {
	for n < len(p) && err == nil {
		var sent int
		sent, err = t.timed(true, func() (int, error) { return t.ResponseWriter.Write(p[n:min(n+writeStep, len(p))]) })
		n += sent
	}
	return n, err
}

// FlushError sends what is buffered. http.ResponseController calls it.
func (t *Transfer) FlushError() error {
	_, err := t.timed(true, func() (int, error) { return 0, t.control.Flush() })
	return err
}

// Refuse sends an error response, and then discards the rest of the request. Many clients read the response only
// after they have sent everything, and would report a broken connection instead of the cause.
func (t *Transfer) Refuse(status int, contentType string, message []byte) {
	t.mu.Lock()
	sending := t.unread && (t.asked.Load() || t.Request.Header.Get("Expect") == "")
	t.mu.Unlock()
	linger := sending && t.Request.ProtoMajor == 1 && (t.Request.ContentLength < 0 || t.Request.ContentLength >= smallBody)
	if linger {
		t.control.EnableFullDuplex()
		t.Header().Set("Connection", "close") // tells the other clients to stop sending
	}
	t.Header().Set("Content-Type", contentType)
	t.Header().Set("Content-Length", strconv.Itoa(len(message)))
	t.WriteHeader(status)
	if _, err := t.Write(message); err != nil || !linger {
		return
	}
	err, buf := t.FlushError(), make([]byte, minRead)
	for began := time.Now(); err == nil && time.Since(began) < lingerLimit; {
		_, err = t.Request.Body.Read(buf)
	}
}

type body struct {
	io.ReadCloser
	t   *Transfer
	err error // the first one; a stalled client gets no second wait
}

func (b *body) Read(p []byte) (n int, err error) {
	if b.err != nil {
		return 0, b.err
	}
	b.t.asked.Store(true)
	n, b.err = b.t.timed(false, func() (int, error) { return b.ReadCloser.Read(p) })
	if b.err == nil || b.err == errStopped {
		return n, b.err
	}
	b.t.mu.Lock()
	defer b.t.mu.Unlock()
	if b.t.unread = false; b.err == io.EOF {
		return n, io.EOF
	}
	b.t.control.SetReadDeadline(past) // the server must not wait for the rest before it responds
	if errors.Is(b.err, os.ErrDeadlineExceeded) {
		b.err = ErrIdle
	} else {
		b.err = ErrTruncated
	}
	return n, b.err
}
