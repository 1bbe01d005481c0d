// Package reliability estimates how likely a volume is to lose data or to be unavailable. It does no
// I/O and reads no clock. docs/reference/storage.md states the assumptions.
//
// # Terms
//
//   - A piece is a copy or a shard of a block.
//   - A gate is a set of nodes that fails when a given number of them have failed at once: the holders
//     of a block, or the voters of a Raft group. The fault tree is the OR of all gates.
//   - A cut set is a set of node and domain failures that makes a gate fail. Its shape is its number of
//     domains and its number of nodes.
//
// # Algorithm
//
// The frequency of the top event is at most the sum over the distinct cut sets, which can number
// billions. For each shape, tree.go computes two upper bounds on that sum without listing them, and
// takes the smaller. The sum over all gates is exact if no gates share a cut set, as in a large
// cluster. The sum over all combinations of that shape is exact if each is a cut set, as in a small one.
//
// # Invariants
//
//   - Disjoint parity groups yield the figures of the RAID paper: TestRAIDPaper.
//   - The estimate is not below a simulation's, and is close to it: TestMonteCarlo, TestBoundIsTight.
//   - The number of failures survived is exact: TestSurvives.
//
// # Failure
//
// Missing information never improves a result. If the state of the nodes permits no estimate, the
// outcome is Unknown.
package reliability
