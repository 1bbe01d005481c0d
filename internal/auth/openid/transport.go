package openid

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"time"
)

const (
	// maxReply bounds the bytes of the provider's replies.
	maxReply = 1 << 20
	// maxPause bounds the effect of a Retry-After header, so that one wrong reply does not prevent logins for days.
	maxPause = time.Hour
)

// Pauses remembers which endpoints have asked for a pause with Retry-After. Providers limit each endpoint separately,
// and a pause must outlast the Client that has received it. The zero value is ready for use.
type Pauses struct {
	mu    sync.Mutex
	until map[string]time.Time // by host and path
}

// pauseError is a refusal because of a rate limit or an overload. Its value is the rest of the pause, or 0 if that is unknown.
type pauseError time.Duration

func (e pauseError) Error() string {
	if e == 0 {
		return "it limits the rate of requests (status 429)"
	}
	return fmt.Sprintf("it accepts no requests for the next %v (Retry-After)", (time.Duration(e) + time.Second - 1).Truncate(time.Second))
}

func (p *Pauses) remaining(endpoint string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.until, func(_ string, until time.Time) bool { return time.Until(until) <= 0 })
	return max(0, time.Until(p.until[endpoint]))
}

func (p *Pauses) start(endpoint string, d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.until == nil {
		p.until = map[string]time.Time{}
	}
	p.until[endpoint] = time.Now().Add(d)
}

// retryAfter returns the pause that a reply asks for, or 0.
func retryAfter(h http.Header) time.Duration {
	value := h.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return min(time.Duration(seconds)*time.Second, maxPause)
	}
	until, err := http.ParseTime(value)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(h.Get("Date")) // the provider's clock may differ from this machine's
	if err != nil {
		now = time.Now()
	}
	return min(max(0, until.Sub(now)), maxPause)
}

// guarded allows only HTTPS, bounds replies, and sends nothing to an endpoint during its pause.
type guarded struct {
	next   http.RoundTripper
	pauses *Pauses
}

func (g guarded) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" {
		return nil, errors.New("the provider's addresses must begin with https://")
	}
	endpoint := r.URL.Host + r.URL.Path
	if rest := g.pauses.remaining(endpoint); rest > 0 {
		return nil, pauseError(rest)
	}
	resp, err := g.next.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	if pause := retryAfter(resp.Header); resp.StatusCode == http.StatusTooManyRequests || resp.StatusCode == http.StatusServiceUnavailable && pause > 0 {
		resp.Body.Close()
		g.pauses.start(endpoint, pause)
		return nil, pauseError(pause)
	}
	resp.Body = http.MaxBytesReader(nil, resp.Body, maxReply)
	return resp, nil
}
