// Package idmapfs translates user and group IDs between the local kernel and the shared file
// system, and between the shared file system and another node's disk.
//
// # Terms
//
// Outer IDs are the caller's; inner IDs are those of the wrapped Tree. A Ledger holds this node's
// view of the ID mapping (package idmap) and keeps the cluster's table in step with the local
// accounts. A local ID is in doubt from when the account files name it until the table includes it.
// It is held while the kernel may still cache attributes that show another user's files under it.
//
// # Invariants
//
//   - Below a Tree, callers, attributes and ACLs carry only inner IDs.
//   - The account files are checked before anything is opened, created or changed for a user.
//   - Nothing is done for an ID in doubt. Nothing is done for a held ID on the strength of an old
//     kernel permission check: the call waits and returns ESTALE, and the kernel checks again.
//   - Requests by root never wait, unless they name another owner.
//
// # Lock order
//
// Ledger.mu and disks.mu are leaves. Ledger.mu is held while reading the account files or the local
// replica of the cluster state.
//
// # Failure
//
// An ID that stays in doubt because the cluster state is unavailable is refused with an explanatory
// error, which file operations report as EACCES.
package idmapfs
