// Package tx coordinates optimistic, serializable transactions over all volumes.
//
// # Terms
//
//   - A moment is a state of some volumes. A pin is one node's snapshot of its replicas, from which a moment is read.
//   - A cut is a moment that shows each transaction completely or not at all.
//   - The base is the cut that a transaction reads. Guards name what it has read.
//   - A prepared transaction holds the inodes that it changes: nobody else reads or changes them.
//   - The coordinator is the Manager that began a transaction. It has no durable state.
//
// # Invariants
//
//   - No two prepared transactions hold the same inode, and every writer prepares the root volume first.
//   - A transaction that holds inodes waits only for younger ones, and for those that are being applied.
//   - Guards are validated while all volumes are prepared, after the write leases on their inodes were recalled.
//   - The first outcome in the root volume's log is the decision. No volume applies anything before it.
//   - The base changes to another pin only if that has the same commits, and the same answer to every read so far.
//   - The root volume remembers a commit for as long as any volume may have to apply it.
//
// # Lock order
//
// remoteBase.mu, then base.mu. The other locks are leaves.
//
// # Failure
//
// Each volume's leader finishes the transactions whose coordinators have forgotten them, do not respond, or
// hold inodes without making progress. If a node with a pin fails, the base continues on another, and a validation starts again.
package tx
