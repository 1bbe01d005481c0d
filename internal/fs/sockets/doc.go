// Package sockets connects Unix stream sockets in the shared file system across nodes.
//
// # Terms
//
//   - A socket file's origin names the node on which it was bound. It is a private extended attribute.
//   - A bridge is the daemon's listener for a socket file of another node. The lookup that precedes each connect(2)
//     probes the server, and opens or closes the bridge. Each connection to a bridge gets an RPC tunnel to the origin,
//     whose daemon connects to the server.
//   - A forwarding socket's origin also has a path outside the shared file system. Nothing is bound to such a file, so
//     even its own node uses a bridge. It works only until its job ends.
//
// # Invariants
//
//   - A socket file's origin never changes.
//   - The kernel caches the name of a socket file only if it was bound on this node.
//   - The daemon connects and writes to a server with the caller's IDs, and to a caller with those of the file's owner.
//   - No lookup is counted while the layer waits, because a recall waits until the kernel knows the inode.
//
// # Lock order
//
// Service.mu is a leaf.
//
// # Failure
//
// A server counts as alive until its node denies that or is gone (Config.Gone). Meanwhile connect succeeds, and the
// connection waits for the node. A connection that cannot be made or that breaks is closed, as if the peer had died,
// and the cause is logged. Bridges and connections end with the daemon; the next lookup opens a new bridge.
package sockets
