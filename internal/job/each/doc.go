// Package each implements unum each, which runs one command per line of input across the cluster.
//
// A task is one such command, and a worker runs tasks on one node (package job/taskrunner).
// A task is out while a worker has it. A result is an ended task with its output.
//
// One loop (run) takes tasks from the input, asks the placer for a node, sends them to that node's
// worker in the pool, and passes their results to the printer.
//
// The daemon reports the nodes' loads twice a second. The cluster's policy (package
// sched/policy) places each task on a node with spare capacity. A node takes one task per
// idle processor, at least one, and more if tasks are so short that it would wait for the next.
//
// Invariants:
//   - A task's output is printed whole, once, and never interleaved with another's.
//   - A task whose worker is lost is retried a bounded number of times, and its earlier
//     output is discarded. A worker that is cut off counts as lost only when its lease has ended.
//   - A result enters the resume file only after it has been printed.
//
// If the daemon goes away and no other replaces it in time, the job array and its commands
// end with code 125. The resume file lists the completed tasks.
package each
