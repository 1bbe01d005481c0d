// Package snapshot presents each volume's snapshots as directories under .snapshot in the volume's
// root. Tree implements vfs.Tree on any node's metadata replica and the block store. It does not use
// package client, because immutable files need neither leases nor a session.
//
// # Terms
//
// A past volume is one snapshot as presented, or the list of a volume's snapshots. It has a volume
// number that no real volume uses, so its inode numbers differ from those of live files. A node
// assigns the number when the kernel first asks and keeps it, so what the kernel has cached
// stays valid. Mirrors are past volumes too; see mirror.go.
//
// # Invariants
//
//   - .snapshot appears in no listing, and a real file of that name takes precedence. The caller
//     checks for one first.
//   - Snapshots are immutable, so the kernel caches them for a long time.
//   - The list of snapshots is never cached. A snapshot that the local replica lacks is reported
//     missing only after a barrier, because another node may just have created it.
//   - A file is readable only while its snapshot exists. A snapshot that is being deleted is
//     hidden.
//   - The numbers survive the process, in fusefs.Memory. Handles and directory offsets stay valid
//     in the next process, which can derive them again.
//
// # Lock order
//
// Tree.mu and listing.mu are leaves, except that listing.mu is held while a directory is read.
//
// # Failure
//
// Every wait is bounded. Files of a deleted snapshot return ESTALE.
package snapshot
