package dest

import (
	"cmp"
	"context"
	"encoding/xml"
	"net/http"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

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

	// Notef, if set, tells the user that a request is being repeated.
	Notef func(format string, args ...any)
	// Unattended makes the first request as patient as the others. Otherwise a wrong endpoint shows soon.
	Unattended bool

	answered      atomic.Bool  // a request has succeeded
	lastNote      atomic.Int64 // in seconds since 1970
	keepsDeleted  atomic.Bool
	unconditional atomic.Bool // the service does not implement If-None-Match
	keepsLocks    atomic.Bool // the service has refused to delete a version
	lockVersions  sync.Map    // the version IDs of this process's locks and announcements, by name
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
	proxy, err := c.proxyURL()
	if err != nil {
		return nil, err
	}
	return &Bucket{url: *u, prefix: prefix, region: cmp.Or(c.Region, "us-east-1"), client: newClient(proxy),
		keys:   aws.Credentials{AccessKeyID: c.KeyID, SecretAccessKey: c.Secret, SessionToken: c.Token},
		signer: v4.NewSigner(func(o *v4.SignerOptions) { o.DisableURIPathEscaping = true })}, nil
}

// String implements Store.
func (b *Bucket) String() string { return b.url.JoinPath(b.prefix).String() }

// Endpoint implements Store.
func (b *Bucket) Endpoint() string {
	host := strings.TrimSuffix(strings.ToLower(b.url.Host), map[string]string{"http": ":80", "https": ":443"}[b.url.Scheme])
	return b.url.Scheme + "://" + host + strings.TrimSuffix(path.Dir(b.url.Path), "/")
}

// Put implements Store.
func (b *Bucket) Put(ctx context.Context, name string, data []byte) error {
	reply, err := b.do(ctx, request{method: http.MethodPut, key: b.prefix + name, body: data, limit: maxReply})
	if version := reply.header.Get("X-Amz-Version-Id"); version != "" && version != "null" &&
		(strings.HasPrefix(name, leaseDir) || strings.HasPrefix(name, presencePrefix)) {
		b.lockVersions.Store(name, version)
	}
	return errs.Wrap(err, "write", name)
}

// Create implements Store. A service without conditional writes replaces an existing object.
func (b *Bucket) Create(ctx context.Context, name string, data []byte) error {
	if !b.unconditional.Load() {
		_, err := b.do(ctx, request{method: http.MethodPut, key: b.prefix + name, body: data, limit: maxReply, ifAbsent: true})
		if !errs.Has(err, errs.NotSupported) {
			return errs.Wrap(err, "write", name)
		}
		b.unconditional.Store(true)
	}
	return b.Put(ctx, name, data)
}

// Get implements Store.
func (b *Bucket) Get(ctx context.Context, name string, limit int64) ([]byte, error) {
	reply, err := b.do(ctx, request{method: http.MethodGet, key: b.prefix + name, limit: limit})
	return reply.body, errs.Wrap(err, "read", name)
}

// GetRange implements Store.
func (b *Bucket) GetRange(ctx context.Context, name string, off, size int64) ([]byte, error) {
	reply, err := b.do(ctx, request{method: http.MethodGet, key: b.prefix + name, ranged: true, off: off, limit: size})
	return reply.body, errs.Wrap(err, "read", name)
}

// Delete implements Store. It leaves the versions of a backup's objects, because they may be the user's protection.
func (b *Bucket) Delete(ctx context.Context, name string) error {
	q := request{method: http.MethodDelete, key: b.prefix + name, limit: maxReply}
	// A lock is replaced every few seconds, and each time would leave a version and a delete marker.
	if version, ok := b.lockVersions.LoadAndDelete(name); ok && !b.keepsLocks.Load() {
		exact := q
		exact.query = url.Values{"versionId": {version.(string)}}
		if _, err := b.do(ctx, exact); err == nil || errs.Has(err, errs.Unavailable) || ctx.Err() != nil {
			return errs.Wrap(err, "delete", name)
		}
		b.keepsLocks.Store(true) // Object Lock, or a key without that right
	}
	reply, err := b.do(ctx, q)
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	// While versioning is suspended, the marker's version is null, and earlier versions still stay.
	if reply.header.Get("X-Amz-Delete-Marker") == "true" {
		b.keepsDeleted.Store(true)
	}
	return errs.Wrap(err, "delete", name)
}

// KeepsDeleted implements Store.
func (b *Bucket) KeepsDeleted() bool { return b.keepsDeleted.Load() }

// Lock implements Store.
func (b *Bucket) Lock(ctx context.Context) (Lock, error) { return acquireLease(ctx, b) }

// List implements Store.
func (b *Bucket) List(ctx context.Context, dir string) (map[string]int64, error) {
	all, err := b.entries(ctx, dir)
	return sizesOf(all), err
}

// Times implements Store.
func (b *Bucket) Times(ctx context.Context, dir string) (map[string]time.Time, error) {
	all, err := b.entries(ctx, dir)
	return timesOf(all), err
}

func (b *Bucket) entries(ctx context.Context, dir string) (map[string]entry, error) {
	query := url.Values{"list-type": {"2"}, "delimiter": {"/"}, "prefix": {b.prefix + dir}}
	all := map[string]entry{}
	for range maxPages {
		reply, err := b.do(ctx, request{method: http.MethodGet, query: query, limit: maxReply})
		if err != nil {
			return nil, errs.Wrap(err, "list the bucket", "")
		}
		next, err := parseListing(reply.body, b.prefix+dir, all)
		if err != nil || next == "" {
			return all, err
		}
		query.Set("continuation-token", next)
	}
	return nil, errs.E(errs.TooLarge, "list", dir, "the listing does not end")
}

// parseListing adds a page to all and returns the token of the next page, if any.
// It is strict, because pruning after an incomplete listing would delete needed data.
func parseListing(data []byte, prefix string, all map[string]entry) (next string, err error) {
	type row struct {
		Key, Prefix, LastModified string
		Size                      int64
	}
	var page struct {
		XMLName                  xml.Name `xml:"ListBucketResult"`
		IsTruncated              bool
		NextContinuationToken    string
		Contents, CommonPrefixes []row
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
			stored, _ := time.Parse(time.RFC3339, e.LastModified) // a prefix has none
			all[name] = entry{e.Size, stored}
		}
	}
	if page.IsTruncated {
		next = page.NextContinuationToken
	}
	return next, nil
}
