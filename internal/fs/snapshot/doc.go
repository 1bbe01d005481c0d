// Package snapshot shows the snapshots of the volumes as files: .snapshot in the root of each
// volume has a directory for each of them.
//
// # Words
//
// A past volume is a snapshot as it is shown, or the list of a volume's snapshots. It has a
// number of its own, which no volume has; so its inodes have other numbers than
// the live files. A node gives such a number when the kernel first asks, and never again: what
// the kernel knows by it stays true.
//
// # Invariants
//
//   - The name .snapshot is in no listing, and gives way to a file that has it: who calls
//     this package has looked for that before.
//   - What lies in a snapshot never changes. So the kernel keeps all of it for long, and there
//     are no leases: this node's replica of the volume's metadata answers.
//   - The list of snapshots is kept by nobody. What this replica does not have is missing only if
//     it is still so behind a barrier: another node may just have made it.
//   - A file is read only as long as its snapshot is there; what is left of one that is being
//     deleted is not shown.
//   - The numbers outlive the process, in fusefs.Memory. Handles and places in a listing mean
//     the same to the next one, for they can be found anew.
//
// # Failure
//
// All that waits ends in bounded time. What a deleted snapshot had is stale: ESTALE.
//
// # Locks
//
// Tree.mu and listing.mu are leaves, but that listing.mu is held while a directory is read.
package snapshot
