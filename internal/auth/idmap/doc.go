// Package idmap identifies users and groups by name and translates between cluster IDs and each
// node's local IDs.
//
// # Terms
//
// An account is a name and its local ID on one node. A tree number is a cluster UID or GID: the ID
// that files, jobs and the cluster state store. A claim assigns a tree number to a name, and the
// Table holds all claims. A name may have several: its own (primary) number, which new files get,
// and the IDs it has on other nodes. A stand-in is the local ID of a user who has no account on a
// node where the primary number belongs to someone else. A Map is the translation for one node.
//
// # Invariants
//
//   - A claim keeps its position and number permanently. Its name changes only through Give, or
//     when an older member first reports its accounts.
//   - Every name that a node has reported has exactly one primary number.
//   - No Map merges two users, in either direction.
//   - Unnamed IDs, 0 and 65534 mean the same everywhere.
//   - If all nodes agree, every Map is empty.
//
// The package has no I/O, clock or goroutines. A Map is immutable.
package idmap
