// Package socket implements the daemon's Unix socket, which carries requests from
// local programs and the daemon's answers.
//
// The socket serves two protocols, distinguished by a connection's first byte.
// HTTP/2 connections go to package control/api, which serves most requests. The
// frame protocol serves those that need descriptor passing and a fast start:
// running a command, and fetching the daemon's executable. The front end imports
// this package for `unum run`, so it must have few dependencies.
//
// Terms: a request is a verb, which names the operation, and its argument bytes. An
// answer is a sequence of messages, some with open descriptors, that ends with
// success or one error. Arguments and messages are opaque to this package.
//
// The caller's identity comes from the kernel (SO_PEERCRED and SO_PEERGROUPS at
// connect time), never from the request. Every user may connect.
//
// The wire format of a frame is
//
//	[length u32, big endian, of all that follows][type u8][payload]
//
// Descriptors are attached to the first byte of their frame. Only the daemon sends
// them: closing a descriptor received from a user could block on a file system
// that the user serves, and so prevent the daemon from exiting.
//
// Invariants: a frame above MaxFrame (64 KiB for a client's message) or of an
// unknown type closes the connection before memory is allocated for it. So does a
// second request while one is being served. For both protocols, the number of
// connections is limited in total and per user, and a connection that sends nothing
// is closed.
//
// Lock order: Server.mu and Conn.mu are leaves.
//
// On failure: if no daemon listens on the path, the error has class Unavailable and
// a remedy. Losing the daemon during a request is also Unavailable. When a client
// disconnects, the context of its request is canceled.
package socket
