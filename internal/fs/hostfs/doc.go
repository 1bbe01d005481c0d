// Package hostfs shows each node's own disk to the others: Server gives this node's,
// Tree has those of all nodes as files for the kernel, Views mounts one for a user's jobs.
//
// # Words
//
// A disk is all that is mounted in a node's tree of files and is kept there: no /proc, no
// network file system, no FUSE and so not /unum. What else is mounted is foreign: an
// empty directory. A place is how a node names something on another's disk: its path and
// what was found there, or an open file. A guest is the process that asks: a node has
// another after each start of its daemon. The access to a disk is who besides root may enter it.
// A view is one disk as one person finds it. The server watches what it has told a view; its watches
// are of an epoch, which ends when it can no longer say what has changed.
//
// # Invariants
//
//   - What is done is done with what was looked up, or fails with ESTALE: a path at which
//     something else stands by now leads nowhere, and symbolic links in it are not followed.
//   - An open file is held by the node that has it, until it is closed or its guest is
//     gone; it may lose its name meanwhile.
//   - In /unum/@ nothing is cached: what the other node says now is true. A view caches only what
//     is watched, from before it was looked at. After Get or Sync it has nothing that was outdated before,
//     nor after a lock was got in it.
//   - All that a view asks is done with its person's rights.
//   - In /unum/@ only root changes anything. The kernel of the node where a program runs judges by
//     owners and modes who may read, as it does for the volumes; so only nodes that are
//     trusted with everything may ask.
//   - A device is shown without its number: it would be that of the wrong machine.
//
// # Failure
//
// Every question ends in bounded time, though what was begun for it may hang in the kernel,
// at a disk that does not answer, and go on later. A node that is down gives EHOSTDOWN, at once if
// that is known. Files that were open there when the connection broke are stale. Whether
// a change that ended in EIO was made is unknown.
//
// # Locks
//
// Views.mu, then view.applying, view.mu, locks.mu, Tree.mu. Server.mu, watcher.mu and mounts.mu are leaves. held.mu is
// held over calls on its file, view.applying or view.naming over notifications of the kernel.
package hostfs
