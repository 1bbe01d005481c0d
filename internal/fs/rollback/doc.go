// Package rollback logs the changes that a job makes to the shared file system after a checkpoint,
// and undoes them if no other process has seen them. It wraps fs/client on every node.
//
// # Terms
//
// A job is tracked (Follow) while it has logs. A log is a file in the shared file system, identified
// by its inode, whose entries hold the state before each change (entry.go). An inode's mark is an
// extended attribute that lists the logs with a change to it. A conflict (Doubt) is an extended
// attribute of a log that says why it must not be rolled back. An outside process is any process
// except the job's and the daemon's. The stage is a directory in a volume's root that holds inodes
// while names are restored.
//
// # Invariants
//
//   - Entries and the mark are written before the change. Within one volume, a prefix of a node's
//     operations survives a crash; a log in another volume is synced first.
//   - The earliest entry about an object counts. The cache of what was logged may therefore be
//     dropped at any time, and threads that log the same change do not wait for each other.
//   - An outside open, read or change of a marked inode returns only after a conflict is durable
//     on its logs. A log leaves a mark only when it has a conflict or no longer exists.
//     The output files of queued jobs are an exception (output.go).
//   - Outside changes to names are not logged. They are found by comparing the log with the file
//     system (compare.go).
//   - PutBack changes nothing until the later content is on this node's disk, and never removes a
//     name that an outside process created.
//
// # Lock order
//
// tracker.changing comes first and is held during local disk I/O. All other locks are leaves, and none
// is held during a blocking call to fs/client.
//
// # Failures
//
// A change that cannot be logged becomes a conflict, and the job continues. Its operation fails only
// if the conflict cannot be written either, or if the session is lost meanwhile. An outside operation
// fails if a conflict cannot be written. Write-back of a mapped page never fails. A lease recall waits
// for the logs. Only while the session is in doubt does a mapped page proceed after pagesWait, with
// the mark; the conflict is written afterwards. An interrupted PutBack is repeated, on any node.
package rollback
