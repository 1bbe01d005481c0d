// Package node assembles a node: it creates one (Found, Join), starts its parts
// in order, and stops them in reverse order.
//
// Terms: see docs/reference/glossary.md. The steward is the reconciliation loop.
// It renews this node's certificate and, for the groups that this node leads,
// adjusts the voters to match the members and marks the jobs of dead nodes as lost.
//
// Invariants: a data directory holds a node if and only if it contains node.json,
// which is written last. No node is created in a directory that has blocks but no
// node.json. The control socket reports "healthy" only when the shared file system
// is mounted and has a session.
//
// On failure: the first part that fails stops the others, and Run returns its error.
package node
