package registry

import (
	"net"
	"net/http"
	"strings"
)

// The library refuses a token service at a private address, unless that is the registry's own with the same port.
// The user has named the registry's machine, so its other ports are as acceptable as they are with a host name.
// The guard therefore shows such a service to the library under an alias.

// ownAlias stands for the registry's address. It never reaches a resolver.
const ownAlias = "registry-address.invalid"

// aliasRealm rewrites a challenge whose token service has the registry's address.
func (g *guard) aliasRealm(h http.Header) {
	if g.address == "" {
		return
	}
	g.aliases.Store(ownAlias, g.address)
	challenges := h.Values("WWW-Authenticate")
	for i := range challenges {
		for _, start := range []string{`realm="http://`, `realm="https://`} {
			for _, end := range []string{":", "/", `"`} {
				challenges[i] = strings.Replace(challenges[i], start+g.address+end, start+ownAlias+end, 1)
			}
		}
	}
}

// unalias replaces an alias in a request by its address.
func (g *guard) unalias(req *http.Request) *http.Request {
	if address, ok := g.aliases.Load(req.URL.Hostname()); ok {
		req = req.Clone(req.Context())
		req.Host, req.URL.Host = "", strings.Replace(req.URL.Host, req.URL.Hostname(), address.(string), 1)
	}
	return req
}

// addressOf returns a host's IP address as in a URL, or "" for a name.
func addressOf(hostname string) string {
	if net.ParseIP(hostname) == nil {
		return ""
	}
	return strings.TrimSuffix(net.JoinHostPort(hostname, ""), ":")
}
