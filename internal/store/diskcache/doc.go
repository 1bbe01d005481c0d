// Package diskcache keeps blocks that a node has fetched on its local disk, one file for each.
//
// # Invariants
//
//   - A name always stands for the same bytes, so no entry becomes stale.
//   - Get and ReadRange return only bytes that match a checksum of the name and the contents.
//   - The files fit into the limit beside all reservations, and leave part of the disk free. The least
//     recently used go first; modification times preserve that order across restarts.
//   - Put never waits for the disk. Run writes in the background, and a block is skipped if it falls behind.
//
// # Lock order
//
// Cache.mu is never held during I/O.
//
// # Failure
//
// Every failure is a miss. Files are synced in the background, so a power failure may tear the newest.
// They are deleted when they are read.
package diskcache
