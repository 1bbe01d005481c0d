// Package inspect finds the resources that a job's processes hold, decides whether they can migrate,
// and verifies that the restored processes hold the same ones. It reads /proc, and accesses a file
// system that might hang only to compare the contents of machine-local files.
//
// It also records the attributes of threads and mappings that CRIU drops, and reapplies them after a
// restore (Reinstate). Only the process itself can read some of them (Probe).
// docs/reference/migration.md lists what is carried, refused and lost.
//
// A survey is the result of an inspection. A file's place says how it reaches the other node.
//
// Invariants: a survey of frozen processes is complete. A survey of running processes may miss
// short-lived resources, and serves only to refuse early.
//
// Failures: a resource that cannot migrate yields an error of class NotSupported, whose text is
// written to follow "cannot move 41: ".
package inspect
