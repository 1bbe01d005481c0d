package dest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/aws/smithy-go/encoding/httpbinding"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

const (
	// stallLimit is how long a request to a bucket may transfer nothing.
	stallLimit = time.Minute
	// attempts is how often a request is sent to a bucket that is unavailable.
	attempts = 8
	// firstRetry and lastRetry bound the pauses between attempts.
	firstRetry = 250 * time.Millisecond
	lastRetry  = 16 * time.Second
	// idleConnections is how many connections to a bucket are kept for the next requests.
	idleConnections = 8
)

func newClient() *http.Client {
	return &http.Client{
		Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableCompression: true, MaxIdleConnsPerHost: idleConnections, IdleConnTimeout: stallLimit},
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
}

// do sends a request, repeats it after transient failures, and returns the reply's body.
func (b *Bucket) do(ctx context.Context, q request) ([]byte, error) {
	pauses := backoff.New(firstRetry, lastRetry)
	for attempt := 1; ; attempt++ {
		data, err := b.attempt(ctx, q)
		if !errs.Has(err, errs.Unavailable) || attempt == attempts {
			return data, err
		}
		if !pauses.Wait(ctx) {
			return nil, context.Cause(ctx)
		}
	}
}

func (b *Bucket) attempt(ctx context.Context, q request) ([]byte, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(stallLimit, func() { cancel(fmt.Errorf("no progress for %v", stallLimit)) })
	defer stalled.Stop()
	req, err := b.signed(ctx, q)
	if err != nil {
		return nil, err
	}
	if len(q.body) > 0 {
		req.Body = io.NopCloser(watched{req.Body, stalled})
	}
	reply, err := b.client.Do(req)
	if err != nil {
		return nil, b.unreachable(errors.Unwrap(err))
	}
	defer reply.Body.Close()
	if q.ranged {
		return b.readRange(q, reply, watched{reply.Body, stalled})
	}
	if reply.StatusCode != http.StatusOK && reply.StatusCode != http.StatusNoContent {
		return nil, refusal(reply)
	}
	data, err := io.ReadAll(io.LimitReader(watched{reply.Body, stalled}, q.limit+1))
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
	if q.method == http.MethodPut { // buckets with Object Lock demand it
		sum := md5.Sum(q.body)
		req.Header.Set("Content-MD5", base64.StdEncoding.EncodeToString(sum[:]))
	}
	sum := fmt.Sprintf("%x", sha256.Sum256(q.body))
	req.Header.Set("X-Amz-Content-Sha256", sum)
	return req, b.signer.SignHTTP(ctx, b.keys, req, sum, "s3", b.region, time.Now())
}

func (b *Bucket) unreachable(err error) error {
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return errs.E(errs.Unauthorized, "", b.url.Host, "%v", err).WithRemedy("add the server's CA certificate to this machine's trust store")
	}
	return errs.E(errs.Unavailable, "", b.url.Host, "%v", err)
}

// refusal classifies an error reply. It shows only the code, because messages can repeat the request's headers.
func refusal(reply *http.Response) error {
	var body struct{ Code string }
	_ = xml.NewDecoder(io.LimitReader(reply.Body, maxReply)).Decode(&body) // a proxy's reply has no code
	status, code := reply.StatusCode, body.Code
	e := errs.E(errs.Invalid, "", "", "the server answered %d %.64s", status, printable.String(cmp.Or(code, http.StatusText(status))))
	switch {
	case code == "NoSuchKey":
		e.Class = errs.NotFound
	case code == "NoSuchBucket":
		e.Remedy = "create the bucket first"
	case code == "RequestTimeTooSkewed":
		e.Remedy = "set this machine's clock"
	case status == http.StatusInsufficientStorage || strings.Contains(code, "QuotaExceeded"):
		e.Class = errs.NoSpace
	case status == http.StatusForbidden || status == http.StatusUnauthorized:
		e.Class, e.Remedy = errs.Unauthorized, "check the access key, and that it may list, read, write and delete objects"
	case status >= http.StatusInternalServerError && status != http.StatusNotImplemented, status == http.StatusTooManyRequests, code == "RequestTimeout":
		e.Class = errs.Unavailable
	default:
		e.Remedy = "check AWS_ENDPOINT_URL and AWS_REGION"
	}
	return e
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
