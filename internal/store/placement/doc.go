// Package placement holds the rules by which storing nodes keep blocks: who keeps which,
// and how that follows from the sizes of the disks. It does no I/O, reads no clock and
// takes no lock.
//
// # Words
//
// A placement group is all blocks whose names begin with the same 12 bits; names are
// hashes, so the 4,096 groups are equally large. A node's share is the part of all groups,
// and so of all blocks, that it keeps. Its weight is what it has in the table: the greater,
// the larger its share; only the ratios of weights count. A failure domain is a set of nodes
// that one event can take, a rack for instance.
//
// # How it works
//
// The table (Table) is stored in the cluster's record: copies wanted, and each node's
// weight and domain. Every machine works it out to the same Map, by integers only. In each
// group a node has a rank, by one hash and its weight (hash.go). The best node of each domain
// comes first, then all others; the first nodes of this order keep the group's blocks, the
// next ones stand in for those that are dead.
//
// Shares do not simply follow weights: a node keeps one copy of a block at most, so a large
// one gets less than its part, and with a small one chance tells. So Plan works out which
// shares the disks should have and adjusts the weights until they have them (plan.go). It
// runs in one place and may use floats: what it returns is stored.
//
// # Invariants
//
//   - A table means the same for ever, on all machines, in whatever order its nodes are:
//     TestGolden, TestLog2.
//   - Blocks move only to nodes that are new or get more weight, and from nodes that go or
//     lose some: TestOnlyWhoGetsMoreGetsBlocks.
//   - No two copies are in one domain while another has none: TestDomainsAreSpread.
//   - If there are fewer nodes than copies wanted, all keep all: TestFewNodesKeepAll.
//   - Planned tables hold nine tenths of what is possible: TestPlanHoldsWhatIsPossible.
//   - When a node comes or goes, at most 1.3 times its share moves: TestPlanMovesLittle.
//   - Where there is nothing to gain, a table stays as it is: TestPlanLeavesTheTable.
//
// # Failure
//
// There is none: any table works out to a map in bounded time and memory (FuzzTable). A node
// that is in it twice counts once, and at least one copy is kept. A table without nodes has
// no node for any block.
package placement
