// Package lab runs a complete cluster on one machine and injects faults: power loss, partitions,
// slow links, pauses and clock offsets.
//
// # Terms
//
// A lab consists of nodes n1..nN and one switch. A node is a small init (this program, as PID 1 in
// new PID, mount, network, UTS and IPC namespaces) and its descendants. The switch is a process that
// holds the network namespace with the lab's bridge; node nK uses port pK. A node's disk is an ext4
// image on a loop device. Its root is the machine's, or an overlay on a directory that is never
// modified. Both are mounted only in that node. The daemon is the command that the caller runs on
// each node, chosen by the node's kind: store, witness or client. A node is fresh until it has been
// healthy once with its current disk. A link holds a node's delay, loss and rate limit.
//
// # Invariants
//
//   - Intent is recorded first. The pointer in /run/unum-lab, and then state.json, name each resource
//     before it is created, so Down can clean up after a creator that was killed at any point.
//   - Every kernel resource depends on a process: mounts, loop devices (autoclear), interfaces and the
//     bridge disappear with the last process of their namespace. Every process is in one of the lab's
//     cgroups. A new one joins by itself, and exits if its creator died before recording it.
//   - A power loss shuts the disk down, without flushing its journal, before any process is killed,
//     so no writes of dying programs survive.
//   - The state file is authoritative. A subcommand that changes it reads and writes it under the
//     lab's lock (flock on /run/unum-lab/NAME).
//
// Lock order: the lab, then /run/unum-lab itself (for directories that labs share).
//
// # Failure
//
// If Up fails, it removes what it created and returns the reason with the end of the failed daemon's
// log. Other operations leave the lab as it is.
package lab
