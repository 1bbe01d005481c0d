// Package agent runs commands on the cluster: the home side, where a command was
// typed, and the node manager, which executes it.
//
// Words: a job is one command run by Unum; its home is the node where it was
// typed; the manager is the part of a node that starts and ends jobs there; an
// attached job has a caller waiting for it, a detached one has not; the control
// stream carries what home and manager say about one job, and each of its input
// and output flows in a stream of its own, so that none can hold up another; the
// record is the cluster's memory of jobs (Registry).
//
// Invariants:
//   - A job has at most one live incarnation: once its start was sent to a node
//     and not refused, no other node is ever offered it. Where it is to run again
//     the record says which incarnation there is, and the next waits until the one
//     before is over (again.go). Where it moves the record says whose it is (move.go).
//   - An attached job lives on a lease: the manager sends its own time, the home
//     returns it, and the job may live three seconds from that time. A pause of
//     either side therefore never prolongs it, and the shim enforces it even
//     when the manager is stopped.
//   - An exit status is reported once, after all output that was written before
//     the job's namespace ended; if a part of that was lost on the way, code 125
//     and a sentence are reported in its place. It beats the node's silence if it
//     arrived.
//   - Nothing of a job is left after it, and the next one in the same shim finds no
//     process, descriptor, key or memory of it. Its control group is the shim's, and
//     goes with that.
//
// Lock order: Manager.mu before job.mu, and job.sending and job.telling before job.mu. Only those two are
// held over I/O: what is written to the shim, which may be frozen, and what is told to the record.
//
// On failure: a node that refuses, cannot be reached before the start was sent, or does not
// have what the command needs is replaced by the next candidate, at last by the home; a node that falls silent later makes the
// job lost, and its caller is told within five seconds with code 125; a home that
// falls silent ends the leases of its attached jobs. A daemon that dies takes no job
// along: a detached one is found by the next daemon, an attached one is brought to it
// by its shim and asked for by its home, within its lease. Its streams are in rings
// (package ringbuf), which neither daemon owns.
package agent
