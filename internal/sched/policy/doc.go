// Package policy decides where a job runs: the economy's rules.
//
// It is rules only: what is known of the nodes comes in, a decision comes out.
// It does no I/O, reads no clock, draws no random numbers but from the seed it
// is given, and starts nothing; the same inputs give the same decision anywhere.
//
// # Words
//
// A load is what a home knows of one node when it decides. A demand is what a
// job is going to use, as far as that is known. A policy prices the job on every
// node (policy.go says whose idea it is, price.go how); the least price wins. A job
// that runs is priced again in the same way, where it is and elsewhere, moving
// included. A receipt is a decision, inputs included, in bytes.
//
// The policy unum counts in CPUs of the fastest kind known: what the jobs on a node
// lose to one more, weighed by what a CPU second is worth to them, and what the
// job itself lacks there. The worth falls with the square of a job's age (ages.go),
// so the young get the fast CPUs to themselves and the old share the rest.
//
// The papers' policies sum n^(used/available) over the resources of a node, n being
// the number of nodes; the price is what the job adds to that, or the slope where a
// demand is unknown. The CPU's use is jobs per CPU over a limit: the smallest power of two over the
// largest load seen of late (Limit).
//
// # Invariants
//
// Decide is a pure function of Inputs and does not depend on the order of its
// slices. For a new job more load never makes a node cheaper. Under unum prices
// within Tie count as equal, and with more than Few nodes only some, drawn by the
// seed, are looked at; home always is. Among equals the node where the job runs
// wins, then home, then a hash of seed and node, so that many homes with the same
// view spread out. Choose and Move decide as Decide does, and so does a Balancer, which
// adds when a real node acts on that.
//
// # Failure
//
// Nonsense in inputs (no CPU, NaN, negative) is taken as absent or gets the node
// refused, never a panic. If nobody is left, Chosen is zero and every
// candidate says why. A receipt that does not decode, or does not reproduce, is
// an error of class Corrupt.
package policy
