// Package placement decides which storage nodes keep which blocks, according to the sizes of their
// disks. It does no I/O, reads no clock and takes no lock.
//
// # Terms
//
//   - A placement group is all blocks whose names share their first 12 bits. Names are hashes, so
//     the 4,096 groups are equally large. A table with a split node has 65,536 groups, of 16 bits.
//   - A split node is one that joined a large cluster. Any other node has the same rank in the 16 parts
//     of a former group, so splitting the groups moves no block.
//   - A node's share is the fraction of groups, and so of blocks, that it keeps.
//   - A node's weight determines its share. Only the ratios between weights matter.
//   - A failure domain is a set of nodes that can fail together, such as a rack.
//
// # Algorithm
//
// The Table, which is stored in the cluster state, holds the copy count and each node's weight and
// domain. Every machine derives the same Map from it with integer arithmetic. Within a group, nodes
// are ranked by a hash and their weight (hash.go). The best node of each domain comes first, then
// all others. The first nodes in this order keep the group's blocks, and the following ones
// substitute for dead nodes.
//
// Shares are not proportional to weights: a node keeps at most one copy of a block, so a large node
// gets less than its proportion, and a small node's share varies by chance. Plan computes the
// target shares and adjusts the weights until they are met (plan.go). It may use floating point,
// because it runs in one place and its result is stored.
//
// # Invariants
//
//   - A table's meaning never changes, on any machine and for any order of its nodes: TestGolden,
//     TestLog2.
//   - Blocks move only to nodes that are new or gain weight, and from nodes that leave or lose
//     weight: TestOnlyWhoGetsMoreGetsBlocks.
//   - No domain has two copies while another has none: TestDomainsAreSpread.
//   - With fewer nodes than copies, every node keeps every block: TestFewNodesKeepAll.
//   - A planned table reaches 90% of the possible capacity: TestPlanHoldsWhatIsPossible.
//   - When a node joins or leaves, at most 1.3 times its share moves: TestPlanMovesLittle.
//   - A table is left unchanged if nothing would be gained: TestPlanLeavesTheTable.
//
// # Failure
//
// Every table yields a map in bounded time and memory (FuzzTable). A duplicate node counts once,
// and at least one copy is kept. An empty table assigns no node to any block.
package placement
