package registry

import (
	"context"
	"encoding/hex"
	"net"
	"net/http"
	"net/netip"
	"slices"
)

// The library refuses a redirect to a private address, so that a public registry cannot reach into the user's network. A
// registry that is itself private often keeps its blobs in a bucket at such an address. The guard shows that address to
// the library under an alias.

// awsMetadata is private by its prefix, but serves a machine's credentials, like the link-local addresses.
var awsMetadata = netip.MustParseAddr("fd00:ec2::254")

// mayRedirect reports whether a registry with these addresses may send its clients to another address.
func mayRedirect(registry []netip.Addr, to netip.Addr) bool {
	if to = to.Unmap(); len(registry) == 0 || to == awsMetadata || !to.IsPrivate() && !to.IsLoopback() {
		return false
	}
	return !slices.ContainsFunc(registry, func(from netip.Addr) bool {
		return !from.IsLoopback() && (!from.IsPrivate() || to.IsLoopback())
	})
}

// aliasRedirect rewrites the registry's own redirect to an address that mayRedirect allows.
func (g *guard) aliasRedirect(ctx context.Context, req *http.Request, resp *http.Response) {
	location, err := resp.Location()
	if err != nil || req.URL.Hostname() != g.hostname || location.Hostname() == g.hostname {
		return
	}
	to, err := netip.ParseAddr(location.Hostname())
	if err != nil || to.Zone() != "" {
		return
	}
	if registry, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", g.hostname); !mayRedirect(registry, to) {
		return
	}
	alias, port := "storage-"+hex.EncodeToString(to.AsSlice())+".invalid", location.Port()
	g.aliases.Store(alias, addressOf(location.Hostname()))
	if location.Host = alias; port != "" {
		location.Host += ":" + port
	}
	resp.Header.Set("Location", location.String())
}
