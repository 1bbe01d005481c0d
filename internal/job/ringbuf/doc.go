// Package ringbuf keeps the streams of a command in memory that outlives the daemon.
//
// Words: a ring holds the part of one stream that is on its way through one node;
// its keeper is the process that reads and writes the real file there, pipe or
// terminal: the shim where the command runs, the command line where it was typed;
// the daemon carries the bytes between the rings of two nodes. An offset counts
// the bytes of the stream since its beginning, and is the same in both rings. How much of its
// input a program has read goes the other way (use.go).
//
// Invariants:
//   - A byte is counted by the one who has put it in, after it is there, and its
//     room is given up when the next ring has it, or the file. Whoever dies in
//     between therefore has neither lost nor doubled anything: the next daemon goes
//     on from the offsets that it finds.
//   - On each side one goroutine at a time waits at a ring.
//   - A keeper is not trusted: whatever it writes into the memory, a daemon reads
//     and writes within the ring, and fails with ErrBroken if the offsets are none. The
//     memory is always of the daemon's own making, and no descriptor comes from a keeper:
//     one could be made so that its close never ends.
//
// On failure: a keeper's memory outlives the daemon, and who reads and writes the files
// goes on meanwhile. The next daemon makes a Set of its own, into which the keeper moves.
package ringbuf
