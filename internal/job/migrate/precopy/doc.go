// Package precopy transfers most of a job's memory while the job still runs on its old node.
//
// A block is 2 MiB of the addresses of one process. The old node's Sender reads the processes in rounds, and
// sends the pages that differ from what it has sent before. The new node's Store keeps the latest version of each.
// The last round reads the frozen processes. Store.Fill then moves the pages into the restored ones.
//
// Invariants:
//   - For each page in the Store, the Sender has the hash of exactly the bytes that it has sent.
//   - The last round reads and hashes every page that the images lack. What happened before, and whether an earlier
//     round read a torn page or another process, therefore affects only the amount of data. No kernel feature tracks changes.
//   - A round changes nothing in the job. In particular, pages that processes share stay shared.
//   - The old node holds no copy of the pages, and the new node frees each block when its process has it.
//
// Failures: after any error, both sides must be discarded. The job has not depended on either.
package precopy
