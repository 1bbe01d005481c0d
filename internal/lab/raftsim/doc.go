// Package raftsim tests package multiraft in a deterministic simulator with fault injection. One
// goroutine and one seed drive a few nodes with their network, disks, clocks and clients.
//
// # Terms
//
// The seed determines every random choice. A run simulates one cluster from its creation to the final
// checks. Its trace has one line per event, and a hash of it is kept. A life of a node is the time
// between two power failures. A planted bug is inserted deliberately to show that it is detected.
//
// Raft, the host and its two databases, the cluster state machine, snapshots and the voter rules are
// the real code. multiraft.Stepper replaces the host's goroutines. The network, disks, clocks and
// clients are simulated.
//
// # Invariants
//
//   - Everything in the trace happens on one goroutine, in event queue order, and depends only on the
//     seed. The storage engine's own goroutines have no visible effect: after a power failure, a disk
//     holds the synced data and a seeded part of what a sync at that moment would have added.
//   - Runs share nothing and may execute concurrently.
//
// Each run checks one leader per term, log matching, leader completeness, state machine safety,
// exactly-once commands, linearizability of the registers and the cluster state, durability of
// acknowledged commands after all nodes lose power, byte-for-byte equality of replicas, and liveness:
// every client has an answer one minute after the last fault, and all groups then fall asleep. It also
// checks that a read barrier covers every earlier commit, and that no leader confirms anything after
// its successor's Sole. Two seeds in five are sleepy: their groups sleep most of the time.
//
// A run with clones also boots machines from copies of disks, and checks that no original is ever refused. clones.go says
// which copies it leaves out.
//
// # Failure
//
// A run stops at the first violation and returns it with the seed. A host that stops, or cannot
// start from its own disk, is a violation.
package raftsim
