// Package procfs shows the computer itself as files, in /unum/@: its nodes, jobs and
// volumes.
//
// # Words
//
// The tree below is what is shown at /unum but for that: the volumes. A thing is a
// directory or file of /unum/@; its inode's number says which, so that what the kernel
// knew from an earlier process means the same to this one. The disks of the nodes are
// files of another kind, with numbers of their own: package hostfs.
//
// # Invariants
//
//   - The name @ stands in the root directory and is not in its listing: who goes over
//     the whole tree does not come here.
//   - A file is what the control API says, as the command line's --json shows it, at the
//     moment of its opening. Nothing is kept but whose a job is, which does not change.
//   - Who may read or write a file is who may ask the daemon for the same: the kernel
//     judges by owner and mode, and whoever answers judges again.
//   - What is asked for in the volumes passes with one comparison.
//
// # Failure
//
// All that waits ends with its context and in bounded time. A node that is down gives
// EHOSTDOWN at once. A handle that an earlier process has given is stale: ESTALE.
//
// # Locks
//
// files.mu and output.mu are leaves; output.mu is held while its reader waits.
package procfs
