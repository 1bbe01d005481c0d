// Package block replicates the blocks of all volumes across the storage nodes and serves them to
// every node.
//
// # Terms
//
//   - A block is at most ids.MaxBlock immutable bytes. Its name is their BLAKE3 hash, keyed with
//     one key for all volumes (Config.Key).
//   - A block's replicas are the storage nodes that package placement assigns to it. The volume's
//     copy count says how many there are.
//   - A block is durable when it has as many copies as make a majority of the storage voters
//     (Config.Votes, Need), capped by the copy count. With two storage voters and a witness, one
//     copy suffices while the other node is dead.
//   - Repair fetches copies that this node should have but lacks. It starts with the blocks that
//     have the fewest copies (repair_priority.go) and slows down while programs use the file system
//     (repair_throttle.go).
//   - A storage node records which volumes claim each piece (package claims). It follows the
//     volumes' block journals (follow.go, journal.go) to learn what it lacks and what it may
//     collect (collect.go, unknown.go), and reads no metadata replica.
//   - In a striped volume, conversion (convert.go) gives cold blocks K+M shards, which replace
//     their copies. A piece is a copy or a shard. See docs/internals/erasure-coding.md.
//
// Client provides Put and Get. On a storage node it also runs repair and handles "block.put",
// "block.get" and "block.has".
//
// # Invariants
//
//   - Get returns bytes that match the name, or an error.
//   - When Put returns nil, the block is durable: the required number of nodes have synced it.
//   - No block is stored or sent unless it matches its name.
//   - A piece of a referenced block is dropped only after all designated nodes have confirmed
//     theirs: TestNeverFewerCopies, TestStripesKeepRedundancy.
//   - A piece is claimed before it is written or confirmed, and dropped only after the release of
//     its last claim is durable.
//   - Memory is bounded: the cache and the copies in flight to slow replicas by bytes, and repair
//     by the number of names.
//
// # Lock order
//
// Client.mu, then tasks.mu or cache.mu. journals.saving, then journals.mu or collector.mu. The lock
// of the claims, then repair.mu, then collector.mu. None is held across an RPC or a sync.
//
// # Failure
//
// A dead replica does not delay a put once enough other nodes have the block. It later finds the
// block in the volume's journal and fetches it. An unresponsive peer delays a get by 200 ms.
// A peer that sends wrong bytes is skipped and counted. A damaged local copy is dropped, counted
// and replaced from a good one by whichever notices it: a get, a peer's get or repair.
package block
