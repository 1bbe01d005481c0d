// Package webdav serves shares by WebDAV, classes 1 and 2 of RFC 4918, with exclusive locks.
//
// Package golang.org/x/net/webdav reads and writes the XML of PROPFIND and PROPPATCH. The other methods are
// implemented here, because they must be atomic and durable.
//
// # Terms
//
// A lock is an entry in its share's lock table, which the volume stores, so it binds the gateways of all nodes.
// A pin is the fcntl lock that one node holds on a locked file, to keep programs out. A guard is the shared fcntl
// lock that a request holds on a file while it replaces, moves or deletes it.
//
// # Invariants
//
//   - Every change is durable before its status is sent.
//   - New content gets its name only when it is complete, and a target is deleted only after it has been replaced.
//   - Listings omit symbolic links, and only downloads follow them.
//   - A response that cannot be completed is broken off, so that it does not look complete.
//   - Only the lock table is accessed with more than the caller's permissions. A guard needs none on its file.
//
// # Locks
//
// handler.mu and shareLocks.mu are leaves. shareLocks.turn is held while the lock table is changed.
//
// # Failure
//
// If a node fails, its pins end, but the locks last until their timeouts. A refresh through any node pins the
// file again. A node that fails within COPY or MOVE may leave an entry whose name begins with ".unum-webdav-".
package webdav
