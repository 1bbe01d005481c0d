// Package tx coordinates optimistic, serializable transactions over all volumes.
//
// # Terms
//
//   - The base is the moment of the local replicas that a transaction reads. Guards name what it has read.
//   - A cut is a moment of the local replicas that shows each transaction completely or not at all.
//   - A prepared transaction holds the inodes that it changes: nobody else reads or changes them.
//   - The coordinator is the Manager that began a transaction. It has no durable state.
//
// # Invariants
//
//   - A volume has at most one prepared transaction, and every writer prepares the root volume first.
//   - Guards are validated while all volumes are prepared, after the write leases on their inodes were recalled.
//   - The first outcome in the root volume's log is the decision. No volume applies anything before it.
//   - The root volume remembers a commit for as long as any volume may have to apply it.
//
// # Lock order
//
// Tx.mu is the only lock.
//
// # Failure
//
// Each volume's leader finishes the transactions whose coordinators have forgotten them, do not respond, or
// hold inodes without making progress.
package tx
