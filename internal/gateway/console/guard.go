package console

import (
	"crypto/tls"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/gateway/httpfs"
)

// contentPolicy lets a page use only this server's files, and makes the browser refuse strings as markup or code.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// pagePolicies has the exceptions that the libraries need. Each library has a document of its own, so that no other
// page shares its exception.
var pagePolicies = map[string]string{
	// xterm.js generates style sheets and style attributes.
	"/terminal.html": strings.Replace(contentPolicy, "style-src 'self'", "style-src 'self' 'unsafe-inline'", 1),
	// noVNC decodes JPEG rectangles and sets the pointer's shape through data URLs.
	"/screen.html": strings.Replace(contentPolicy, "img-src 'self'", "img-src 'self' data:", 1),
}

// connKey finds a request's net.Conn in its context.
type connKey struct{}

func connOf(r *http.Request) net.Conn { return r.Context().Value(connKey{}).(net.Conn) }

func (s *Server) serveHTTP(w http.ResponseWriter, r *http.Request) {
	t := httpfs.Begin(w, r)
	defer t.End()
	h := t.Header()
	h.Set("Content-Security-Policy", contentPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers send a null Origin
	h.Set("Cache-Control", "no-store")
	switch {
	case !s.ownHost(r):
		writeError(t, http.StatusMisdirectedRequest, errs.E(errs.Permission, "", "", "the console does not answer to this host name").WithRemedy("use the link that unum console prints"))
	case !ownOrigin(r):
		writeError(t, http.StatusForbidden, errs.E(errs.Permission, "", "", "the console refuses requests from other origins"))
	default:
		s.routes.ServeHTTP(t, t.Request)
	}
}

// ownHost reports whether a request names this server. A foreign name that resolves to its address would make the
// console part of that name's origin. The port may differ, as it does behind a tunnel.
func (s *Server) ownHost(r *http.Request) bool {
	host := (&url.URL{Host: r.Host}).Hostname()
	configured, _, _ := net.SplitHostPort(s.cfg.Addr)
	if ip, err := netip.ParseAddr(host); err == nil && ip.IsLoopback() || strings.EqualFold(host, "localhost") {
		return true
	}
	if host != "" && strings.EqualFold(host, configured) {
		return true
	}
	if r.TLS == nil {
		return false
	}
	cert, err := s.cfg.TLS.GetCertificate(&tls.ClientHelloInfo{Conn: connOf(r)})
	return err == nil && (strings.EqualFold(host, s.cfg.Hostname(s.cfg.Self)) || cert.Leaf.VerifyHostname(host) == nil)
}

// originOf returns the origin that a request is addressed to.
func originOf(r *http.Request) string {
	if r.TLS != nil {
		return "https://" + r.Host
	}
	return "http://" + r.Host
}

// ownOrigin reports whether a request comes from the console's own page or from the user. Other sites, including
// other ports of this host, may only link to the first page.
func ownOrigin(r *http.Request) bool {
	if origin := r.Header.Get("Origin"); origin != "" && origin != originOf(r) {
		return false
	}
	switch r.Header.Get("Sec-Fetch-Site") {
	case "", "none", "same-origin":
		return true
	}
	return r.Method == http.MethodGet && r.URL.Path == "/" && r.Header.Get("Sec-Fetch-Dest") == "document"
}
