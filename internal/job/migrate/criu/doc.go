// Package criu drives CRIU, the program that saves a process tree to files and recreates it from them.
//
// Those files are the images. A dump writes them, and a restore recreates the processes. A worker is
// one CRIU process that serves one request on a socket. A stage is a point at which a worker waits
// until it is told to continue.
//
// Invariants: no dumped process runs between Frozen and the end of its worker. No restored process
// runs before its worker is released at Complete.
//
// Failures: if a worker dies or its socket is closed, dumped processes resume unchanged. Restored
// processes are killed, except at Complete, where they start to run.
package criu
