// Package proxy opens the public ports of all services on this node, and connects each client to a replica, a healthy one if possible.
// It also connects the services of an application to each other, and competes for floating addresses.
//
// # Terms
//
// A session is a client's connection. A target is a replica behind one port. A leg is a connection to a
// target: a socket if the replica is local, and otherwise a tunnel to its node. A flow is the UDP counterpart of a
// session. A peer is a client in one of the service's private networks.
//
// # Invariants
//
//   - No byte is read from a client before a replica has accepted, and none is sent to two replicas.
//   - A service that publishes port 80 or 443 gets no HTTP/1 request or TLS handshake for a host name.
//   - Every connection to a replica passes through the replica's node, which alone checks its health and counts it.
//   - A peer is identified by the namespace that it sends from, never by the source of its packets.
//   - A session changes its leg only between two HTTP exchanges, or before the first byte.
//   - An end of file is passed on only if the other side sent one. Any other end is a reset, also if the daemon dies.
//   - A planned restart loses and repeats no byte: a connection continues in the next daemon, or is reset.
//
// # Locks
//
// A stream's locks precede Proxy.mu, which precedes port.mu. All others are leaves. Only a stream's and a
// resumable's are held while waiting for the network.
//
// # Failure
//
// The proxy needs no majority; it works with the last table that it has. A port that cannot be opened is reported
// and retried. Connections beyond the limits are reset.
package proxy
