// Package registry fetches manifests and blobs from a container registry, with the credentials of the calling user.
// It runs in the user's command, never in the daemon.
//
// Every request uses TLS, also after a redirect and to a token server. The exception is a registry on a loopback
// address, or one for which the user has asked for plain HTTP. A request fails when it receives nothing for a while.
package registry

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

// DefaultStall is how long a registry may send nothing.
const DefaultStall = 30 * time.Second

// Options say how to reach a registry.
type Options struct {
	PlainHTTP bool
	Stall     time.Duration // 0: DefaultStall
}

// Client reads one repository. It implements image.Source.
type Client struct {
	ref    name.Reference
	puller *remote.Puller
}

// New checks a reference. It does not use the network.
func New(ref string, o Options) (*Client, error) {
	// With Insecure, the library may try plain HTTP. Only the guard decides whether that is sent.
	r, err := name.ParseReference(ref, name.Insecure)
	if host, _, _ := strings.Cut(ref, "/"); err != nil || strings.Contains(ref, "://") || strings.Trim(host, ".") == "" {
		// The text is not repeated, because it may be USER:PASSWORD@HOST.
		return nil, errs.E(errs.Invalid, "", "", "invalid image reference: want [REGISTRY/]NAME[:TAG][@sha256:DIGEST], with the name in lower case; for a file, use --root")
	}
	g := newGuard(r.Context().RegistryStr(), o)
	if !g.plain {
		r, _ = name.ParseReference(ref)
	}
	p, err := remote.NewPuller(remote.WithTransport(g), remote.WithAuthFromKeychain(authn.DefaultKeychain), remote.WithUserAgent("unum"))
	return &Client{r, p}, err
}

// Ref returns the reference in full, with its registry and its tag or digest.
func (c *Client) Ref() string { return c.ref.Name() }

// Manifest returns a manifest or an index. Without a digest, it is the one that the reference names.
func (c *Client) Manifest(ctx context.Context, digest string) ([]byte, error) {
	ref := c.ref
	if digest != "" {
		ref = ref.Context().Digest(digest)
	}
	d, err := c.puller.Get(ctx, ref)
	if err != nil {
		return nil, explain(err, ref.Context().RegistryStr())
	}
	return d.Manifest, nil
}

// Blob opens a layer or a configuration.
func (c *Client) Blob(ctx context.Context, digest string) (r io.ReadCloser, err error) {
	l, err := c.puller.Layer(ctx, c.ref.Context().Digest(digest))
	if err == nil {
		r, err = l.Compressed()
	}
	return r, explain(err, c.ref.Context().RegistryStr())
}

// explain gives an error of the library a class and a remedy.
func explain(err error, host string) error {
	if err == nil {
		return nil
	}
	if e, ok := errors.AsType[*transport.Error](err); ok {
		switch e.StatusCode {
		case http.StatusUnauthorized, http.StatusForbidden:
			return errs.E(errs.Permission, "", "", "access denied: the credentials are missing or wrong, or the image does not exist").
				WithRemedy("unum image login %s --username NAME", host)
		case http.StatusNotFound:
			return errs.E(errs.NotFound, "", "", "not found in the registry")
		}
	}
	if errors.Is(err, errStalled) {
		return errStalled
	}
	e := errs.E(errs.Unavailable, "", "", "%.500s", printable.String(err.Error())) // it may quote the registry
	if errors.As(err, new(*tls.CertificateVerificationError)) {
		return e.WithRemedy("SSL_CERT_FILE=FILE, with the certificate of the registry's authority")
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return e.WithRemedy("--plain-http with unum image pull, if you trust the network")
	}
	return e
}

func (o Options) stall() time.Duration { return cmp.Or(o.Stall, DefaultStall) }
