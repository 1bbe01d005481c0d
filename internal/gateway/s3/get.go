package s3

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/sharefs"
)

// source is an object that is open for reading.
type source struct {
	object
	open     *sharefs.OpenFile // nil for a directory
	withheld uint32            // see bucket.withheld
	bucket   string
	key      key
	trail    trail // leads to the key
}

// open opens an object. Its content stays readable if the key is replaced or deleted.
func (b bucket) open(ctx context.Context, k key) (s source, err error) {
	err = retry(func() error {
		s = source{}
		f, t, err := b.find(ctx, k)
		if err == nil && !k.isDir {
			s.open, err = b.view.Open(ctx, f.ID, true, false)
		}
		if err == nil {
			s.withheld, s.bucket, s.key, s.trail = b.withheld(f, t), b.Name, k, t
			s.object, err = b.describe(ctx, f)
		}
		if err == nil && (!s.exists() || k.text == rootKey && s.ETag == "") {
			err = errNoSuchKey
		}
		if err != nil {
			s.close()
		}
		return err
	})
	return s, err
}

func (s source) close() {
	if s.open != nil {
		s.open.Close()
	}
}

// ReadAt fails once a program has written to the file: a client must not get a mixture of two versions.
func (s source) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	n, err := s.open.ReadAt(ctx, p, off)
	if err != nil {
		return 0, err
	}
	now, err := s.open.Stat(ctx)
	if err == nil && !s.describes(now) {
		err = errs.E(errs.Busy, "read", "", "the file changed while it was being read")
	}
	return n, err
}

// span is the bytes of an object from start up to, but without, end.
type span struct{ start, end int64 }

func (s source) whole() span { return span{0, int64(s.Size)} }

func (s source) reader(ctx context.Context, part span) *httpfs.Reader {
	r := httpfs.NewReader(ctx, s, part.end)
	r.Seek(part.start, io.SeekStart)
	return r
}

// parseRange reads a Range header for an object of size bytes. The span is empty if it lies outside the
// object. ok is false unless the header is one valid range; S3 then sends the whole object.
func parseRange(header string, size int64) (part span, ok bool) {
	spec, isBytes := strings.CutPrefix(header, "bytes=")
	from, to, isRange := strings.Cut(spec, "-")
	first, firstErr := strconv.ParseUint(from, 10, 63)
	last, lastErr := strconv.ParseUint(to, 10, 63)
	switch {
	case !isBytes || !isRange:
		return span{}, false
	case from == "" && lastErr == nil:
		return span{max(0, size-int64(last)), size}, true
	case firstErr == nil && to == "":
		return span{min(int64(first), size), size}, true
	case firstErr == nil && lastErr == nil && first <= last:
		return span{min(int64(first), size), min(int64(last), size-1) + 1}, true
	}
	return span{}, false
}

// matches reports whether a list of ETags, as in If-Match, has etag. Clients may omit the quotes.
func matches(list []string, etag string, weak bool) bool {
	for item := range strings.SplitSeq(strings.Join(list, ","), ",") {
		if item = strings.TrimSpace(item); weak {
			item = strings.TrimPrefix(item, "W/")
		}
		if item == "*" || item == etag || item == quoted(etag) {
			return true
		}
	}
	return false
}

// evaluate returns 200, 304 or 412 for the conditional headers whose names start with prefix.
func (o object) evaluate(h http.Header, prefix string) int {
	modified := time.Unix(0, o.file.Mtime).Truncate(time.Second)
	if list := h.Values(prefix + "If-Match"); list != nil {
		if !matches(list, o.etag(), false) {
			return http.StatusPreconditionFailed
		}
	} else if t, err := http.ParseTime(h.Get(prefix + "If-Unmodified-Since")); err == nil && modified.After(t) {
		return http.StatusPreconditionFailed
	}
	if list := h.Values(prefix + "If-None-Match"); list != nil {
		if matches(list, o.etag(), true) {
			return http.StatusNotModified
		}
	} else if t, err := http.ParseTime(h.Get(prefix + "If-Modified-Since")); err == nil && !modified.After(t) {
		return http.StatusNotModified
	}
	return http.StatusOK
}

// getObject serves GetObject and HeadObject.
func (c *call) getObject(ctx context.Context) error {
	s, err := c.bucket.open(ctx, c.key)
	if err != nil {
		return err
	}
	defer s.close()
	response := &lazyResponse{w: c.w, status: s.evaluate(c.header, ""), header: c.objectHeader(s.object)}
	switch response.status {
	case http.StatusPreconditionFailed:
		return errPrecondition
	case http.StatusNotModified:
		response.start()
		return nil
	}
	part, ranged := parseRange(c.header.Get("Range"), int64(s.Size))
	if since := c.header.Get("If-Range"); since != "" && since != quoted(s.etag()) && since != response.header.Get("Last-Modified") {
		ranged = false
	}
	numbered := c.query.Get("partNumber") != ""
	if numbered {
		if part, err = c.requestedPart(s); err != nil {
			return err
		}
		if ranged = s.Size > 0; strings.Contains(s.etag(), "-") { // clients take such an ETag for that of parts
			response.header.Set("X-Amz-Mp-Parts-Count", strconv.Itoa(s.partCount()))
		}
	}
	if (!ranged || numbered && part == s.whole()) && c.header.Get("X-Amz-Checksum-Mode") == "ENABLED" && s.Checksum.Algorithm != "" {
		s.Checksum.setIn(response.header)
		response.header.Set("X-Amz-Checksum-Type", s.Checksum.kind())
	}
	switch {
	case !ranged:
		part = s.whole()
	case part.start == part.end:
		c.w.Header().Set("Content-Range", fmt.Sprintf("bytes */%d", s.Size))
		return refuse(http.StatusRequestedRangeNotSatisfiable, "InvalidRange", "The range lies outside the object, which has %d bytes.", s.Size)
	default:
		response.status = http.StatusPartialContent
		response.header.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%d", part.start, part.end-1, s.Size))
	}
	response.header.Set("Content-Length", strconv.FormatInt(part.end-part.start, 10))
	if c.r.Method == http.MethodGet {
		if _, err = s.reader(ctx, part).WriteTo(response); err != nil && !response.started {
			return err
		} else if err != nil { // the client sees fewer bytes than Content-Length
			c.warn("S3 download broken off", err)
		}
	}
	response.start()
	return nil
}

func (o object) lastModified() string {
	return time.Unix(0, o.file.Mtime).UTC().Format(http.TimeFormat)
}

// objectHeader returns the headers that describe an object.
func (c *call) objectHeader(o object) http.Header {
	h := http.Header{"ETag": {quoted(o.etag())}, "Accept-Ranges": {"bytes"}}
	h.Set("Last-Modified", o.lastModified())
	for name, value := range o.Headers {
		if strings.HasPrefix(name, "x-amz-meta-") {
			h[name] = []string{value} // SDKs pass the name's case on to programs
		} else {
			h.Set(name, value)
		}
	}
	for param, values := range c.query {
		if name := strings.TrimPrefix(param, "response-"); listed(overrides, param) && validHeader(name, values[0]) {
			h.Set(name, values[0])
		}
	}
	kind := cmp.Or(h.Get("Content-Type"), mime.TypeByExtension(path.Ext(c.key.text)), "application/octet-stream")
	h.Set("Content-Type", kind)
	// httpfs.Inert already stops scripts. This also keeps a forged page from being shown.
	if kind = strings.ToLower(kind); strings.Contains(kind, "html") || strings.Contains(kind, "xml") || strings.Contains(kind, "multipart/") {
		_, params, _ := mime.ParseMediaType(h.Get("Content-Disposition"))
		h.Set("Content-Disposition", cmp.Or(mime.FormatMediaType("attachment", params), "attachment"))
	}
	return h
}

// lazyResponse sends its header with the first bytes, so that a failed first read can still become an error.
type lazyResponse struct {
	w       http.ResponseWriter
	status  int
	header  http.Header
	started bool
}

func (l *lazyResponse) start() {
	if !l.started {
		l.started = true
		maps.Copy(l.w.Header(), l.header)
		l.w.WriteHeader(l.status)
	}
}

func (l *lazyResponse) Write(p []byte) (int, error) {
	l.start()
	return l.w.Write(p)
}
