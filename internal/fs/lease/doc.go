// Package lease implements the lease table with which a volume's leader decides who may cache which
// inode.
//
// The table is pure logic: it takes requests and the time, and returns effects (replies and recalls
// to send). It does no I/O, reads no clock, starts no goroutine and takes no lock. The caller
// locks, and sends the effects in order after unlocking.
//
// # Terms
//
//   - A lease is a session's right to cache one inode: Read (shared) or Write (exclusive). It has
//     no timeout of its own and lasts until it is released or relinquished, or its session ends.
//   - A grant is one issue of a lease. A table never reuses its seq.
//   - A recall asks the holder of a grant to return it. There is one per grant.
//   - A claim is the leader's own hold on a set of inodes during a mutation. Claims may overlap
//     each other, but not a lease.
//   - A ticket is the caller's number for a request, unique for the life of the table.
//   - The trail lists recently changed names, for sessions that had cached their directories.
//   - An opener is a session that has an inode open without a lease.
//
// # Invariants
//
//   - A Write lease excludes every other lease on the inode. An active claim excludes all leases.
//   - Requests queue per inode in arrival order, and a claim joins all its queues at once. Every
//     wait is therefore for an earlier arrival, which rules out deadlock.
//   - While a Write request or a claim waits, new Read requests get NotNow, so writers do not
//     starve. Later claims may pass a waiting claim; leases may not.
//   - Each ticket gets exactly one reply (Granted, Claimed, NotNow or Gone), or none if it is
//     cancelled.
//   - Effects depend only on the calls, never on map order.
//
// # Client obligations
//
// Replies and recalls may be reordered in transit, so a client orders them by seq. For each inode
// it remembers the highest seq that it has returned, ignores a Granted that is not above it, and
// keeps the higher of two Granted. A recall may arrive before its grant; once the recall is
// answered, that grant is void. A recall older than the current grant is ignored. NotNow says
// nothing about a lease that the session already holds. NoteOpen and Closed for one inode and
// session must reach the table in order. HadOpen, which accompanies a returned lease, may be late.
//
// # Failure
//
// Overdue reports holders that do not answer a recall. The caller ends their sessions and calls
// SessionEnded, which unblocks the waiters. A holder that answers
// and cannot release its lease yet is not overdue; see Defer. Leases granted by an earlier leader are the caller's
// concern: it waits for the old sessions or starts with an empty table.
package lease
