// Package client is a node's cache of a volume and its connection to the volume's leader. It
// implements the file system that package fusefs mounts.
//
// # Terms
//
// The client holds one session with the volume's Raft group, and its leases belong to that session.
// A regular file under a write lease is changed locally. The changes are pending until a flush
// ("ship" in identifiers) commits all of the node's pending changes in one log record, so what
// survives a crash is a prefix of what the node did (P3). Names are also changed locally, under
// write leases on the directory and the target. In a directory that several nodes change, they go
// to the leader at once.
//
// A recall makes the client revoke a lease: it invalidates the kernel's caches of the inode,
// flushes, and drops its own copy. Package journal tracks pending changes. Package inodestate
// decides when a request may use an inode and sequences revocation.
//
// # Invariants
//
//   - Cached data is used only while the session is valid on this node's clock, and no kernel cache
//     timeout extends beyond that (P5).
//   - An inode that is open for writing needs a write lease, because a mapping can dirty pages
//     without notice.
//   - A request waits for a lease only while the node holds none on that inode, or to upgrade one.
//     Invalidating the kernel's caches therefore never waits for a request that waits for another
//     node.
//   - A granted lease is used at least once before its recall is answered, or never.
//
// # Lock order
//
// The ship semaphore, Client.cut, inode.mu, Client.mu, then the leaf locks. No mutex is held across
// an RPC, a block transfer or a kernel notification.
//
// # Failure
//
// If the process is killed, its successor resumes the session, provided that it starts before the
// session ends (resume.go).
//
// A session that was not renewed in time is in doubt: nothing cached under it is used until the
// leader confirms that it continues (session_expiry.go). If the leader has given other nodes files
// that have pending changes here, the session is lost. That counts as a crash of this node after
// its last flush. Before a new session opens, pending changes are set aside, the handles that made
// them get EIO, the kernel's caches are invalidated, and the jobs that run here for other nodes are
// killed. The next sync, link or rename of such a file gets EIO once.
package client
