// Package sessionfs is the layer of the mount that gives session volumes their semantics: open fetches a
// whole file, and close publishes it. Names, attributes, locks and all other volumes pass through.
//
// # Terms
//
//   - A copy is a file's content on the local disk (package copies).
//   - A view is a kernel inode of a file. The kernel has one size, page cache and backing file for each, so
//     every version that is open needs its own. A view is bound to one copy while it has handles.
//   - A draft is a copy that is open for writing. To publish it is to commit it in one log entry.
//   - An open that arrives at the wrong view is redirected: it gets ESTALE, on which the kernel repeats it
//     once, and that lookup leads to the right view.
//
// # Invariants
//
//   - The kernel caches no name of a regular file, so each open starts with a lookup that chooses the view.
//   - Only drafts change, and they never use passthrough, so the layer sees every write.
//   - Each handle has one with the same number below, which checks permissions, holds the locks and keeps a
//     removed file.
//   - A draft is published before its writer's lock is released, and before a rename or link of its file.
//   - A publication is guarded by the version that it replaces. If the writer has not seen that version, appends are
//     added to it. Other changes fail if a transaction has made it, and otherwise keep it for unum lost.
//   - Recalls never touch the pages of a view, so writes may wait for a publication.
//   - Views, drafts and handles are recorded in fusefs.Memory for the next process.
//
// # Lock order
//
// file.opening, view.settling, draft.mu, Tree.mu, then the store's. Tree.mu is never held across an RPC or a
// kernel notification, and draft.mu never while pages are invalidated.
//
// # Failure
//
// If a publication fails, close or fsync returns the error and the draft stays as it is. If it is still
// unpublished when its last writer is gone, or when the mount has ended, it is set aside for unum lost.
// Published reports that to the job that has opened the file.
package sessionfs
