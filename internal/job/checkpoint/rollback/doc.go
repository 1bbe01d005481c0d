// Package rollback notes what a job changes in the tree after a checkpoint, and puts it back if nobody else has
// seen it. It is the tree in front of venus on every node.
//
// # Words
//
// A job is followed while it has logs. A log is a file of the tree, known by its inode: entries that say what was
// there before the job changed it (entry.go). The mark of an inode is an extended attribute with the logs that
// know of a change to it. A doubt is an extended attribute of a log: one sentence that says why it must not be put
// back. To tell a log is to give it one. A stranger is any process but the job's and the daemon's. The stage is a
// directory in a volume's root, where inodes wait while names are put back.
//
// # Invariants
//
//   - Entries and mark come before the change. In one volume what survives of a node is a prefix of what it did;
//     a log in another volume is synced first.
//   - The earliest entry about a thing counts. So what was noted may be forgotten at any time, and threads of a job
//     that note the same do not wait for each other.
//   - No stranger gets the answer to an open, a read or a change of a marked inode before its logs are told, durably.
//     A log that leaves a mark is told, or gone.
//   - What strangers did to names is not noted: it is found by comparing the log with the tree (compare.go).
//   - PutBack changes nothing before the later content is on this node's disk, and removes no stranger's name.
//
// # Locks
//
// Tree.following, which is held over the node's disk, before all others. These are leaves, and none is held over
// a call of venus that waits.
//
// # Failure
//
// What cannot be noted is a doubt, and the job goes on; its operation fails only if not even that can be written, or
// the session is lost meanwhile. A stranger's fails if a log cannot be told. A page that comes back from a mapping
// never fails. A recall is held up for pagesWait at most: then the job's change goes on, and the doubt follows it.
// A PutBack that is cut off is done again, on any node.
package rollback
