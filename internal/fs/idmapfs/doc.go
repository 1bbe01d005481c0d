// Package idmapfs translates the numbers of users and groups where files cross a border: between this
// machine's kernel and the tree, and between the tree and another node's disk.
//
// # Words
//
// Outer numbers are those of who asks, inner ones those of the tree that is wrapped. A Ledger is what this
// node knows of people (package idmap), and keeps the cluster's table true to its accounts. A local number
// is in doubt from when the machine's files give it a name until the table has that. It is held while the kernel
// may still have attributes that show somebody else's files under it.
//
// # Invariants
//
//   - Below a Tree there are inner numbers only: in callers, attributes and access lists.
//   - Before anything is opened, made or changed for a user, the files of accounts are looked at.
//   - Nothing is done for a number in doubt. Nothing is done for a held one on the kernel's old judgement: the
//     call waits, and ends with ESTALE, upon which the kernel judges anew.
//   - What root asks for waits for nothing, unless it names another owner.
//
// # Failure
//
// A number that stays in doubt, for the record does not answer, is refused with a sentence; for files that is EACCES.
//
// # Locks
//
// Ledger.mu, which is held while the files of accounts or the record's replica are read, and disks.mu are leaves.
package idmapfs
