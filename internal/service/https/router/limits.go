package router

import (
	"io"
	"net/http"
	"net/netip"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/service/https/hostname"
)

const (
	// maxMemory bounds the estimated bytes of the requests in progress. One HTTP/2 connection can have many.
	maxMemory = 512 << 20
	// requestMemory and fieldMemory are the bytes that a request and a field of its header take besides their text.
	requestMemory, fieldMemory = 64 << 10, 256
	// stallLimit is how long a client may take none of a response, or send none of an unfinished upload.
	stallLimit = 5 * time.Minute
)

// A budget admits requests. One client address or host gets at most half of the memory that the others leave.
type budget struct {
	mu       sync.Mutex
	free     int
	byClient map[netip.Addr]int
	byHost   map[string]int
}

func (b *budget) take(client netip.Addr, host string, size int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if max(b.byClient[client], b.byHost[host])+size > b.free {
		return false
	}
	b.free -= size
	b.byClient[client] += size
	b.byHost[host] += size
	return true
}

func (b *budget) release(client netip.Addr, host string, size int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.free += size
	if b.byClient[client] -= size; b.byClient[client] == 0 {
		delete(b.byClient, client)
	}
	if b.byHost[host] -= size; b.byHost[host] == 0 {
		delete(b.byHost, host)
	}
}

func memoryOf(r *http.Request) int {
	size := requestMemory + len(r.RequestURI) + len(r.Host)
	for name, values := range r.Header {
		for _, v := range values {
			size += fieldMemory + len(name) + len(v)
		}
	}
	return size
}

// admit serves a request within the limits.
func (rt *Router) admit(w http.ResponseWriter, r *http.Request) {
	client, host, size := r.Context().Value(clientKey{}).(*Client).addr, hostname.OfRequest(r.Host), memoryOf(r)
	if !rt.budget.take(client, host, size) {
		if rt.failed.Add(1); r.ProtoMajor == 2 { // a response could wait for the client, uncounted
			panic(http.ErrAbortHandler)
		}
		rt.reply(w, http.StatusServiceUnavailable, "too many requests are in progress")
		return
	}
	defer rt.budget.release(client, host, size)
	out := &watched{ResponseWriter: w, limit: rt.stall}
	defer out.end()
	if r.ContentLength != 0 && !isGRPC(r) { // whose streams may be idle
		r = r.WithContext(r.Context())
		r.Body = watchedBody{r.Body, out}
	}
	rt.serve(out, r, host)
	// The server would send the rest after the release. A gRPC status in the header must be the stream's only frame.
	if r.ProtoMajor == 2 && w.Header()["Grpc-Status"] == nil {
		out.FlushError() // a failure has reset the stream
	}
}

// watched aborts a request whose client stalls. A standing deadline would also run while the replica is silent.
type watched struct {
	http.ResponseWriter
	limit time.Duration

	mu    sync.Mutex
	ended bool // the ResponseWriter may no longer be used
}

func (w *watched) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *watched) Write(p []byte) (int, error) {
	defer time.AfterFunc(w.limit, w.abort).Stop()
	return w.ResponseWriter.Write(p)
}

func (w *watched) FlushError() error {
	defer time.AfterFunc(w.limit, w.abort).Stop()
	return http.NewResponseController(w.ResponseWriter).Flush()
}

func (w *watched) abort() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c := http.NewResponseController(w.ResponseWriter); !w.ended {
		c.SetWriteDeadline(time.Unix(1, 0))
		c.SetReadDeadline(time.Unix(1, 0))
	}
}

func (w *watched) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ended = true
}

type watchedBody struct {
	io.ReadCloser
	w *watched
}

func (b watchedBody) Read(p []byte) (int, error) {
	defer time.AfterFunc(b.w.limit, b.w.abort).Stop()
	return b.ReadCloser.Read(p)
}
