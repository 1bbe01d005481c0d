// Package inspect finds out what the processes of a job hold, whether that can go along to another
// node, and whether they hold the same when they are there. It looks at them through /proc, and
// asks no file system that may not answer, but to compare the contents of a machine's own files.
//
// It also notes the attributes of threads and mappings that CRIU drops, and gives them back after a
// restore (Reinstate). Some of them only the process itself can read (Probe).
// docs/guide/migration.md has the table of what is carried, refused and lost.
//
// Words: a survey is what was found; a file's place says how it comes to the other node.
//
// Invariants: a survey of processes that stand still is complete. One of running processes may
// lack what came and went meanwhile, and is good for refusing early.
//
// On failure: what cannot go along is an error of class NotSupported, whose text goes on from
// "cannot move 41: ".
package inspect
