// Package health computes the list of current problems of a node and its cluster.
//
// A condition is one such problem. It has a code for programs, a severity, a subject
// (a node, a group or a path), a message and a remedy. unum status, its JSON output
// and the metrics all show the same list. Error means that this node cannot do its
// work, warning that something is degraded or soon will be, and info that nothing is
// wrong but the setup deserves attention.
//
// Decide has the rules for the node itself: its membership, groups, disks and clock. It
// contacts no node, reads no clock and keeps no state; node/monitor gathers its input.
// A feature keeps its rules in its own package, and hands them to the node as a Check.
//
// Invariants: each code has one severity and appears once in the table, with its
// meaning and remedy; docs/reference/health.md lists them all. Unum makes no
// decisions from conditions: they are only for users and their programs.
package health
