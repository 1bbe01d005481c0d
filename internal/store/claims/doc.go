// Package claims holds the rules by which a storage node decides which pieces it must keep, fetch or may drop. The
// daemon (package block) and the simulation in this package's tests share them.
//
// # Terms
//
//   - A piece is a copy or a shard of a block.
//   - A claim says that a volume may depend on a piece on this node. A put, a repair, a confirmation to a peer and a
//     reference in the volume's journal each claim the piece.
//   - A want says that the node should hold a piece for a volume, and lacks it.
//   - A claim is queued while a collection has to judge it. Any other claim is on a piece that the node is designated
//     to hold, of a block whose last release the volume's journal will report.
//   - A fence advances a volume's collection number so far that its log refuses references to earlier puts.
//
// # Invariants
//
//   - A stored piece without claims counts as claimed by Unknown. Losing the first claim on a new piece, or all
//     records, therefore costs only work.
//   - A change that Record.Critical reports must be durable before the node acknowledges a put, confirms a piece or
//     drops one. Changes become durable in their order.
//   - Records that lack such a change, because they were restored from a copy, are discarded: see Generation.
//   - A claim is released only if its volume is deleted, does not reference the block behind a fence that began after
//     the claim's last use, or has all its designated pieces confirmed; and only if the claim has not changed since
//     before the node asked. Two nodes thus never rely on each other, however stale their placement tables are.
//   - Unknown is released only after every volume has answered behind such a fence.
//
// The package does no I/O and has no locks.
package claims
