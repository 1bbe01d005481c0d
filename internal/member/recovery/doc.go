// Package recovery restores a cluster that has permanently lost its majority; see docs/operations/recovery.md.
//
// Invariants: every survivor refuses the lost nodes before any group's voters change.
//
// On failure: the coordinator derives each step from the survivors' replicas and keeps no state, so an
// interrupted recovery can be repeated on any survivor.
package recovery
