// Package api is the control API: the gRPC services, defined in its .proto files, that
// the daemon offers to local programs on the socket of package socket.
//
// Terms: Failure is the wire form of an errs.Error. The peer is the process at the
// other end of the connection, as identified by the kernel.
//
// A part of the daemon implements a service and registers it with Server. Package
// socket passes Server the connections that begin with the HTTP/2 preface. Peer(ctx)
// returns the caller. The access table defines who may call each method; a method
// that is not in the table is treated as unknown.
//
// Invariants: a request above MaxRequest, a header list above 16 KiB, or more than
// 32 concurrent calls end the call or the connection before memory is allocated for
// them. A connection without a call, or a call without its first message, is closed
// after ten seconds. Strings are valid UTF-8; Text ensures this.
//
// Lock order: Client.mu is a leaf; Server has no lock.
//
// On failure: every error is an errs.Error at both ends, with class, text and
// remedy. When the daemon stops, calls fail with class Unavailable and the handlers'
// contexts are canceled.
package api
