// Package multiraft runs one node's replicas of many Raft groups, with a shared log, batched syncs
// and one state database. go.etcd.io/raft implements consensus; this package provides storage,
// message framing, snapshots and waiting for results.
//
// # Terms
//
// A group is a replicated state machine, a replica is one node's part of it, and the host runs all
// replicas of a node. A machine is the deterministic code that applies a group's commands to its
// space, the group's key range in the state database. The log holds commands not known to be durable
// in the state; its truncation point is the last entry removed. A snapshot is a group's whole state
// at one index, streamed to a replica that is too far behind for the log.
//
// A witness keeps only the log: it votes, has no machine, and leads only to transfer leadership.
// Other replicas are full. A floor is the last entry that every full replica has. A bare snapshot,
// sent to a witness, has an index, a term and a configuration, but no state.
//
// A replica that sleeps gets no ticks. One pair heartbeat on the link between two nodes stands for the
// heartbeats of all groups that sleep on it. The leader offers sleep, and notices carry offers and
// their ends. An orphan is a sleeping replica without a live leader, or a leader without a majority.
//
// # Goroutines
//
// The worker steps all groups and owns their Raft state and log; nothing else touches the log
// database after Open. It consists of two alternating goroutines, so that one can continue while the
// other waits for the disk. The appliers make all writes to the state database: each applies commands
// and installs snapshots for one group at a time. The trimmer syncs the state so that the worker can truncate logs. A few
// goroutines send and receive snapshots. All of them only call step functions, which a Stepper calls
// from a single goroutine for the simulator.
//
// # Invariants
//
//   - A vote or acknowledgement is sent only after the data it covers is synced.
//   - Heartbeats, their responses, read barriers and ticks never wait for a disk.
//   - The applied index, its term and its configuration are written in the same batch as the effects
//     of the commands up to that index.
//   - truncation point <= index durable in the state <= applied <= last entry.
//   - The commit of a configuration change is synced before it is announced or acted on. The leader
//     reports completion once a majority of the new voters have synced it.
//   - A snapshot is installed by one atomic ingestion. A marker synced to the log beforehand lets a
//     restart distinguish corruption from an installed snapshot whose log was not reset.
//   - A proposal is answered exactly once: with its result when its own entry, identified by a unique
//     ID, is applied, or else with an error that says whether it was lost or its outcome is unknown.
//     An index alone never implies success.
//   - Each attempt of a read barrier has its own context, which is never reused.
//   - A replica that sleeps under an offer follows in the offer's term. It queues a notice before
//     anything can change that, and an answer confirms a barrier only if all earlier notices arrived.
//   - A sleeping leader's log is committed and on its disk, and its configuration is proven.
//   - A witness truncates up to a floor, and further only at its size limit. A full learner becomes a
//     voter only when it has every entry that a witness may lack.
//   - Nothing is written for a dropped group once an applier has erased it. A marker in the log lets
//     a restart finish the erasure.
//   - A replica whose committed entries a leader has contradicted accepts no entries and no snapshot,
//     also after a restart, until ClearContradictions.
//   - A full replica never accepts a bare snapshot, and a witness never accepts, stores or sends
//     state. A directory never changes between the two roles.
//
// # Lock order
//
// Host.mu or worker.mu, then Group.mu, then gate.mu or inbox.mu, then Host.failMu. No lock is held
// across a sync, a send, a machine's method or a watcher, with two exceptions: worker.mu is held for
// each step of the worker, and Bootstrap, Join, Open, Drop and Close hold Host.mu during disk I/O.
// No message waits for Host.mu.
//
// # Failure
//
// The host is fail-stop. If a write or sync of either database fails, Raft detects a broken
// invariant, or a machine panics, nothing more is acknowledged and Run returns the error. The
// databases stay open, because the engine's state is unknown, and the process should exit.
// Corruption found at startup is an error of class Corrupt that names the location. A lost message,
// an unavailable peer or an interrupted snapshot only causes delay.
package multiraft
