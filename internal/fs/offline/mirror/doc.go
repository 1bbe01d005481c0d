// Package mirror keeps a partial copy of one volume on the local disk, accepts changes to it without a network, and
// merges them into the volume later.
//
// # Terms
//
//   - A node is a cached inode. Its ID is the number that programs see, and Remote is its number in the volume. They
//     differ for a file that was created offline or split by a conflict.
//   - A changed node or directory entry has a base: the state that the volume is presumed to have. The pending changes
//     are the difference between the two, so operations that cancel out leave nothing to send.
//   - A connected Mirror follows changes that the caller makes in the volume (Follow). They are tentative until Confirm
//     says that they are durable. A disconnected Mirror makes changes itself (Apply).
//   - Reintegration has two steps. The rebase compares each base with the volume, and turns conflicts into plain
//     changes, such as a new file under a conflict name. The push commits the difference.
//
// # Invariants
//
//   - A commit that overwrites or removes a file is conditional on its base. A race with another node therefore costs
//     another pass, never data.
//   - Changed content is stored whole on this disk, and refers to no block of the cluster.
//   - The disk holds the state of one instant, so a crash preserves a prefix of the changes.
//   - A commit's effects are on disk before it is sent. No further commit is sent, and no name is cached, until its
//     outcome is known.
//   - Whatever replaces a kept name or version by another node's tells the UndoLog first.
//   - The cached directories form no cycle, and each has at most one name.
//
// # Lock order
//
// Mirror.merging, then Mirror.mu, which is never held during a call of the Remote.
//
// # Failure
//
// A change that the volume refuses stays pending and does not hold up independent ones. Damaged content is dropped if
// the volume has it, and reads as an error otherwise.
package mirror
