package dest

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
)

// Garage and Backblaze B2 report an exhausted limit as AccessDenied, and give the cause only in the message.
var (
	trafficCapMessage = regexp.MustCompile(`(?i)\b(download|transaction)\b.* cap exceeded`)
	fullMessage       = regexp.MustCompile(`(?i)\bquota (is )?(reached|exceeded)|cap exceeded`)
)

// refusal classifies an error reply. It shows only the code, because messages can repeat the request's headers.
func refusal(reply *http.Response) error {
	var body struct{ Code, Message string }
	_ = xml.NewDecoder(io.LimitReader(reply.Body, maxReply)).Decode(&body) // a proxy's reply has no code
	status, code := reply.StatusCode, body.Code
	answer := fmt.Sprintf("the server answered %d %.64s", status, printable.String(cmp.Or(code, http.StatusText(status))))
	refused := func(class errs.Class, cause, remedy string) error {
		e := errs.E(class, "", "", "%s%s", cause, answer)
		e.Remedy = remedy
		return e
	}
	switch {
	case code == "NoSuchKey":
		return refused(errs.NotFound, "", "")
	case code == "NoSuchBucket":
		return refused(errs.Invalid, "", "create the bucket first")
	case code == "RequestTimeTooSkewed":
		return refused(errs.Invalid, "", "set this machine's clock")
	case code == "InvalidObjectState": // not a class of damage, because the data is intact
		return refused(errs.Permission, "the object is in archive storage: ",
			"restore the objects with the provider's tools, and exclude the backups from the lifecycle rule that archives them")
	case status == http.StatusForbidden && trafficCapMessage.MatchString(body.Message):
		return refused(errs.Permission, "the account's cap on downloads or requests is reached: ", "raise the cap at the provider")
	case status == http.StatusInsufficientStorage || strings.Contains(code, "QuotaExceeded") || status == http.StatusForbidden && fullMessage.MatchString(body.Message):
		return refused(errs.NoSpace, "the bucket is full: ", "raise its quota")
	case status == http.StatusForbidden || status == http.StatusUnauthorized:
		return refused(errs.Unauthorized, "", "check the access key, and that its policy allows this request")
	case status == http.StatusProxyAuthRequired:
		return refused(errs.Unauthorized, "", remedyProxy)
	case status == http.StatusPreconditionFailed:
		return refused(errs.Exists, "the object exists: ", "")
	case status == http.StatusNotImplemented:
		return refused(errs.NotSupported, "", "check AWS_ENDPOINT_URL")
	case transientStatus(status), code == "RequestTimeout", code == "ConditionalRequestConflict", code == "OperationAborted":
		return refused(errs.Unavailable, "", "")
	}
	return refused(errs.Invalid, "", "check AWS_ENDPOINT_URL and AWS_REGION")
}

func transientStatus(status int) bool {
	return status >= http.StatusInternalServerError || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout
}

const remedyProxy = "check the proxy's address, user and password, and that it allows this endpoint"

// proxyDenial is a proxy's lasting refusal to connect to the bucket.
type proxyDenial int

func (status proxyDenial) Error() string {
	return fmt.Sprintf("the proxy answered %d %s", int(status), http.StatusText(int(status)))
}

func proxyRefusal(_ context.Context, _ *url.URL, _ *http.Request, reply *http.Response) error {
	if status := reply.StatusCode; status == http.StatusProxyAuthRequired || status == http.StatusForbidden {
		return proxyDenial(status)
	}
	return nil
}

// unreachable classifies a failure to get a reply. An unknown host may pass, because a lost uplink looks the same.
func (b *Bucket) unreachable(err error) error {
	switch {
	case errors.As(err, new(*tls.CertificateVerificationError)):
		return errs.E(errs.Unauthorized, "", b.url.Host, "%v", err).WithRemedy("add the server's CA certificate to this machine's trust store")
	case errors.As(err, new(proxyDenial)):
		return errs.E(errs.Unauthorized, "", b.url.Host, "%v", err).WithRemedy(remedyProxy)
	case errors.Is(err, http.ErrSchemeMismatch) || errors.As(err, new(tls.RecordHeaderError)):
		return errs.E(errs.Invalid, "", b.url.Host, "%v", err).WithRemedy("check the scheme and the port of AWS_ENDPOINT_URL")
	}
	return errs.E(errs.Unavailable, "", b.url.Host, "%v", err)
}
