// Package meta is the replicated state machine of a volume's metadata: it
// turns the modification log's operations into inodes, names, extents, locks
// and sessions, and is the final judge of what each operation may do.
//
// # Words
//
// A command is one entry of the group's log: it opens a session, ends one, or
// does a batch of operations for one. An extent says where a range of a file is.
// An orphan is an inode without a name that sessions keep because they have it
// open; those sessions are its keepers. A presumption is what an operation's
// author believed of the name space; when it no longer holds the operation is
// refused with class NameTooOld. A snapshot is the volume as it was at one moment.
// Its heir is the newest one before it: what it keeps goes there when it is dropped.
// A fold moves content that came with the log from the state to blocks. A relocation
// points extents at copies of their bytes in other blocks.
//
// # Keys
//
// All keys begin with the group's prefix; numbers are eight bytes, big endian,
// so that keys sort as numbers do. CBOR values are structs with integer keys.
//
//	'c'                    counters: next inode, inodes, bytes (CBOR)
//	'i' ino                inode: Attr, target of a symlink, flags (CBOR)
//	'e' dir name           directory entry: inode u64, S_IFMT bits u32
//	'x' ino offset         Extent (CBOR); never a hole
//	'a' ino name           value of an extended attribute
//	's' session            open session (CBOR)
//	'd' session seq        Results of a command, until acknowledged (CBOR)
//	'o' ino session        keeper of an orphan
//	'p' session ino        the same, found from the session
//	'l' ino                []Lock, sorted (CBOR)
//	'm' session ino        this session holds locks on this inode
//	'r'                    Reach, as the last command said (CBOR)
//	'q' session            Away: it was not renewed in time (CBOR)
//	'v' snapshot           snapshot; its number is the log index that took it (CBOR)
//	'k' snapshot key       what key said when it was taken, if that has changed since:
//	                       1 and the value, or nothing if there was no such key
//	'g' ino                remains: an inode that is gone, whose extents and extended
//	                       attributes are still in their place, for a snapshot (CBOR)
//
// The root directory exists in an empty space: it is written when it first
// changes.
//
// # Invariants
//
//   - Apply depends on the state, the index and the command alone: no clock, no
//     randomness, no order of a map. Equal logs give equal keys and values.
//   - A refused operation changes nothing, a refused command neither; but it may keep
//     something for a snapshot that is not kept yet (txn.keepAhead).
//   - The extents of a file do not overlap, end at or before its size, and
//     Attr.Alloc is the sum of their lengths; Stat's bytes are the sum of Alloc.
//   - Attr.Size of a directory is the number of its entries, Attr.Nlink is 2
//     plus its subdirectories, Attr.Parent the one directory that names it.
//   - An inode has a name or a keeper.
//   - Locks of two owners conflict only where one was inherited from the other (pass.go).
//   - A snapshot has of each key 'i', 'e', 'x' and 'a' what it keeps itself; else what
//     the first later one keeps, also one that is being dropped; else what the key says.
//     So whatever changes one of them first keeps it for the newest snapshot, unless no
//     snapshot has the inode under a name (txn.preserve). All changes go through txn's
//     set, save, delete and clear, or txn.rangeDelete; but for a fold or a relocation, after
//     which the same keys have the same bytes.
//   - An inode is in a snapshot if it had a name then: orphans are not.
//   - WalkBlocks names each block that the present or a snapshot has. One that it has
//     ceased to name it names again only if it is written again.
//   - Without snapshots there is nothing of them in the state.
//   - Each operation that changes an inode adds one to its Version and moves its
//     Ctime forward. One that changes its data sets Mtime to that Ctime, so
//     Mtime moves forward too, unless a program had set it into the future.
//
// # Locks
//
// A Machine has no mutex: the group calls Apply from one goroutine. A View is as
// safe as its reader.
//
// # Failure
//
// A malformed command is refused by its Results. A state that cannot be read or
// decoded makes Apply panic with an error: a replica that cannot tell its state
// must stop, going on would make it differ from the others. Views return the
// same as errors of class Corrupt or IO.
package meta
