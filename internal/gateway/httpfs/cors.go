package httpfs

import (
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

var originForm = regexp.MustCompile(`^[a-z][a-z0-9+.-]*://([a-z0-9_.-]+|\[[0-9a-f:]+\])(:[1-9][0-9]{0,4})?$`)

// ParseOrigin returns "*", or an origin in the form in which browsers send it.
func ParseOrigin(text string) (string, error) {
	origin := strings.TrimSuffix(strings.ToLower(strings.TrimSpace(text)), "/")
	switch {
	case origin != "*" && !originForm.MatchString(origin):
		return "", errs.E(errs.Invalid, "", "", "--cors %q: want * or an origin without a path or wildcard, such as https://app.example.org", text)
	case strings.HasPrefix(origin, "https:"):
		return strings.TrimSuffix(origin, ":443"), nil
	case strings.HasPrefix(origin, "http:"):
		return strings.TrimSuffix(origin, ":80"), nil
	}
	return origin, nil
}

// IsPreflight reports whether a browser asks for permission to send a request. It does so without credentials.
func IsPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" && r.Header.Get("Access-Control-Request-Method") != ""
}

// AllowOrigin reports whether the request comes from a page of one of the origins, and if so sets the CORS headers.
// They never allow credentials: a page must bring a key, and cannot use a password that the browser has stored.
func AllowOrigin(h http.Header, r *http.Request, origins []string, methods string) bool {
	h.Add("Vary", "Origin")
	switch origin := r.Header.Get("Origin"); {
	case origin == "":
		return false
	case slices.Contains(origins, "*"):
		h.Set("Access-Control-Allow-Origin", "*")
	case slices.Contains(origins, origin):
		h.Set("Access-Control-Allow-Origin", origin)
	default:
		return false
	}
	h.Set("Access-Control-Expose-Headers", "ETag, *")
	if IsPreflight(r) {
		h.Set("Access-Control-Allow-Methods", methods)
		h["Access-Control-Allow-Headers"] = r.Header.Values("Access-Control-Request-Headers") // "*" would not cover Authorization
		h.Set("Access-Control-Max-Age", "600")
	}
	return true
}
