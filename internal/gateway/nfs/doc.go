// Package nfs serves shares over NFS 4.0 (RFC 7530), 4.1 (RFC 8881) and 4.2 (RFC 7862 and 8276). What the comments
// say of version 4.1 holds for 4.2 too.
//
// # Terms
//
//   - The pseudo root is the directory at which a client starts. It lists the shares that the client may use.
//   - A client is one incarnation of a client machine's NFS code. It keeps its state by renewing a lease.
//   - An owner is the client's name for whoever opens or locks files. A state is what one stateid stands for:
//     an owner's open of a file, or an owner's locks under such an open.
//   - The servers of a domain are the successive servers of one address. They share nothing but the volumes.
//
// # Invariants
//
//   - A handle becomes current only if its share admits the request's address and port, and every access
//     goes through that share's sharefs.View for the request's user.
//   - An operation that changes names, attributes or holes, a stable WRITE and COMMIT succeed only when the change
//     is durable.
//   - Byte-range locks exist in the volume. The server's record of them only tells whether a state holds any.
//   - No operation of a COMPOUND runs unless all of them can be decoded.
//
// # Lock order
//
// An open owner's turn, a lock owner's turn, server.mu. No I/O happens under server.mu.
//
// # Failure
//
// A request waits while its volume is unavailable, and then gets NFS4ERR_DELAY. The server stores nothing:
// its successor recognizes old client IDs as stale, and clients reclaim their opens and locks from it.
// See docs/internals/nfs.md.
package nfs
