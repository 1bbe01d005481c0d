// Package shares serves the cluster's shares on a storage node, and implements the Shares service of the
// control API.
//
// # Terms
//
// The table is this node's copy of the shares in the cluster state. A port is the one listening socket of a
// protocol, on all addresses. An endpoint is a floating address, or all of the node's own addresses together.
// Each endpoint runs its own server for each protocol, and a port routes a connection to it by the address
// that the client dialled.
//
// # Invariants
//
//   - A port is open only while a share needs its protocol.
//   - A connection to a floating address reaches only that address's shares, and only while this node holds
//     the address. Its connections close before the address moves.
//   - A share's Removed channel closes before the server that it leaves without shares is stopped.
//   - A share's Replaced channel closes after the table has its new settings.
//   - An access key is checked after a read barrier, so no node accepts a revoked one. Its secret is derived
//     when it is needed, and never stored. A request without a key passes the same barrier.
//
// # Lock order
//
// Service.loading, port.mu and listener.mu are leaves.
//
// # Failure
//
// A share that cannot be served never stops the daemon. The service keeps trying, and reports the cause to
// the health monitor and to unum share list.
package shares
