package s3

import (
	"cmp"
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

	signature *sigv4.Signature // nil if the user is anonymous
	user      share.Identity
	query     url.Values
	header    http.Header // with the x-amz parameters of the query, where presigned URLs carry them
	bucket    bucket
	key       key

	ontoItself bool // the request copies its own object
}

// bucket is a share as one user sees it.
type bucket struct {
	*share.Export
	view *sharefs.View
}

const corsMethods = "GET, HEAD, PUT, POST, DELETE"

func (c *call) serve(ctx context.Context) error {
	bucketName, keyText, ambiguous := address(c.endpoint, c.r.Host, c.r.URL.Path)
	if allowed := c.allowOrigin(bucketName); httpfs.IsPreflight(c.r) {
		if !allowed {
			return refuse(http.StatusForbidden, "AccessForbidden", "The bucket does not allow this origin. An administrator allows it with `unum share set NAME --cors ORIGIN`.")
		}
		return nil
	}
	if err := cmp.Or(c.authenticate(ctx, bucketName), ambiguous); err != nil {
		return err
	}
	if err := c.readParameters(); err != nil {
		return err
	}
	op, err := c.route(bucketName, keyText)
	if err != nil {
		return err
	}
	if c.user.Anonymous && !op.public {
		return sigv4.ErrUnsigned
	}
	if op.target != onService {
		c.bucket, err = c.openBucket(bucketName, op.writes)
		if err == errNoSuchBucket && op.name == "CreateBucket" {
			return refuse(http.StatusForbidden, "AccessDenied", "A bucket is a share. An administrator creates it with `unum share add NAME PATH --s3`.")
		} else if err != nil {
			return err
		}
	}
	if err := c.checkHeaders(op); err != nil {
		return err
	}
	if op.target == onObject {
		if c.key, err = parseKey(keyText); err == errLongName && c.reads() {
			return errNoSuchKey // s3fs probes for NAME_$folder$, and takes status 400 for an object
		} else if err != nil {
			return err
		}
	}
	defer func() { c.budget.release(c.user.Who.UID, c.reserved) }()
	return op.serve(c, ctx)
}

func (c *call) allowOrigin(bucket string) bool {
	var origins []string
	if e := c.endpoint.Find(bucket); e != nil && e.S3 && e.Allows(httpfs.Peer(c.r)) {
		origins = e.CORS
	}
	return httpfs.AllowOrigin(c.w.Header(), c.r, origins, corsMethods)
}

// admitAnybody accepts a read without a signature if the bucket is public. It does not reveal which others exist.
func (c *call) admitAnybody(ctx context.Context, bucket string) error {
	c.user, c.query = share.Anybody(), c.r.URL.Query()
	if e := c.endpoint.Find(bucket); e == nil || !e.Permits(c.use(!c.reads())) {
		return sigv4.ErrUnsigned
	}
	if c.endpoint.Confirm(ctx) != nil {
		return refuse(http.StatusServiceUnavailable, "ServiceUnavailable", "The node cannot confirm that the bucket is still public.")
	}
	return nil
}

func (c *call) authenticate(ctx context.Context, bucket string) (err error) {
	if c.signature, err = sigv4.Parse(c.r); err == sigv4.ErrUnsigned {
		return c.admitAnybody(ctx, bucket)
	} else if err != nil {
		return err
	}
	if c.user, err = c.endpoint.Key(ctx, c.signature.KeyID); errs.Has(err, errs.NotFound) {
		return refuse(http.StatusForbidden, "InvalidAccessKeyId", "The key is unknown, expired or revoked.")
	} else if err != nil { // the cause is not for strangers
		c.endpoint.Log.Debug("cannot look up an S3 key", "err", err)
		return refuse(http.StatusServiceUnavailable, "ServiceUnavailable", "The cluster cannot check keys at the moment.")
	}
	c.query = c.signature.Query
	return c.signature.Verify(c.user.Secret, clock.Wall())
}

// readParameters moves the x-amz parameters to the header.
func (c *call) readParameters() error {
	c.header = c.r.Header.Clone()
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

func (c *call) use(writes bool) share.Use {
	return share.Use{Protocol: func(s *share.Share) bool { return s.S3 }, Peer: httpfs.Peer(c.r), Identity: c.user, Writes: writes}
}

// openBucket finds a share that the client may use, and breaks the request off when it no longer may.
func (c *call) openBucket(name string, writes bool) (bucket, error) {
	e, use := c.endpoint.Find(name), c.use(writes)
	var why string
	switch {
	case e == nil || !e.S3:
		return bucket{}, errNoSuchBucket
	case e.Permits(use):
		c.w.StopOn(c.endpoint.Withdrawn(c.r.Context(), e, use))
		return bucket{e, e.View(c.user)}, nil
	case c.user.Anonymous:
		return bucket{}, sigv4.ErrUnsigned
	case !e.Allows(use.Peer):
		why = "The share does not allow the address " + use.Peer.String()
	case !e.Accepts(c.user):
		why = "The key is limited to other shares"
	case e.ReadOnly:
		why = "The share is read-only"
	default:
		why = "The key is read-only"
	}
	return bucket{}, refuse(http.StatusForbidden, "AccessDenied", "%s.", why)
}
