// Package disks spreads one node's blocks over the segment stores of several disks.
//
// # Terms
//
//   - The primary disk holds the data directory, and so the metadata. It is never taken out.
//   - An extra disk is a mount point with a marker, which names its node, and a segment store.
//   - The manifest, in the data directory, lists the extra disks until they are retired.
//
// # Invariants
//
//   - Without extra disks, a Set passes all calls to its one store and writes nothing else.
//   - A disk that is out answers for no block, and stays out until the next Open.
//   - No call waits for a disk that is out, or leaves the caller's buffer with it.
//   - A retiring disk is erased only when each of its blocks is durable on another disk.
//
// # Failure
//
// Open refuses a new disk that is unusable. A disk of the manifest is taken out instead, as is one
// that later fails a write or a probe, or hangs. A failed read costs only its block.
package disks
