// Package definitions copies what users and administrators have defined from one cluster's state to another's.
//
// A Document holds whole records, so that a new field travels without a change here. Only references to the cluster
// itself need code: nodes, inodes, jobs, addresses, and values that its key encrypts. TestInventory fails for any
// state that testdata/inventory.txt does not classify.
//
// # Invariants
//
//   - A restore begins only on an unused cluster, and records the hash of its document there before any other change.
//   - Each step of a restore can be repeated.
//   - Nothing runs, and nothing is shared, before Finish.
//
// # Failure
//
// What does not fit the new cluster is adapted, with a note. A definition that the cluster refuses does not stop
// Finish, but makes it fail in the end.
package definitions
