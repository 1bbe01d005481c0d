// Package segment stores one storage node's blocks on disk, in a log of append-only segment files.
//
// # Terms
//
//   - A block is a 32-byte name and at most MaxData bytes. The name identifies the content, so a
//     second put writes nothing unless the stored copy is damaged.
//   - A record is a block on disk: header, payload, page checksums if it is "paged", and padding.
//   - A segment is a file of records. It is active while it is appended to, and sealed afterwards.
//   - An index file lists a segment's records. Without it, the segment is scanned.
//   - The index maps names to records. It is a database, plus the changes since the last checkpoint
//     in memory. A store below checkpointBytes has no database.
//   - A block is live while the index names it. Everything else in a segment is dead.
//   - A sweep forgets unneeded blocks. Cleaning reclaims their disk space.
//
// # On disk
//
// Numbers are little endian, and all checksums are CRC-32C.
//
//	0000000000000001.seg   4096-byte header (two copies, at 0 and 2048), then records aligned to 64 bytes
//	0000000000000001.idx   name, offset, length and checksum of each record, up to a covered length
//	index/                 the database, unless Config.IndexDir is elsewhere
//	checkpoint             the stamp: the ID of the database's last checkpoint
//	unaltered              absent until the owner has been told of blocks that appeared or vanished
//	lock                   held while the store is open
//	scrub.json             verification progress; dispensable
//
// A put may ask for a compressed ("packed") payload. The record marks it, and reads decompress it.
// Other records are paged, unless they predate page checksums, so that ReadRange can verify a part of them.
// A record's header is bound to its position by a checksum salted with the store, segment and
// offset, and says how much of the segment was durable when it was written. A segment's header
// gives the final length of the previous segment.
//
// # Invariants
//
//   - The index names only durable records. Put returns once its record is synced,
//     whoever wrote it.
//   - A segment is created only when the previous one is fully durable.
//   - Nothing below a segment's durable length is rewritten.
//   - Get and ReadRange return what was put, or an error.
//   - A sweep does not forget a block whose put returned during that sweep.
//   - The last record of a name wins, both in the index and after a crash.
//   - A segment is removed only when nothing in it is live and its formerly live blocks are durable
//     in a later one. The newest segment is kept, so numbers are never reused.
//   - A segment is removed only when no valid database names a block in it or would replay it.
//   - The database holds nothing that the segments do not, except which blocks were forgotten.
//   - A block of which the index cannot tell is unknown, never absent: see ErrUnready.
//
// # Operation
//
// Concurrent puts share one write and one sync. The first becomes the leader, commits for all that
// are queued, and hands over to the first later arrival. Only loading and checkpoints run in
// the background.
//
// Clean selects segments by benefit and cost, as log-structured file systems do, and commits their
// live blocks to the active segment like puts. There is no separate log for old blocks, so recovery
// has only one log end to handle; they still lie together because one cleaning copies many.
// A forgotten block may reappear after Open, unless a checkpoint has followed.
//
// Verify scans a segment for latent damage. Damaged blocks must be fetched from other nodes. Index
// files are rebuilt from the index, and damaged headers and page checksums are repaired by moving the blocks to
// another segment, as Clean does.
//
// # Lock order
//
// Store.cleaning, Store.saving, Store.altering, Store.mu, then files.mu. The last two are not held across a write or
// sync, and the database is read under Store.mu only if a checkpoint has outdated a hint. Only the
// leader touches the end of the active segment.
//
// # Failure
//
// Unacknowledged records may or may not survive a crash. A torn end of the last segment is
// truncated, and a torn range between unacknowledged records becomes padding. Other damage is left
// in place and reported by Damage with class Corrupt, file and offset, and the rest is served. A
// segment that could not be read is not cleaned, because the disk may recover.
//
// A database that is missing, damaged or does not match the stamp is rebuilt, also while the store
// runs. If it cannot be written, the index stays in memory.
//
// A full disk gives class NoSpace and changes nothing. Cleaning may use most of the reserve to free
// space. After any other failed write or sync the disk's contents are unknown, so the segment is
// closed at its durable length and the next put starts a new one.
package segment
