// Package sigv4 verifies requests that are signed with AWS Signature Version 4, as S3 uses it.
//
// A server calls Parse, finds the secret of Signature.KeyID, calls Verify, and then reads the payload
// only through Signature.Body. The payload is authentic once Body has returned io.EOF, not before.
// Signatures for any region are valid. The package reads no clock and does no I/O of its own.
package sigv4

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	// maxSkew is how far a client's clock may differ from the server's. It is S3's limit.
	maxSkew = 15 * time.Minute
	// maxExpires is the longest life of a presigned URL. It is S3's limit.
	maxExpires = 7 * 24 * time.Hour

	algorithm  = "AWS4-HMAC-SHA256"
	timeFormat = "20060102T150405Z"
)

// Error is a refusal, with the status and the error code that S3 uses for it.
type Error struct {
	Status        int
	Code, Message string
}

// Error returns the code and the message.
func (e *Error) Error() string { return e.Code + ": " + e.Message }

func bad(code, format string, args ...any) *Error {
	return &Error{http.StatusBadRequest, code, fmt.Sprintf(format, args...)}
}

func denied(code, format string, args ...any) *Error {
	return &Error{http.StatusForbidden, code, fmt.Sprintf(format, args...)}
}

// ErrUnsigned is the error of Parse for a well-formed request without any signature.
var ErrUnsigned error = denied("AccessDenied", "The request is not signed. Create a key with `unum key create`.")

// Signature is what a request claims about its sender and its payload.
type Signature struct {
	KeyID string
	// Query holds the request's parameters, without those of a presigned URL's signature.
	Query url.Values

	request *http.Request
	query   string   // in canonical form
	headers []string // the names of the signed headers
	scope   string   // date/region/service/aws4_request
	time    time.Time
	expires time.Duration // 0 unless presigned
	payload string        // a hash, or the name of a framing
	value   string
	key     []byte // set by Verify
}

// Parse reads the signature from the Authorization header or from a presigned URL.
func Parse(r *http.Request) (*Signature, error) {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, bad("InvalidURI", "The query string is not correctly percent-encoded.")
	}
	s := &Signature{Query: query, request: r, query: canonicalQuery(query)}
	header := r.Header.Get("Authorization")
	switch {
	case header != "" && query.Has("X-Amz-Algorithm"):
		err = bad("InvalidArgument", "The request has a signature both in its header and in its URL.")
	case strings.HasPrefix(header, algorithm+" "):
		err = s.parseHeader(header[len(algorithm):])
	case query.Get("X-Amz-Algorithm") == algorithm:
		err = s.parseQuery()
	case header != "", query.Has("X-Amz-Algorithm"), query.Has("AWSAccessKeyId"):
		// Clients recognise this wording and switch to version 4.
		err = bad("InvalidRequest", "The authorization mechanism you have provided is not supported. Please use AWS4-HMAC-SHA256.")
	default:
		err = ErrUnsigned
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

func (s *Signature) parseHeader(list string) (err error) {
	fields := map[string]string{}
	for field := range strings.SplitSeq(list, ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(field), "=")
		fields[name] = value
	}
	h := s.request.Header
	if date := h.Get("X-Amz-Date"); date != "" {
		s.time, err = time.Parse(timeFormat, date)
	} else {
		s.time, err = http.ParseTime(h.Get("Date"))
	}
	if err != nil {
		return denied("AccessDenied", "The request needs a valid x-amz-date or Date header.")
	}
	if s.payload = h.Get("X-Amz-Content-Sha256"); s.payload == "" {
		return bad("InvalidRequest", "The request needs an x-amz-content-sha256 header.")
	}
	return s.setFields("AuthorizationHeaderMalformed", fields["Credential"], fields["SignedHeaders"], fields["Signature"])
}

func (s *Signature) parseQuery() (err error) {
	const code = "AuthorizationQueryParametersError"
	take := func(name string) string {
		defer s.Query.Del(name)
		return s.Query.Get(name)
	}
	take("X-Amz-Algorithm")
	if s.time, err = time.Parse(timeFormat, take("X-Amz-Date")); err != nil {
		return bad(code, "X-Amz-Date must have the form %s.", timeFormat)
	}
	seconds, err := strconv.ParseInt(take("X-Amz-Expires"), 10, 32)
	if s.expires = time.Duration(seconds) * time.Second; err != nil || s.expires <= 0 || s.expires > maxExpires {
		return bad(code, "X-Amz-Expires must be between 1 and %d seconds.", maxExpires/time.Second)
	}
	s.payload = cmp.Or(take("X-Amz-Content-Sha256"), unsigned)
	if err := s.setFields(code, take("X-Amz-Credential"), take("X-Amz-SignedHeaders"), take("X-Amz-Signature")); err != nil {
		return err
	}
	if slices.Contains(s.headers, "x-amz-content-sha256") {
		s.payload = s.request.Header.Get("X-Amz-Content-Sha256")
	}
	return nil
}

func (s *Signature) setFields(code, credential, headers, value string) error {
	s.KeyID, s.scope, _ = strings.Cut(credential, "/")
	s.headers, s.value = strings.Split(headers, ";"), value
	day := s.time.Format("20060102")
	scope := strings.Split(s.scope, "/")
	if s.KeyID == "" || len(scope) != 4 || scope[0] != day || scope[2] != "s3" || scope[3] != "aws4_request" {
		return bad(code, "The credential must have the form KEY/%s/REGION/s3/aws4_request.", day)
	}
	// A repeated name would multiply the text to be hashed.
	slices.Sort(s.headers)
	if s.headers = slices.Compact(s.headers); !s.signs("host") || value == "" {
		return bad(code, "The request needs a signature, which must cover the host header.")
	}
	// Otherwise the holder of a presigned URL could add x-amz-copy-source and read any object.
	for name := range s.request.Header {
		if name = strings.ToLower(name); strings.HasPrefix(name, "x-amz-") && name != "x-amz-content-sha256" && !s.signs(name) {
			return denied("AccessDenied", "The header %q is not signed.", name)
		}
	}
	return nil
}

func (s *Signature) signs(header string) bool {
	_, found := slices.BinarySearch(s.headers, header)
	return found
}

// Verify checks that the holder of secret signed the request, and that the signature is valid at now.
func (s *Signature) Verify(secret string, now time.Time) error {
	key := []byte("AWS4" + secret)
	for part := range strings.SplitSeq(s.scope, "/") {
		key = mac(key, part)
	}
	// Most clients sign the canonical form of the path, and some the form that they send.
	u := s.request.URL
	if !s.matches(key, EscapePath(u.Path)) && !s.matches(key, u.EscapedPath()) {
		return denied("SignatureDoesNotMatch", "The signature is wrong. Check the key's secret, and that the method, path and headers are those that were signed.")
	}
	switch age := now.Sub(s.time); {
	case age < -maxSkew, s.expires == 0 && age > maxSkew:
		return denied("RequestTimeTooSkewed", "The request is dated %s, but the server's time is %s.",
			s.time.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case s.expires != 0 && age > s.expires:
		return denied("AccessDenied", "Request has expired.")
	}
	s.key = key
	return nil
}

func (s *Signature) matches(key []byte, path string) bool {
	h := sha256.New()
	fmt.Fprintf(h, "%s\n%s\n%s\n", s.request.Method, cmp.Or(path, "/"), s.query)
	for _, name := range s.headers {
		fmt.Fprintf(h, "%s:%s\n", name, canonicalHeader(s.request, name))
	}
	fmt.Fprintf(h, "\n%s\n%s", strings.Join(s.headers, ";"), s.payload)
	return s.signed(key, s.value, algorithm, hex.EncodeToString(h.Sum(nil)))
}

// signed reports, in constant time, whether value is the signature of a string to sign.
func (s *Signature) signed(key []byte, value, kind string, lines ...string) bool {
	text := strings.Join(append([]string{kind, s.time.Format(timeFormat), s.scope}, lines...), "\n")
	return hmac.Equal([]byte(value), hex.AppendEncode(nil, mac(key, text)))
}

func mac(key []byte, text string) []byte {
	h := hmac.New(sha256.New, key)
	h.Write([]byte(text))
	return h.Sum(nil)
}

func canonicalHeader(r *http.Request, name string) string {
	values := slices.Clone(r.Header.Values(name))
	switch { // net/http removes these from the header
	case name == "host":
		return r.Host
	case name == "transfer-encoding":
		return strings.Join(r.TransferEncoding, ",")
	case name == "expect" && values == nil:
		return "100-continue"
	}
	for i, v := range values {
		values[i] = strings.Join(strings.FieldsFunc(v, func(c rune) bool { return c == ' ' || c == '\t' }), " ")
	}
	return strings.Join(values, ",")
}

func canonicalQuery(query url.Values) string {
	var pairs [][2]string
	for name, values := range query {
		for _, v := range values {
			if name != "X-Amz-Signature" {
				pairs = append(pairs, [2]string{escape(name), escape(v)})
			}
		}
	}
	slices.SortFunc(pairs, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	joined := make([]string, len(pairs))
	for i, p := range pairs {
		joined[i] = p[0] + "=" + p[1]
	}
	return strings.Join(joined, "&")
}

func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

// EscapePath percent-encodes all bytes but the slash and the unreserved characters of RFC 3986.
func EscapePath(s string) string { return strings.ReplaceAll(escape(s), "%2F", "/") }
