// Package ringbuf buffers a command's streams in shared memory that outlives the daemon.
//
// A ring holds the part of one stream that is in transit through one node. Its keeper is the process
// that reads and writes the real file, pipe or terminal: the shim on the executing node, the front end
// on the home node. The daemons copy bytes between the rings of the two nodes. An offset counts bytes
// from the start of the stream and is the same in both rings. The amount of input that the program has
// read travels in the opposite direction (consumed.go).
//
// Invariants:
//   - A writer counts a byte only after storing it, and its space is released only after the next ring
//     or the file has it. A crash in between therefore neither loses nor duplicates data: the next
//     daemon resumes from the offsets that it finds.
//   - On each side, only one goroutine at a time waits on a ring.
//   - A keeper is not trusted. Whatever it writes to the memory, the daemon stays within the ring, and
//     fails with ErrBroken if the offsets are invalid. The daemon always creates the memory itself and
//     accepts no descriptor from a keeper, because closing such a descriptor could block forever.
//
// Failures: if the daemon dies, the keeper retains the memory and continues to read and write its
// files. The next daemon creates a new Set, and the keeper moves into it.
package ringbuf
