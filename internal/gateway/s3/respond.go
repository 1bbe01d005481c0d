package s3

import (
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
)

// heartbeat is the time between signs of life during a long operation. Clients wait a minute for one.
const heartbeat = 10 * time.Second

var (
	errNoSuchBucket = refuse(http.StatusNotFound, "NoSuchBucket", "No share of this name has S3 enabled.")
	errNoSuchKey    = refuse(http.StatusNotFound, "NoSuchKey", "The key does not exist.")
	errNoSuchUpload = refuse(http.StatusNotFound, "NoSuchUpload", "The upload does not exist. It may have been completed or aborted, or have expired.")
	errPrecondition = refuse(http.StatusPreconditionFailed, "PreconditionFailed", "A condition of the request does not hold.")
)

func refuse(status int, code, format string, args ...any) error {
	return &sigv4.Error{Status: status, Code: code, Message: fmt.Sprintf(format, args...)}
}

func invalid(format string, args ...any) error {
	return refuse(http.StatusBadRequest, "InvalidArgument", format, args...)
}

func unsupported(format string, args ...any) error {
	return refuse(http.StatusNotImplemented, "NotImplemented", format, args...)
}

// translate gives any error the status and code by which S3 clients decide whether to retry.
func (c *call) translate(err error) *sigv4.Error {
	if e, ok := errors.AsType[*sigv4.Error](err); ok {
		return e
	}
	e := &sigv4.Error{Status: httpfs.Status(err), Message: errs.Line(err)}
	switch e.Status {
	case http.StatusBadRequest:
		if e.Code = "InvalidArgument"; errors.Is(err, httpfs.ErrTruncated) {
			e.Code = "IncompleteBody"
		}
	case http.StatusForbidden:
		e.Code = "AccessDenied"
	case http.StatusNotFound:
		e.Code = "NoSuchKey"
	case http.StatusRequestTimeout:
		e.Status, e.Code = http.StatusBadRequest, "RequestTimeout"
	case http.StatusConflict:
		e.Code = "KeyConflict"
	case http.StatusRequestEntityTooLarge:
		e.Status, e.Code = http.StatusBadRequest, "EntityTooLarge"
	case http.StatusNotImplemented:
		e.Code = "NotImplemented"
	case http.StatusInsufficientStorage: // clients would repeat the upload after a 5xx
		e.Status, e.Code = http.StatusForbidden, "QuotaExceeded"
	case http.StatusServiceUnavailable, http.StatusLocked:
		e.Status, e.Code = http.StatusServiceUnavailable, "ServiceUnavailable"
	default:
		e.Status, e.Code = http.StatusInternalServerError, "InternalError"
		c.warn("S3 request failed", err)
	}
	return e
}

// warn logs an error unless the client has gone. It omits the query, which may hold a signature.
func (c *call) warn(message string, err error) {
	if c.r.Context().Err() == nil {
		c.endpoint.Log.Warn(message, "user", c.user.Name, "method", c.r.Method, "path", c.r.URL.EscapedPath(), "err", err)
	}
}

func (c *call) fail(err error) {
	e := c.translate(err)
	message, _ := xml.Marshal(struct { // its types cannot fail
		XMLName       xml.Name `xml:"Error"`
		Code, Message string
	}{Code: e.Code, Message: e.Message})
	if c.started {
		c.w.Write(message)
	} else {
		c.w.Refuse(e.Status, "application/xml", append([]byte(xml.Header), message...))
	}
}

// reply sends the result of a successful operation. It ignores errors: they mean that the client has gone.
func (c *call) reply(element string, result any) error {
	c.start()
	xml.NewEncoder(c.w).EncodeElement(result, xml.StartElement{Name: xml.Name{Space: "http://s3.amazonaws.com/doc/2006-03-01/", Local: element}})
	return nil
}

func (c *call) start() {
	if !c.started {
		c.started = true
		c.w.Header().Set("Content-Type", "application/xml")
		c.w.WriteHeader(http.StatusOK)
		io.WriteString(c.w, xml.Header)
	}
}

// keepAlive sends status 200 and then a space at each interval, until stop is called. S3 does the same for
// copies and completions, so clients look for an error in the body. The caller must not use c.w meanwhile.
func (c *call) keepAlive(interval time.Duration) (stop func()) {
	done := make(chan struct{})
	var sender sync.WaitGroup
	sender.Go(func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			select {
			case <-done:
				return
			case <-ticker.C:
				c.start()
				io.WriteString(c.w, " ")
				c.w.FlushError()
			}
		}
	})
	return func() {
		close(done)
		sender.Wait()
	}
}

// timestamp formats a file's time for XML, in whole seconds like Last-Modified.
func timestamp(ns int64) string {
	return time.Unix(0, ns).UTC().Format("2006-01-02T15:04:05") + ".000Z"
}

func quoted(etag string) string { return `"` + etag + `"` }
