package dest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/aws/smithy-go/encoding/httpbinding"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// stallLimit is how long a request to a bucket may transfer nothing.
	stallLimit = time.Minute
	// retryLimit is how long a request is repeated while a bucket is unavailable.
	retryLimit = 15 * time.Minute
	// firstContactLimit replaces retryLimit while a user waits for a bucket that has never answered.
	firstContactLimit = 30 * time.Second
	// retryNoteInterval is the shortest time between two notes about repeated requests.
	retryNoteInterval = time.Minute
	// firstRetry and lastRetry bound the pauses between attempts, unless the server asks for longer ones.
	firstRetry = 250 * time.Millisecond
	lastRetry  = 16 * time.Second
	// idleConnections is how many connections to a bucket are kept for the next requests.
	idleConnections = 8
)

// newClient returns a client that uses a proxy unless that is nil.
func newClient(proxy *url.URL) *http.Client {
	return &http.Client{
		Transport: &http.Transport{Proxy: http.ProxyURL(proxy), OnProxyConnectResponse: proxyRefusal,
			DisableCompression: true, MaxIdleConnsPerHost: idleConnections, IdleConnTimeout: stallLimit},
		// Data and the session token go only to the endpoint that the user named.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
}

// request is an idempotent S3 request.
type request struct {
	method, key string
	query       url.Values
	body        []byte
	limit       int64 // of the reply
	ranged      bool  // ask for limit bytes from off on
	off         int64
	ifAbsent    bool // fail with class Exists instead of replacing an object
}

// response is the reply to a request. One that refuses it has only the header.
type response struct {
	header http.Header
	body   []byte
}

// do sends a request, and repeats it after transient failures.
func (b *Bucket) do(ctx context.Context, q request) (response, error) {
	limit := retryLimit
	if !b.Unattended && !b.answered.Load() {
		limit = firstContactLimit
	}
	pauses, began := backoff.New(firstRetry, lastRetry), time.Now()
	for {
		reply, err := b.attempt(ctx, q)
		if err == nil || errs.Has(err, errs.NotFound) {
			b.answered.Store(true)
		}
		if !errs.Has(err, errs.Unavailable) {
			return reply, err
		}
		asked, left := retryAfter(reply.header), limit-time.Since(began)
		if left <= 0 {
			return reply, err
		} else if asked > left {
			return reply, errs.E(errs.Unavailable, "", "", "%w, and asks to wait for %v", err, asked)
		}
		pause := max(pauses.Next(), asked)
		if pause > time.Second { // single failures are normal
			b.noteRetry(err, left)
		}
		if !clock.Sleep(ctx, pause) {
			return response{}, context.Cause(ctx)
		}
	}
}

func (b *Bucket) noteRetry(cause error, left time.Duration) {
	last, now := b.lastNote.Load(), time.Now()
	if b.Notef != nil && now.Sub(time.Unix(last, 0)) >= retryNoteInterval && b.lastNote.CompareAndSwap(last, now.Unix()) {
		b.Notef("waiting up to %v for the bucket: %s", left.Round(time.Second), errs.Line(cause))
	}
}

// retryAfter returns the pause that a reply asks for, or 0.
func retryAfter(h http.Header) time.Duration {
	if seconds, err := strconv.ParseUint(h.Get("Retry-After"), 10, 32); err == nil {
		return time.Duration(seconds) * time.Second
	}
	until, err := http.ParseTime(h.Get("Retry-After"))
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(h.Get("Date")) // the server's clock may differ from ours
	if err != nil {
		now = time.Now()
	}
	return max(0, until.Sub(now))
}

func (b *Bucket) attempt(ctx context.Context, q request) (response, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(stallLimit, func() { cancel(fmt.Errorf("no progress for %v", stallLimit)) })
	defer stalled.Stop()
	req, err := b.signed(ctx, q)
	if err != nil {
		return response{}, err
	}
	if len(q.body) > 0 {
		req.Body = io.NopCloser(watched{req.Body, stalled})
	}
	reply, err := b.client.Do(req)
	if err != nil {
		return response{}, b.unreachable(errors.Unwrap(err))
	}
	defer reply.Body.Close()
	read := b.readAll
	if q.ranged {
		read = b.readRange
	}
	data, err := read(q, reply, watched{reply.Body, stalled})
	return response{reply.Header, data}, err
}

func (b *Bucket) readAll(q request, reply *http.Response, body io.Reader) ([]byte, error) {
	if reply.StatusCode != http.StatusOK && reply.StatusCode != http.StatusNoContent {
		return nil, refusal(reply)
	}
	data, err := io.ReadAll(io.LimitReader(body, q.limit+1))
	if err != nil {
		return nil, b.unreachable(err)
	}
	if int64(len(data)) > q.limit {
		return nil, errOversized(cmp.Or(q.key, "the reply"), q.limit)
	}
	return data, nil
}

// readRange returns the requested range of an object, also from a server that ignores Range and sends all of it.
func (b *Bucket) readRange(q request, reply *http.Response, body io.Reader) ([]byte, error) {
	switch reply.StatusCode {
	case http.StatusPartialContent:
	case http.StatusRequestedRangeNotSatisfiable: // the object ends before the range
		return nil, nil
	case http.StatusOK:
		if _, err := io.CopyN(io.Discard, body, q.off); err != nil && err != io.EOF {
			return nil, b.unreachable(err)
		}
	default:
		return nil, refusal(reply)
	}
	data, err := io.ReadAll(io.LimitReader(body, q.limit))
	if err != nil {
		return nil, b.unreachable(err)
	}
	return data, nil
}

func (b *Bucket) signed(ctx context.Context, q request) (*http.Request, error) {
	u := b.url
	if q.key != "" {
		u.Path += "/" + q.key
	}
	u.RawPath, u.RawQuery = httpbinding.EscapePath(u.Path, false), q.query.Encode()
	req, err := http.NewRequestWithContext(ctx, q.method, u.String(), bytes.NewReader(q.body))
	if err != nil {
		return nil, err
	}
	if q.ranged {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-%d", q.off, q.off+q.limit-1))
	}
	if q.ifAbsent {
		req.Header.Set("If-None-Match", "*")
	}
	if q.method == http.MethodPut { // buckets with Object Lock demand it
		sum := md5.Sum(q.body)
		req.Header.Set("Content-MD5", base64.StdEncoding.EncodeToString(sum[:]))
	}
	sum := fmt.Sprintf("%x", sha256.Sum256(q.body))
	req.Header.Set("X-Amz-Content-Sha256", sum)
	return req, b.signer.SignHTTP(ctx, b.keys, req, sum, "s3", b.region, time.Now())
}

// watched restarts a timer at every read.
type watched struct {
	r     io.Reader
	timer *time.Timer
}

func (w watched) Read(b []byte) (int, error) {
	w.timer.Reset(stallLimit)
	return w.r.Read(b)
}
