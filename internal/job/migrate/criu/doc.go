// Package criu drives CRIU, the program that writes a tree of processes to files and makes
// it again from them.
//
// Words: images are those files, in a directory; to dump is to write them, to restore to make
// the processes; a worker is one CRIU that takes one request on a socket; a stage is a point of
// its work at which it waits until it is told to go on.
//
// Invariants: from Frozen until its worker ends no dumped process runs, and none that is
// restored runs before its worker is let go at Complete.
//
// On failure: when a worker's socket is closed, or the worker dies, dumped processes go on as
// they were. Restored ones are killed, but at Complete: there they begin to run.
package criu
