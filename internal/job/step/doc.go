// Package step runs tasks on the nodes of a queued job, for srun and for MPI launchers.
//
// An allocation is the nodes of a job, with their CPUs and memory. A step is a set of tasks that start
// together. A part is the tasks of a step on one node. The part on the caller's node consists of child processes, so the
// job's limits cover it. Every other part is one attached job with limits of its own, which ends when srun does.
//
// A step holds a slot for each of its CPUs and GPUs, and waits while too few are free. The slots are in the job's
// System V shared memory, which moves with the job and disappears with it.
//
// srun reports the start and the end of its step to the daemon, which signals the tasks itself and never srun with
// them. srun therefore forwards every signal that it gets, and each reaches a task once.
//
// Failures: if srun is killed, the daemon kills the step's processes and the next step reclaims its slots. If another
// node dies, that part ends with the exit code 125.
package step
