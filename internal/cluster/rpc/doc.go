// Package rpc carries calls, casts and streams between nodes over mutual TLS, on one port per node.
//
// # Terms
//
// A call is a request with one response. A cast is a one-way message: it may be lost, but casts from
// one node to another are handled one at a time and in order. A stream is a byte connection with
// half close. An Endpoint is a node's end of all three. A link is one TLS connection, on which the
// dialling node sends calls. Two nodes have up to four links in each direction, called lanes and
// opened on first use: small calls, bulk calls (so that blocks do not delay small calls), casts, and
// streams (multiplexed by yamux). ALPN selects the lane. An additional protocol, join, serves
// machines that have no certificate. A link is pinged only while it is in use, and its dialler closes it
// after an idle minute.
//
// A link between two nodes that are not clients begins with greetings, which tell a node from a copy of its disk; see
// greeting.go.
//
// A tunnel is a TLS connection that belongs to one user of the endpoint, who bounds their number. It
// shares no queue with the lanes, and ends when its peer has had no call link for three seconds.
//
// A client node only dials. It keeps a call link to some storage nodes, and to any that it uses. That link also
// carries that node's
// calls to it. Casts and streams do not reach a client.
//
// # Invariants
//
//   - Nothing is read from a peer without a cluster certificate for an allowed node, except one
//     bounded frame on a join connection. A SiteHandler authenticates its own peers.
//   - A link's reader never waits for a call's handler, and those of casts do not block, so pings are answered while the process runs.
//   - Every queue is bounded. A call waits for space until its deadline, a cast is refused if there
//     is none, and a peer with more outstanding calls than the protocol allows gets class Busy.
//   - Every call has a deadline, which is sent as a duration and cancels the handler's context.
//
// # Locks
//
// lane.mu precedes link.mu, queue.mu, rawConn.mu and Endpoint.smu; all others are leaves. No lock is held during a
// callback or blocking I/O, except rawConn.mu during the writes that it orders (closing the connection
// interrupts them).
//
// # Failure
//
// A peer that ignores pings for two seconds is considered dead: its links are closed and their calls
// fail with class Unavailable. The next call redials, at most once a second for an unresponsive peer.
// While a peer is known to be down, calls to it fail almost immediately. A call that failed with
// Unavailable or Timeout may or may not have been executed. A stream that ends without being closed
// by its writer returns io.ErrUnexpectedEOF. The timeouts of a client node's links grow with the
// round-trip time, and it redials twice a second without waiting for a call.
package rpc
