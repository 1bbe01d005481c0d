// Package inproc is the daemon's own way into the tree, past the kernel: a daemon that is
// killed while it waits for its own mount would never end.
//
// # Words
//
// Inodes have the numbers that venus gives them; Numbered finds one by what stat shows.
//
// # Invariants
//
//   - Only Walk and Permits judge rights. All else is done as by root.
//   - No handle and no lookup is left when a method returns, nor when the daemon is killed in it.
//   - When a change returns, programs on this node see it. It is pending like theirs:
//     client.Tree.Secure makes it durable.
//   - Nothing is done in the name of a request of the kernel, whatever the context comes of.
//
// # Locks
//
// None. To tell the kernel waits for its locks on the directory or the pages concerned, so
// whoever serves a request of the kernel changes only what that request is not about.
//
// # Failure
//
// Errors are those of venus, by their classes. A write that fails may be done in part.
package inproc
