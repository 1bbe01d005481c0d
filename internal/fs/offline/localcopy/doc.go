// Package localcopy keeps a partial copy of one volume on the local disk, accepts changes to it without a network, and
// merges them into the volume later.
//
// # Terms
//
//   - A node is a cached inode. Its ID is the number that programs see, and Remote is its number in the volume. They
//     differ for a file that was created offline or split by a conflict.
//   - A changed node or directory entry has a base: the state that the volume is presumed to have. The pending changes
//     are the difference between the two, so operations that cancel out leave nothing to send.
//   - A connected Copy follows changes that the caller makes in the volume. They are tentative until Follower.Confirm
//     says that they are durable. A disconnected Copy makes changes itself (Editor.Apply).
//   - Reintegration has two steps. The rebase compares each base with the volume, and turns conflicts into plain
//     changes, such as a new file under a conflict name. The push commits the difference.
//
// # Parts
//
// A Copy assembles the parts, and loads and saves them together. Each part uses only those that are listed before it.
// None knows the Copy, except that some are given its function for saving. The nodes are records that the parts share.
//
//   - store: the database, and which records are unsaved.
//   - chunkStore: the chunks of content, and the holds that protect them.
//   - tree: the nodes and their names as programs see them, the write buffers, and the Tick.
//   - pendingSet: the bases, whether the Copy is disconnected, and the commit that awaits its outcome.
//   - repositories: which directories are repositories, and which of those have pending changes.
//   - View: reads the tree for programs.
//   - UndoLog: the way back to the last complete state of the kept paths.
//   - Cache: the rules by which the volume's state enters the tree.
//   - Fetcher and Revalidator: ask the volume, and pass the answers to the Cache.
//   - Editor: makes this machine's changes in the tree.
//   - Follower: repeats with the Editor what the caller changes in a connected volume.
//   - Hoard: the kept paths, and their refresh.
//   - ConflictList: the unresolved conflicts.
//   - Evictor: drops what is unused, and deletes garbage.
//   - Reintegrator: the refused changes, and the passes. Its rebaser rewrites the changes, and its committer sends them.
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
// Copy.merging, then Copy.mu, then the leaves store.open and hoardWalk.reportsMu.
//
// Copy.mu guards all parts and all nodes, because one change concerns several parts, and a save must not find it half
// done. It is never held while the Copy waits for the network. Exported methods take it, and so do the functions that ask
// the volume or say so. The other methods of a part expect the caller to hold it, except that held content can be read
// without it.
//
// # Failure
//
// A change that the volume refuses stays pending and does not hold up independent ones. Damaged content is dropped if
// the volume has it, and reads as an error otherwise.
package localcopy
