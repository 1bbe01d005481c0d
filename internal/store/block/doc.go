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
//   - In a striped volume, cold blocks get K+M shards, which replace their copies. A piece is a
//     copy or a shard. See docs/internals/erasure-coding.md.
//   - A claim records that a volume needs a piece on this node (package claims). A want is a claim
//     on a piece that is missing.
//
// # Parts
//
// New assembles a Store from the parts below, and Store.Run runs their loops. Each part owns its
// state, and uses only parts that are listed before it. All share the configuration (env), and
// several share the counters activity and damage.
//
// What is to be done:
//
//   - collectSchedule (collect_schedule.go) decides when each volume is collected.
//   - repairList (repair_list.go) queues the wants that repair is working on.
//
// This node's pieces:
//
//   - Ledger (ledger.go) makes every change to the claims, and updates those two accordingly.
//   - localStore (local.go) writes and reads pieces, and has damaged ones replaced.
//   - server (serve.go, serve_ranges.go) answers the peers' gets and requests for confirmation.
//   - receiver (serve_put.go) stores the peers' puts, and forwards large blocks to the next holder.
//
// The cluster's pieces:
//
//   - Client is a reader (get.go) and a writer (put.go), which share a cache. The writer
//     sends large blocks along chains of their holders (chain.go, route.go). A rangeReader
//     (get_ranges.go) reads parts of blocks, and falls back on the reader.
//   - census (census.go) asks the live nodes which pieces they have.
//   - pieceMaker (piece_maker.go) produces a local copy or shard from the pieces elsewhere.
//
// Background work, which makes way for programs (activity.go):
//
//   - Converter (convert*.go) makes this node's shards of cold blocks.
//   - Journals (follow.go, journal.go) follows the volumes' block journals to learn what this node
//     lacks and what it may collect. It reads no metadata replica.
//   - Inventory (inventory.go) compares the claims with the disks.
//   - repairer (repair.go) fetches the wanted pieces. It starts with the blocks that have the
//     fewest copies (repair_priority.go), and slows down for programs (repair_throttle.go).
//   - Collector (collect*.go) releases claims and drops the pieces that nobody needs.
//   - Scrubber (scrub.go) reads all disks to find damage early.
//
// Reports:
//
//   - RepairStatus (repair_status.go, restore.go) tells what this node lacks.
//   - Checker (check.go, stripe_verify.go) inspects the pieces on any node for fsck.
//
// # Invariants
//
//   - Get returns bytes that match the name, or an error. ReadRanges returns bytes that match
//     the name or a checksum that is bound to it.
//   - When Put returns nil, the block is durable: the required number of nodes have synced it.
//   - No whole block is stored or sent unless it matches its name.
//   - A piece of a referenced block is dropped only after all designated nodes have confirmed
//     theirs: TestNeverFewerCopies, TestStripesKeepRedundancy.
//   - A piece is claimed before it is written or confirmed, and dropped only after the release of
//     its last claim is durable.
//   - Memory is bounded: the cache and the copies in flight to slow replicas or to the next
//     holder by bytes, and repair by the number of names.
//
// # Lock order
//
//   - reader.mu, then tasks.mu or cache.mu.
//   - chains.mu, then the locks of RPC.Delivered. receiver.mu is taken alone.
//   - Journals.saving, then Journals.mu or collectSchedule.mu.
//   - Ledger.lockDrops, then the lock of the claims, then repairList.mu, then collectSchedule.mu.
//     spared.mu is also taken under the lock of the claims.
//
// None of these mutexes is held across an RPC or a sync. A collection holds Ledger.lockDrops, which
// can be awaited with a context, while it syncs its releases and drops their pieces.
//
// # Failure
//
// A dead replica does not delay a put once enough other nodes have the block. It later finds the
// block in the volume's journal and fetches it. An unresponsive peer delays a get by 200 ms.
// A peer that sends wrong bytes is skipped and counted. A damaged local copy is dropped, counted
// and replaced from a good one by whichever notices it: a get, a peer's get or repair.
package block
