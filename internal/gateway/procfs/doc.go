// Package procfs presents the cluster's nodes, jobs and volumes as files in /unum/@.
//
// # Terms
//
// Package fs/router places this tree in the mount. A thing is a directory
// or file in /unum/@. Its inode number encodes its identity, so numbers that the
// kernel learned from an earlier daemon process stay valid. The nodes' local disks
// are served by package hostfs and have their own inode numbers.
//
// # Invariants
//
//   - A file contains the control API's answer at the time it was opened, in the
//     format of the CLI's --json. Only job owners, which never change, are cached.
//   - A user may read or write a file exactly if they may make the same request to
//     the daemon. The kernel checks owner and mode, and the handler checks again.
//
// # Failure
//
// Every wait ends with its context, and only those for Visitors are unbounded. A node that is down yields
// EHOSTDOWN immediately. A handle from an earlier daemon process yields ESTALE.
//
// # Locks
//
// Tree.mu and output.mu are leaves; output.mu is held while its reader waits.
package procfs
