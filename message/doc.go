// Package message passes messages between the programs of a Unum cluster, through groups and ports.
//
// A group delivers every message to all its readers, in one order. A port is a bounded queue with one receiver.
// Both are files in /unum, and a [Channel] is an open one. A message is durable when Send returns.
//
//	port, err := message.Open(ctx, "/unum/jobs.port")
//	...
//	reply, err := port.Call(ctx, message.Message{Data: []byte("hello")})
//
// # Permissions
//
// The file's permissions apply: reading allows receiving, and writing allows sending. Joining, acknowledging, asking
// and replying need both. A [Right] gives access to somebody who has no permissions at all.
//
// # Failure
//
// All methods continue through the failure of other nodes, a restart of the daemon and the migration of this
// program, and never deliver a message twice in doing so. They give up when their context ends or an outage outlasts
// the cluster's patience. An error of Send, Call or Ask means that the message was not sent, unless it is [ErrUnknown].
//
// The package reaches the daemon through the socket named by UNUM_SOCKET, by default /run/unum/unum.sock.
package message
