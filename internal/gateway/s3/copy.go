package s3

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// copyResult is the result of CopyObject and UploadPartCopy.
type copyResult struct {
	ETag, LastModified string
	Checksum           checksum
}

func copied(r record) copyResult { return copyResult{quoted(r.ETag), timestamp(r.Mtime), r.Checksum} }

// withheld returns the mode bits that a copy of f, which is at the end of t, must not get. In a public share, a
// private directory makes its files private too.
func (b bucket) withheld(f sharefs.File, t trail) uint32 {
	if b.Public && slices.ContainsFunc(t, func(dir sharefs.File) bool { return dir.Mode&syscall.S_IXOTH == 0 }) {
		return f.Withheld() | syscall.S_IRWXO
	}
	return f.Withheld()
}

// openSource opens the object in x-amz-copy-source and checks the request's conditions on it.
func (c *call) openSource(ctx context.Context) (source, error) {
	escaped, query, hasQuery := strings.Cut(c.header.Get("X-Amz-Copy-Source"), "?")
	if version, ok := strings.CutPrefix(query, "versionId="); hasQuery && !(ok && isCurrent(version)) {
		return source{}, unsupported("Versions are not supported. Write a question mark in a key as %%3F.")
	}
	path, err := url.PathUnescape(escaped)
	name, text, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	if err != nil || text == "" {
		return source{}, invalid("x-amz-copy-source must have the form BUCKET/KEY, percent-encoded.")
	}
	b, err := c.openBucket(name, false)
	if err != nil {
		return source{}, err
	}
	k, err := parseKey(text)
	if err != nil {
		return source{}, err
	}
	s, err := b.open(ctx, k)
	if err == nil && s.evaluate(c.header, "X-Amz-Copy-Source-") != http.StatusOK {
		s.close()
		return source{}, errPrecondition
	}
	return s, err
}

func (c *call) copyObject(ctx context.Context) error {
	algorithm, err := parseAlgorithm(c.header.Get("X-Amz-Checksum-Algorithm"))
	if err != nil {
		return err
	}
	s, err := c.openSource(ctx)
	if err != nil {
		return err
	}
	defer s.close()
	headers, replace := s.Headers, c.header.Get("X-Amz-Metadata-Directive") == "REPLACE"
	if c.ontoItself, err = c.copiesOntoItself(ctx, s); err != nil {
		return err
	} else if c.ontoItself && !replace && (algorithm == "" || algorithm == s.Checksum.Algorithm) {
		return refuse(http.StatusBadRequest, "InvalidRequest",
			"The source and the destination are the same object. To change its metadata or date, send x-amz-metadata-directive: REPLACE.")
	}
	if replace {
		if headers, err = c.headersToKeep(); err != nil {
			return err
		}
	}
	var result copyResult
	switch target, _, _ := c.bucket.find(ctx, c.key); { // newObject reports what is wrong with the target
	case c.key.isDir && s.Size == 0:
		result, err = copied(record{ETag: emptyMD5, Mtime: clock.Cluster().UnixNano()}), c.putDirectory(ctx, headers)
	case target.ID == s.file.ID && target.Nlink == 1 && algorithm == "" && !c.conditional() &&
		c.bucket.withACL(target.Mode, c.writeACL()) == target.Mode:
		result, err = c.replaceHeaders(ctx, s.object, headers)
	default:
		result, err = c.copyContent(ctx, s, headers, algorithm)
	}
	if err != nil {
		return err
	}
	return c.reply("CopyObjectResult", result)
}

// replaceHeaders copies an object onto itself, which is how clients change its metadata or renew its date.
// It leaves the content alone.
func (c *call) replaceHeaders(ctx context.Context, o object, headers map[string]string) (result copyResult, err error) {
	o.Headers, o.OwnCopy = headers, c.ownCopyTime()
	if o, err = c.bucket.touch(ctx, o); err != nil {
		return result, err
	}
	return copyResult{quoted(o.etag()), timestamp(o.Mtime), o.Checksum}, c.bucket.view.Sync(ctx, o.file.ID)
}

func (c *call) copyContent(ctx context.Context, s source, headers map[string]string, algorithm string) (copyResult, error) {
	if s.Size > maxObject {
		return copyResult{}, errTooLarge
	}
	d, err := c.newObject(ctx, algorithm, c.writeACL(), s.withheld)
	if err != nil {
		return copyResult{}, err
	}
	defer d.upload.Abort()
	defer c.keepAlive(heartbeat)()
	if _, err := httpfs.Copy(ctx, d, s.reader(ctx, s.whole())); err != nil {
		return copyResult{}, err
	}
	r := d.record(headers)
	return copied(r), c.publish(ctx, d, r)
}
