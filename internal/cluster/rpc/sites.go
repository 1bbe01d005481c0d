package rpc

import (
	"context"
	"crypto/tls"
)

// SiteProtocol is the ALPN name of connections from other clusters. Its version is independent of the nodes' protocol.
const SiteProtocol = "unum-site/1"

// SiteHandler takes the connections of other clusters, which share the node's port.
type SiteHandler interface {
	// SiteTLS returns the configuration for a server name.
	SiteTLS(serverName string) (*tls.Config, error)
	// ServeSite serves a connection. Until it calls known, the connection has a deadline and counts as a handshake.
	ServeSite(ctx context.Context, conn *tls.Conn, known func())
}

// HandleSites sets the SiteHandler. Without one, other clusters are refused.
func (e *Endpoint) HandleSites(h SiteHandler) { e.sites.Store(&h) }
