// Package hostfs exports each node's local files to the other nodes. Server exports this node's
// files, Tree presents those of all nodes to the kernel, and Views mounts one node's files for a
// user's jobs.
//
// # Terms
//
//   - A disk is all locally stored file systems that a node has mounted. It excludes /proc, network
//     file systems and FUSE, and so /unum. These foreign mounts appear as empty directories.
//   - A place identifies a file on another node's disk: a path with the identity of the file found
//     there, or an open file.
//   - A guest is the requesting process. Each daemon start creates a new one.
//   - A disk's access says who may enter it besides root.
//   - A view is one disk as one user sees it. The server watches what it has reported to a view.
//     Watches belong to an epoch, which ends when the server loses track of changes.
//   - A strict view belongs to one job and to one boot of its node (strict.go).
//
// # Invariants
//
//   - An operation acts on the file that was looked up, or fails with ESTALE. A path that now names
//     another file does not resolve, and symbolic links in it are not followed.
//   - The serving node keeps a file open until it is closed or its guest is gone, even if it is
//     unlinked.
//   - /unum/@ caches nothing. A view caches only what was watched before it was read. After Get,
//     Sync or acquiring a lock, a view holds nothing that was stale before.
//   - An SQLite database in WAL mode is in use by one view, or by its node's own programs (sqlite.go).
//   - A write-back of a shared mapping that undoes a change from another node is noticed (mappings.go).
//   - Every request of a view runs with its user's permissions.
//   - Only root can change files through /unum/@. As for volumes, the requesting node's kernel
//     checks read permission by owner and mode, so only fully trusted nodes may send requests.
//   - Devices are shown without their numbers, which would refer to the wrong machine.
//
// # Lock order
//
// Views.mu, view.naming (with view.applying only in a pause), view.applying, view.reopening, view.mu, locks.mu, Tree.mu. Server.mu, watcher.mu and
// mounts.mu are leaves. held.mu is held across calls on its file; view.applying or view.naming across kernel
// notifications.
//
// # Failure
//
// Every request returns in bounded time, although its system call may hang on an unresponsive disk
// and complete later. A node that is down gives EHOSTDOWN, immediately if that is known. Files that
// were open when the connection broke are stale. A change that failed with EIO may or may not have
// taken effect. A view instead waits for the patience, and keeps its open files and locks (outage.go).
// A strict view is lost at the first error that a local disk would not have reported. A planned restart
// of either daemon causes none, unless the job has locks or deleted files there (handover.go).
package hostfs
