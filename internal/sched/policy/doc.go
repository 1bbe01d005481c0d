// Package policy decides on which node a job runs.
//
// It does no I/O, reads no clock, starts nothing and takes all randomness from the given seed, so the
// same inputs yield the same decision everywhere.
//
// # Terms
//
// A load is what the home node knows about one node. A demand is a job's expected resource use, as far
// as it is known. A policy prices the job on every node, and the lowest price wins (policy.go cites the
// sources; price.go has the formulas). A running job is priced in the same way on its own node and on
// others, including the cost of migration. A receipt is an encoded decision with its inputs.
//
// The unum policy counts in CPUs of the fastest known kind. A price is what the node's jobs lose to one
// more job, weighted by the value of a CPU second to them, plus what the new job itself lacks there.
// That value falls with the square of a job's age (ages.go), so young jobs get the fast CPUs and old
// jobs share the rest.
//
// The policies from the literature sum n^(used/available) over a node's resources, where n is the
// number of nodes. The price is the job's increase of that sum, or the slope if its demand is unknown.
// CPU use is jobs per CPU divided by a limit: the smallest power of two above the highest recent load
// (Limit).
//
// # Invariants
//
//   - Decide is a pure function of Inputs and does not depend on the order of its slices.
//   - For a new job, more load never makes a node cheaper.
//   - Under the unum policy, prices within Tie are equal. With more than Few nodes, only a sample drawn
//     by the seed is considered, which always includes the home node.
//   - Ties go to the job's current node, then to the home node, then by a hash of seed and node, so that
//     home nodes with the same view spread their jobs.
//   - Choose and Balancer decide as Decide does. Balancer also decides when a node acts, real or simulated.
//   - Receipts store the texts of refusals and Replay compares them, so those texts must not change.
//
// # Failures
//
// Invalid input (no CPU, NaN, negative values) is treated as absent or gets the node refused; it never
// causes a panic. If no node remains, Chosen is zero and each candidate gives its reason. A receipt that
// cannot be decoded or reproduced is an error of class Corrupt.
package policy
