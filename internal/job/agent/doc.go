// Package agent executes jobs on a node. Its Manager gets them from a home (package home) through peerServer, from
// the batch queue, or from the cluster state when they restart.
//
// An attached job has a caller that waits for it; a detached job does not. Home and manager
// exchange messages about a job on a control stream. Its input and outputs each have their own
// stream, so that none blocks another. Registry is the job table of the cluster state.
//
// # A job's life
//
// Begin with hooks.go, which lists what each feature does in each phase of a job. The features are the parts of
// type job (job.go), such as its network, its time limit and its steps; each has its own type and state. A job
// starts in start.go, is killed in kill.go, ends in end.go, and is taken over from an earlier daemon in recover.go.
//
// A driver executes each job (drivers.go). The job's policies (policy.go) say who supervises it, which lease
// it needs and whether it restarts. Migration and checkpoints are separate packages, which see a job through
// the types in adapters.go. A TaskFollower starts the batch queue's tasks and passes on its orders (tasks.go,
// orders.go). On a lent workstation, jobs of other nodes yield to the owner (borrowing.go). The node's own home
// sees its jobs through localjobs.go.
//
// # Invariants
//
//   - A job has at most one live incarnation. On a restart, the cluster state names the current
//     incarnation, which waits until the previous one has ended (restart.go). During a
//     migration, the cluster state names the owning node (package migrate).
//   - An attached job needs a lease. The manager sends its own time, the home echoes it, and
//     the job may run for its patience from that time. A pause on either side therefore never
//     extends the lease. The shim enforces it even while the manager is stopped.
//   - Nobody learns of a job's end before the hooks of its exit have run.
//
// # Lock order
//
// Manager.mu, job.steering, stepTable.mu, reporter.mu, metadata.mu and the job's migrate.Handover each come before
// job.mu, and that before the locks of the job's task. job.steering comes before the others, and stepTable.mu before
// metadata.mu. job.mu is not held during I/O.
//
// Two mutexes cover several parts. job.mu guards the record and also the state of timeLimit, jobLease, suspension,
// queueOrders, rootFiles and checkpointing: a suspension or a lapse of the lease stops the time limit's clock in the
// same step, and the metadata is one snapshot of these. job.steering makes queueOrders and borrowing take turns.
//
// # Failures
//
// If the home node becomes unresponsive, the leases of its attached jobs expire. Jobs survive a crash
// of the daemon. The next daemon finds detached jobs itself. An attached job must be reattached
// by its shim and claimed by its home within its lease; its streams are in ring buffers
// (package ringbuf) that neither daemon owns.
package agent
