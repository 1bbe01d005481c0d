package engine

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// call is one request with its response.
type call struct {
	ctx     context.Context
	subject string // the name or ID in the path
	query   url.Values

	w       http.ResponseWriter
	control *http.ResponseController
	begun   bool // the status has been sent, so an error can only end the response
}

func invalid(format string, args ...any) error { return errs.E(errs.Invalid, "", "", format, args...) }

func (c *call) extendDeadline() { c.control.SetWriteDeadline(time.Now().Add(clientLimit)) }

// Write implements io.Writer.
func (c *call) Write(data []byte) (int, error) {
	c.begun = true
	c.extendDeadline()
	return c.w.Write(data)
}

func (c *call) flush() error {
	c.begun = true
	c.extendDeadline()
	return c.control.Flush()
}

// send writes a value as a line of JSON, in which markup and control characters are escaped.
func (c *call) send(value any) error { return json.NewEncoder(c).Encode(value) }

// sendList writes a JSON array. It converts one item at a time, so that a slow client holds little memory.
func sendList[T, U any](c *call, items []T, convert func(T) U) error {
	io.WriteString(c, "[") // the next write fails likewise
	for i, item := range items {
		if i > 0 {
			io.WriteString(c, ",")
		}
		if err := c.send(convert(item)); err != nil {
			return err
		}
	}
	_, err := io.WriteString(c, "]\n")
	return err
}

// flag reads a Boolean parameter as Docker does.
func (c *call) flag(name string) bool {
	return !slices.Contains([]string{"", "0", "no", "false", "none"}, strings.ToLower(strings.TrimSpace(c.query.Get(name))))
}

// period is the time between the parameters since and until. Each is zero if the client has not set it.
type period struct{ since, until time.Time }

func (c *call) period() (p period, err error) {
	if p.since, err = parseTime(c.query.Get("since")); err == nil {
		p.until, err = parseTime(c.query.Get("until"))
	}
	return p, err
}

func (p period) contains(t time.Time) bool {
	return !t.Before(p.since) && (p.until.IsZero() || !t.After(p.until))
}

// bound returns a context that ends with the period.
func (p period) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	if p.until.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, p.until)
}

// parseTime reads Unix seconds with an optional fraction. Clients send 0, or Go's zero time, for no time.
func parseTime(text string) (time.Time, error) {
	whole, fraction, _ := strings.Cut(text, ".")
	seconds, err := strconv.ParseInt(whole, 10, 40)
	nanoseconds, badFraction := strconv.ParseUint((fraction + "000000000")[:9], 10, 32)
	switch {
	case text == "":
		return time.Time{}, nil
	case err != nil, badFraction != nil:
		return time.Time{}, invalid("invalid time %.100q: want Unix seconds", text)
	case seconds == 0 && nanoseconds == 0:
		return time.Time{}, nil
	}
	return time.Unix(seconds, int64(nanoseconds)), nil
}
