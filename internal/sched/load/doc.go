// Package load measures this node's load and tracks that of the other nodes, as input for placement.
//
// # Terms
//
// A Meter takes samples (policy.Load) of this node. An Exchange carries them to the other nodes. A Table
// keeps each node's latest sample and its age.
// A placement is pending from this node's decision until a sample can reflect it. The capacity is what
// the node offers to the batch queue, whatever its load.
//
// # Invariants
//
// A sample takes a few small reads from /proc and well under a millisecond. If a cgroup limits CPU or
// memory, its limits and usage replace the machine's. A node that shares its machine (Config.Share, as
// in a lab) reports its share as capacity, and only the processes in its own PID namespace as usage,
// so that nodes on one machine report different loads.
//
// A running thread counts only if two consecutive samples saw it, or if the CPUs are nearly all busy,
// because a single count on an idle machine is noise.
//
// # Lock order
//
// Exchange.mu precedes Table.mu, which is a leaf. Only one goroutine samples with a Meter; any may read its Capacity.
//
// # Failures
//
// An unreadable source is logged once and leaves its fields zero, which means unknown. A node that
// takes no samples, and every other node of one that reaches no relay, becomes stale after policy.StaleAfter and leaves the table after Forget.
package load
