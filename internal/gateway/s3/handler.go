package s3

import (
	"context"
	"net/http"
	"net/url"
	"strings"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
	"github.com/unum-os/unum/internal/gateway/share"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// Handler serves the endpoint's shares that have S3 enabled. It must get request paths uncleaned.
func Handler(e share.Endpoint) http.Handler {
	budget := &xmlBudget{users: map[uint32]int64{}}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		t := httpfs.Begin(w, r)
		defer t.End()
		httpfs.Inert(w.Header())
		c := &call{endpoint: e, w: t, r: t.Request, budget: budget}
		if err := c.serve(t.Request.Context()); err != nil {
			c.fail(err)
		}
	})
}

// call is one request.
type call struct {
	endpoint share.Endpoint
	w        *httpfs.Transfer
	r        *http.Request
	started  bool // the status and the start of an XML body have been sent
	budget   *xmlBudget
	reserved int64 // of the budget, until the operation ends

	signature *sigv4.Signature
	user      share.Identity
	query     url.Values
	header    http.Header // with the x-amz parameters of the query, where presigned URLs carry them
	bucket    bucket
	key       key
}

// bucket is a share as one user sees it.
type bucket struct {
	*share.Export
	view *sharefs.View
}

func (c *call) serve(ctx context.Context) error {
	if err := c.authenticate(ctx); err != nil {
		return err
	}
	bucketName, keyText, _ := strings.Cut(strings.TrimPrefix(c.r.URL.Path, "/"), "/")
	op, err := c.route(bucketName, keyText)
	if err != nil {
		return err
	}
	if op.target != onService {
		c.bucket, err = c.openBucket(bucketName)
		if err == errNoSuchBucket && op.name == "CreateBucket" {
			return refuse(http.StatusForbidden, "AccessDenied", "A bucket is a share. An administrator creates it with `unum share add NAME PATH --s3`.")
		} else if err != nil {
			return err
		}
	}
	if op.writes && c.bucket.ReadOnly {
		return refuse(http.StatusForbidden, "AccessDenied", "The share is read-only.")
	}
	if op.target == onObject {
		if c.key, err = parseKey(keyText); err != nil {
			return err
		}
	}
	defer func() { c.budget.release(c.user.Who.UID, c.reserved) }()
	return op.serve(c, ctx)
}

func (c *call) authenticate(ctx context.Context) (err error) {
	if c.signature, err = sigv4.Parse(c.r); err != nil {
		return err
	}
	if c.user, err = c.endpoint.Key(ctx, c.signature.KeyID); errs.Has(err, errs.NotFound) {
		return refuse(http.StatusForbidden, "InvalidAccessKeyId", "The key is unknown, expired or revoked.")
	} else if err != nil { // the cause is not for strangers
		c.endpoint.Log.Debug("cannot look up an S3 key", "err", err)
		return refuse(http.StatusServiceUnavailable, "ServiceUnavailable", "The cluster cannot check keys at the moment.")
	}
	if err := c.signature.Verify(c.user.Secret, clock.Wall()); err != nil {
		return err
	}
	c.query, c.header = c.signature.Query, c.r.Header.Clone()
	for name, values := range c.query {
		if len(values) > 1 {
			return invalid("The parameter %q is repeated.", name)
		}
		if strings.HasPrefix(strings.ToLower(name), "x-amz-") {
			c.header.Set(name, values[0])
			c.query.Del(name)
		}
	}
	return nil
}

// openBucket finds a share that the client may use, and ties the request to its existence.
func (c *call) openBucket(name string) (bucket, error) {
	for _, e := range c.endpoint.Exports() {
		if e.Name != name || !e.S3 {
			continue
		}
		if peer := httpfs.Peer(c.r); !e.Allows(peer) {
			return bucket{}, refuse(http.StatusForbidden, "AccessDenied", "The share does not allow the address %s.", peer)
		}
		c.w.StopOn(e.Removed)
		return bucket{e, e.FS.As(c.user.Who)}, nil
	}
	return bucket{}, errNoSuchBucket
}
