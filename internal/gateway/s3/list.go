package s3

import (
	"context"
	"encoding/base64"
	"strconv"

	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
)

// maxPage is how many keys, uploads or parts one response lists. It is S3's limit.
const maxPage = 1000

// number returns a parameter that is a count, limited to most, or else fallback.
func (c *call) number(param string, fallback, most int) (int, error) {
	if c.query.Get(param) == "" {
		return fallback, nil
	}
	n, err := strconv.ParseUint(c.query.Get(param), 10, 63)
	if err != nil {
		return 0, invalid("%s must be a number that is not negative.", param)
	}
	return int(min(n, uint64(most))), nil
}

// keyEncoder writes keys for XML as encoding-type asks. It never alters one to make it fit.
type keyEncoder struct {
	kind string
	err  error // about the first key that it could not write
}

func (c *call) keyEncoder() *keyEncoder {
	e := &keyEncoder{kind: c.query.Get("encoding-type")}
	if e.kind != "" && e.kind != "url" {
		e.err = invalid("encoding-type must be url.")
	}
	return e
}

func (e *keyEncoder) encode(key string) string {
	if e.kind == "url" {
		return sigv4.EscapePath(key)
	}
	if e.err == nil && !fitsXML(key) {
		e.err = invalid("XML cannot carry the key %q. List with encoding-type=url, or rename the file.", key)
	}
	return key
}

type commonPrefix struct{ Prefix string }

type listedObject struct {
	Key, LastModified, ETag string
	Size                    uint64
	Owner                   *owner
	StorageClass            string
}

// listing is what both versions of ListObjects return.
type listing struct {
	Name, Prefix   string
	Delimiter      string `xml:",omitempty"`
	EncodingType   string `xml:",omitempty"`
	MaxKeys        int
	IsTruncated    bool
	Contents       []listedObject
	CommonPrefixes []commonPrefix
}

// list returns a page and its last key or common prefix.
func (c *call) list(ctx context.Context, after string, owners bool, e *keyEncoder) (l listing, last string, err error) {
	p := page{bucket: c.bucket, prefix: c.query.Get("prefix"), delimiter: c.query.Get("delimiter"), after: after, publicOnly: c.user.Anonymous}
	if p.limit, err = c.number("max-keys", maxPage, maxPage); err != nil {
		return l, "", err
	}
	if err := p.fill(ctx); err != nil {
		return l, "", err
	}
	l = listing{Name: c.bucket.Name, Prefix: e.encode(p.prefix), Delimiter: e.encode(p.delimiter),
		EncodingType: e.kind, MaxKeys: p.limit, IsTruncated: p.truncated}
	for _, o := range p.objects {
		item := listedObject{Key: e.encode(o.key), LastModified: timestamp(o.file.Mtime), ETag: quoted(o.etag()), Size: o.Size, StorageClass: "STANDARD"}
		if owners {
			item.Owner = ownerOf(o.file.Uid)
		}
		l.Contents = append(l.Contents, item)
	}
	for _, group := range p.groups {
		l.CommonPrefixes = append(l.CommonPrefixes, commonPrefix{e.encode(group)})
	}
	return l, p.after, e.err
}

func (c *call) listObjectsV1(ctx context.Context) error {
	e := c.keyEncoder()
	result := struct {
		Marker     string
		NextMarker string `xml:",omitempty"`
		listing
	}{Marker: e.encode(c.query.Get("marker"))}
	l, last, err := c.list(ctx, c.query.Get("marker"), true, e)
	if err != nil {
		return err
	}
	if result.listing = l; l.IsTruncated {
		result.NextMarker = e.encode(last)
	}
	return c.reply("ListBucketResult", result)
}

func (c *call) listObjectsV2(ctx context.Context) error {
	if c.query.Get("list-type") != "2" {
		return invalid("list-type must be 2.")
	}
	e := c.keyEncoder()
	after := c.query.Get("start-after")
	result := struct {
		StartAfter            string `xml:",omitempty"`
		ContinuationToken     string `xml:",omitempty"`
		NextContinuationToken string `xml:",omitempty"`
		KeyCount              int
		listing
	}{StartAfter: e.encode(after), ContinuationToken: c.query.Get("continuation-token")}
	if result.ContinuationToken != "" {
		key, err := base64.RawURLEncoding.DecodeString(result.ContinuationToken)
		if err != nil {
			return invalid("The continuation token is not valid.")
		}
		after = string(key)
	}
	l, last, err := c.list(ctx, after, c.query.Get("fetch-owner") == "true", e)
	if err != nil {
		return err
	}
	if result.listing, result.KeyCount = l, len(l.Contents)+len(l.CommonPrefixes); l.IsTruncated {
		result.NextContinuationToken = base64.RawURLEncoding.EncodeToString([]byte(last))
	}
	return c.reply("ListBucketResult", result)
}

// listVersions lists each object as its only version.
func (c *call) listVersions(ctx context.Context) error {
	if !isCurrent(c.query.Get("version-id-marker")) {
		return invalid("version-id-marker must be %s.", nullVersion)
	}
	type version struct {
		listedObject
		VersionId string
		IsLatest  bool
	}
	e := c.keyEncoder()
	result := struct {
		KeyMarker, VersionIdMarker         string
		NextKeyMarker, NextVersionIdMarker string `xml:",omitempty"`
		listing
		Version []version
	}{KeyMarker: e.encode(c.query.Get("key-marker")), VersionIdMarker: c.query.Get("version-id-marker")}
	l, last, err := c.list(ctx, c.query.Get("key-marker"), true, e)
	if err != nil {
		return err
	}
	for _, o := range l.Contents {
		result.Version = append(result.Version, version{o, nullVersion, true})
	}
	l.Contents = nil
	if result.listing = l; l.IsTruncated {
		result.NextKeyMarker, result.NextVersionIdMarker = e.encode(last), nullVersion
	}
	return c.reply("ListVersionsResult", result)
}
