package openid

import (
	"net/http"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

func TestAuthMethodIsFoundOnce(t *testing.T) {
	p := newStrictProvider(t, secretBasic)
	c := p.client(nil)
	p.wantRefreshes(c, true, 4) // as with stored settings that name no method
	p.cfg.AuthMethod = c.AuthMethod()
	c = p.client(nil)
	p.wantRefreshes(c, true, 3)

	p.set(func() { p.method = secretPost })
	p.wantRefreshes(c, true, 4)
	p.set(func() { p.method = "another secret" })
	p.wantRefreshes(c, false, 4)
}

func TestCheckSecret(t *testing.T) {
	for _, method := range []string{secretBasic, secretPost} {
		p := newStrictProvider(t, method)
		c := p.client(nil)
		if err := c.CheckSecret(t.Context()); err != nil || c.AuthMethod() != method {
			t.Errorf("found %q, want %s: %v", c.AuthMethod(), method, err)
		}
		p.cfg.Secret = "wrong"
		if err := p.client(nil).CheckSecret(t.Context()); err != errClient {
			t.Errorf("a wrong secret: %v", err)
		}
	}
}

func TestRetryAfterPausesOneEndpoint(t *testing.T) {
	for _, status := range []int{http.StatusTooManyRequests, http.StatusServiceUnavailable} {
		p, pauses := newStrictProvider(t, secretPost), &Pauses{}
		p.set(func() {
			p.override = func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Retry-After", "600")
				http.Error(w, `{"error":"invalid_request"}`, status)
			}
		})
		p.wantRefreshes(p.client(pauses), false, 1)
		p.set(func() { p.override = nil })
		c := p.client(pauses)
		if _, err := c.Poll(t.Context(), "d"); !errs.Has(err, errs.Unavailable) {
			t.Errorf("a poll during a long pause: %v", err)
		}
		if _, err := c.BeginDevice(t.Context(), true); err != nil {
			t.Errorf("another endpoint: %v", err)
		}
		p.wantRefreshes(c, false, 0)
		for endpoint := range pauses.until {
			pauses.start(endpoint, maxInterval)
			if _, err := c.Poll(t.Context(), "d"); err != ErrSlowDown {
				t.Errorf("a poll during a short pause: %v", err)
			}
			pauses.start(endpoint, 0)
		}
		p.wantRefreshes(c, true, 3)
	}
}

func TestRetryAfterValues(t *testing.T) {
	for value, want := range map[string]time.Duration{
		"": 0, "soon": 0, "-1": 0, "90": 90 * time.Second, "99999999999999999999": maxPause,
		"Mon, 02 Jan 2006 15:06:05 GMT": 2 * time.Minute, "Mon, 02 Jan 2006 15:00:00 GMT": 0,
	} {
		if got := retryAfter(http.Header{"Retry-After": {value}, "Date": {"Mon, 02 Jan 2006 15:04:05 GMT"}}); got != want {
			t.Errorf("%q: %v, want %v", value, got, want)
		}
	}
}

func FuzzRetryAfter(f *testing.F) {
	f.Add("4294967295", "")
	f.Add("Fri, 31 Dec 9999 23:59:59 GMT", "Mon, 02 Jan 2006 15:04:05 GMT")
	f.Fuzz(func(t *testing.T, value, date string) {
		if d := retryAfter(http.Header{"Retry-After": {value}, "Date": {date}}); d < 0 || d > maxPause {
			t.Fatal(d)
		}
	})
}
