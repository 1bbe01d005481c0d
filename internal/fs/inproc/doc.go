// Package inproc gives the daemon access to the shared file system without going through the
// kernel. A daemon that is killed while it waits for its own mount would never exit. The package is
// a front end of vfs.Tree: it balances lookups, handles and replies, and invalidates the kernel's cache.
//
// The vfs.Tree must accept handle 0 in Read and ReadDir, and list names in order, as package client does.
//
// Inode numbers are those of the vfs.Tree. Numbered finds an inode by the number that stat shows.
//
// Walk resolves a path with a user's rights; Resolve and OwnedDir do so with the daemon's. RemoveAll removes a tree.
// None of them follows a symbolic link.
//
// # Invariants
//
//   - Only Walk and Permits check permissions. Everything else is permitted to any caller (As).
//   - No lookup count remains after a method returns. Only a File holds a handle, which ends with
//     the process.
//   - A change is visible to local programs when it returns. Like their changes, it is pending
//     until Sync or client.Tree.Secure makes it durable.
//   - Nothing is recorded as part of a kernel request, wherever the context came from.
//
// # Lock order
//
// The package has no locks. Notifying the kernel waits for the kernel's locks on the affected
// directory or pages, so a handler of a kernel request must not change what that request concerns.
//
// # Failure
//
// Errors and their classes are those of the vfs.Tree. A failed write may be partly applied.
package inproc
