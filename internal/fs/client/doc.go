// Package client is a node's cache of the shared file system. Tree implements vfs.Tree and routes each
// request to the Client of its volume.
//
// # Terms
//
// A Client's leases belong to its session with the volume's leader. Under write leases it changes files
// and names locally. The changes are pending until a flush commits all of them in one log entry, so what
// survives a crash is a prefix of what the node did (P3). The leader changes names in directories that
// several nodes use. A recall makes the client revoke a lease: it invalidates the kernel's caches of the
// inode, flushes, and drops its own copy.
//
// # Parts
//
// Each part uses only those above it.
//
//	session.Session  the session, and requests to the leader
//	inodeTable       cached inodes
//	handleTable      open files
//	backlog          pending changes, in a journal.Journal
//	kernelCache      the kernel's cache timeouts and invalidations
//	contentCache     extents and reads
//	flusher          write-back: where a write becomes durable
//	leaseHolder      leases, recalls and takeovers, as package inodestate decides
//	nameCache        lookups and listings
//	lossRecovery     cleanup after a lost session, and the refusal of single jobs' changes
//	fileWriter       changes to files
//	namespace        changes to names
//	sweeper          eviction
//	locks.Client     file locks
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
//   - An inode with uncommitted changes is never evicted, so the journal refers to it by number.
//
// # Lock order
//
// volumeOrder.mu or backlog.turn, backlog.cut, handle.mu, inode.mu in ascending order of inodes, the session's mutex,
// backlog.mu, then the leaves: inodeTable.mu, handleTable.mu and the others. No inode's lock, and none
// after it, is held across an RPC, a block transfer or a kernel notification.
//
// # Failure
//
// If the process is killed, its successor resumes the session, provided that it starts before the
// session ends (resume.go).
//
// While the session is in doubt, nothing cached under it is used. A lost session counts as a crash of
// this node after its last flush (recovery.go). Before a new session opens, the pending changes are set
// aside, the handles that made them get EIO, the kernel's caches are invalidated, and the jobs that run
// here for other nodes are killed. The next sync, link or rename of an affected file gets EIO once.
package client
