// Package datadir manages a node's data directory: its layout, lock, node.json, identity files and disk ballast.
//
// Invariants: a directory holds a node if and only if it contains node.json, which is written last and removed
// first. No node is created in a directory that has blocks but no node.json.
//
// On failure: creating, repairing and deleting a node can be interrupted at any point and repeated. Damage is
// reported with class Corrupt and a remedy.
package datadir
