package dest

import (
	"cmp"
	"context"
	"encoding/xml"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	v4 "github.com/aws/aws-sdk-go-v2/aws/signer/v4"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// maxReply bounds a page of a listing and any other reply that is not an object, in bytes.
	maxReply = 8 << 20
	// maxPages bounds the pages of one listing, which normally have 1,000 names each.
	maxPages = 20000
)

// Scheme begins the address of a bucket.
const Scheme = "s3://"

// Bucket is a Store below a prefix of an S3 bucket, which it addresses in path style.
type Bucket struct {
	url    url.URL // of the bucket
	prefix string  // empty, or with a final slash
	region string
	keys   aws.Credentials
	signer *v4.Signer
	client *http.Client
}

// SplitAddress checks s3://BUCKET/PREFIX. Errors do not repeat it, because a wrong one may contain a password.
func SplitAddress(address string) (bucket, prefix string, err error) {
	rest, ok := strings.CutPrefix(address, Scheme)
	rest = strings.TrimRight(rest, "/") + "/"
	names := strings.Split(rest, "/")
	if !ok || !regexp.MustCompile(`^([\w.-]+/)+$`).MatchString(rest) || slices.Contains(names, ".") || slices.Contains(names, "..") {
		return "", "", errs.E(errs.Invalid, "", "", "a destination is a directory or s3://BUCKET/PREFIX, whose names consist of letters, digits, '.', '_' and '-'")
	}
	bucket, prefix, _ = strings.Cut(rest, "/")
	return bucket, prefix, nil
}

// NewBucket returns the store at s3://BUCKET/PREFIX. The bucket must exist.
func NewBucket(address string, c Credentials) (*Bucket, error) {
	bucket, prefix, err := SplitAddress(address)
	if err != nil {
		return nil, err
	}
	for _, name := range []string{"AWS_ENDPOINT_URL", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"} {
		if *c.variables()[name] == "" {
			return nil, errs.E(errs.Invalid, "", "", "%s is not set", name).WithRemedy("set it in a file, and add --credentials FILE")
		}
	}
	u, err := url.Parse(c.Endpoint)
	if err != nil || u.Scheme != "https" && u.Scheme != "http" || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" {
		return nil, errs.E(errs.Invalid, "", "", "AWS_ENDPOINT_URL must have the form https://HOST[:PORT]")
	}
	u.Path = strings.TrimRight(u.Path, "/") + "/" + bucket
	return &Bucket{url: *u, prefix: prefix, region: cmp.Or(c.Region, "us-east-1"), client: newClient(),
		keys:   aws.Credentials{AccessKeyID: c.KeyID, SecretAccessKey: c.Secret, SessionToken: c.Token},
		signer: v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })}, nil
}

// String implements Store.
func (b *Bucket) String() string { return b.url.JoinPath(b.prefix).String() }

// Put implements Store.
func (b *Bucket) Put(ctx context.Context, name string, data []byte) error {
	_, err := b.do(ctx, request{method: http.MethodPut, key: b.prefix + name, body: data, limit: maxReply})
	return errs.Wrap(err, "write", name)
}

// Get implements Store.
func (b *Bucket) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	data, err := b.do(ctx, request{method: http.MethodGet, key: b.prefix + name, limit: limit})
	return data, errs.Wrap(err, "read", name)
}

// GetRange implements Store.
func (b *Bucket) GetRange(ctx context.Context, name string, off, size int64) ([]byte, error) {
	data, err := b.do(ctx, request{method: http.MethodGet, key: b.prefix + name, ranged: true, off: off, limit: size})
	return data, errs.Wrap(err, "read", name)
}

// Delete implements Store.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	_, err := b.do(ctx, request{method: http.MethodDelete, key: b.prefix + name, limit: maxReply})
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	return errs.Wrap(err, "delete", name)
}

// Lock implements Store.
func (b *Bucket) Lock(ctx context.Context) (Lock, error) { return acquireLease(ctx, b) }

// List implements Store.
func (b *Bucket) List(ctx context.Context, dir string) (map[string]int64, error) {
	query := url.Values{"list-type": {"2"}, "delimiter": {"/"}, "prefix": {b.prefix + dir}}
	sizes := map[string]int64{}
	for range maxPages {
		data, err := b.do(ctx, request{method: http.MethodGet, query: query, limit: maxReply})
		if err != nil {
			return nil, errs.Wrap(err, "list the bucket", "")
		}
		next, err := parseListing(data, b.prefix+dir, sizes)
		if err != nil || next == "" {
			return sizes, err
		}
		query.Set("continuation-token", next)
	}
	return nil, errs.E(errs.TooLarge, "list", dir, "the listing does not end")
}

// parseListing adds a page to sizes and returns the token of the next page, if any.
// It is strict, because pruning after an incomplete listing would delete needed data.
func parseListing(data []byte, prefix string, sizes map[string]int64) (next string, err error) {
	type entry struct {
		Key, Prefix string
		Size        int64
	}
	var page struct {
		XMLName                  xml.Name `xml:"ListBucketResult"`
		IsTruncated              bool
		NextContinuationToken    string
		Contents, CommonPrefixes []entry
	}
	bad := errs.E(errs.Invalid, "list the bucket", "", "the reply is not a valid S3 listing").WithRemedy("check AWS_ENDPOINT_URL")
	if xml.Unmarshal(data, &page) != nil || page.IsTruncated && page.NextContinuationToken == "" {
		return "", bad
	}
	for _, e := range append(page.Contents, page.CommonPrefixes...) {
		name, ok := strings.CutPrefix(e.Key+e.Prefix, prefix)
		if !ok || strings.Contains(strings.TrimSuffix(name, "/"), "/") {
			return "", bad
		}
		if name != "" { // some servers list the directory itself
			sizes[name] = e.Size
		}
	}
	if page.IsTruncated {
		next = page.NextContinuationToken
	}
	return next, nil
}
