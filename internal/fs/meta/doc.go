// Package meta is the replicated state machine for a volume's metadata. It validates the operations
// in the log and applies them to inodes, names, extents, locks and sessions.
//
// # Terms
//
//   - A command is one Raft log entry. It opens a session, ends one, or runs a batch of operations
//     for one.
//   - An extent locates a range of a file.
//   - An orphan is an unlinked inode that sessions, its keepers, still have open.
//   - A domain holds locks for the clients of a network server, independently of any session.
//   - A presumption is what an operation's author assumed about the namespace. If it no longer
//     holds, the operation is refused with class NameTooOld.
//   - A snapshot is the volume at one moment. Its heir is the newest earlier snapshot, which
//     receives its preserved keys when it is dropped.
//   - A fold moves inline data from the state to blocks. A relocation points extents at copies of
//     their bytes in other blocks.
//   - A reference is a use of a block by an extent, also a preserved one, or by a transaction's pin.
//     Its source is the key that holds it.
//   - An inode's overhead is the part of its metadata that counts against quotas (overhead.go).
//   - The index is the keys that are derived from the others. A survey measures how much of a block
//     is in use.
//
// # Keys
//
// All keys begin with the group's prefix. Numbers are eight bytes, big endian, so keys sort
// numerically. CBOR values are structs with integer keys.
//
//	'c'                    counters: next inode, inodes, bytes (CBOR)
//	'i' ino                inode: Attr, target of a symlink, flags (CBOR)
//	'e' dir name           directory entry: inode u64, S_IFMT bits u32
//	'x' ino offset         Extent (CBOR); never a hole
//	'a' ino name           value of an extended attribute
//	's' session            open session (CBOR)
//	'd' session seq        Results of a command, until acknowledged (CBOR)
//	'b' session            inode numbers and fence for atomic commands (CBOR)
//	't' node               the Number of the node's last numbered atomic command (CBOR)
//	'u' tx                 TxRecord (CBOR); tx is the four numbers of a TxID
//	'w' tx 0 seq           a chunk of its operations: []Op (CBOR)
//	'w' tx 1 ino           it holds this inode while it is prepared
//	'w' tx 2 block         the size of a block that it has stored (CBOR)
//	'j' tx                 TxOutcome (CBOR)
//	'f' slot               ring of the TxIDs that have an outcome (CBOR)
//	'y' volume             in the root volume, the TxID of that volume's last commit (CBOR)
//	'o' ino session        keeper of an orphan
//	'p' session ino        the same, indexed by session
//	'l' ino                []Lock, sorted (CBOR)
//	'm' session ino        this session holds locks on this inode
//	'n' domain             Domain (CBOR)
//	'h' domain ino         this domain holds locks on this inode
//	'r'                    the latest Reach (CBOR)
//	'q' session            Away: the session was not renewed in time (CBOR)
//	'L' session ino        Loss of a session that is away (CBOR)
//	'F' node               Fences (CBOR)
//	'v' snapshot           snapshot, numbered by the log index that took it (CBOR)
//	'k' snapshot key       the key's value at the snapshot, if it has changed since:
//	                       1 and the value, or empty if the key did not exist
//	'g' ino                remains: a deleted inode whose extents and extended
//	                       attributes stay in place for a snapshot (CBOR)
//	'X'                    state of the index: build cursor, journal bounds, totals (CBOR)
//	'R' block              number of references, size, last survey (CBOR)
//	'R' block source       a reference: offset in the block u32, length u32
//	'D' number             references to be removed: block, length of the source u8, source
//	'J' position           journal: previous sequence number u64, then for each change the block and
//	                       its size u32, whose top bit means released
//	'Q' block              the block needs a survey
//	'S' fullness block     the block has dead bytes; fullness is a byte
//	'I' ino                the file has received inline data
//	'U' uid                OwnerUsage (CBOR)
//	'V' key 0 snapshot     this snapshot preserves this key
//	'N' name               the snapshot's number, followed by 1 if it is being dropped
//
// The root directory exists implicitly in an empty state and is written when it first changes.
//
// # Invariants
//
//   - Apply depends only on the state, the index and the command, never on a clock, randomness or
//     map order. Equal logs give equal keys and values.
//   - A refused operation or command changes nothing, except that it may preserve data for a
//     snapshot in advance (txn.keepAhead) or start the index.
//   - A file's extents do not overlap and end at or before its size. Attr.Alloc is the sum of their
//     lengths, and Stat's bytes are the sum of Alloc.
//   - A directory's Attr.Size is its number of entries, Attr.Nlink is 2 plus its subdirectories,
//     and Attr.Parent is the one directory that names it.
//   - Every inode has a name or a keeper.
//   - Locks of two owners conflict only if one was inherited from the other (lock_handoff.go).
//   - A domain's server number never decreases, and only its highest changes the domain's locks.
//   - A snapshot reads an 'i', 'e', 'x' or 'a' key from its own preserved copy, else from the first
//     later snapshot that has one (even one being dropped), else from the live key. A change
//     therefore first preserves the key for the newest snapshot, unless no snapshot has the inode
//     under a name (txn.preserve). All changes go through txn's set, save, delete, clear or
//     rangeDelete, except folds and relocations, which leave the file content of each key
//     unchanged.
//   - A snapshot contains the inodes that had a name when it was taken, so no orphans.
//   - WalkBlocks reports every block of the live volume and its snapshots. A block that it has
//     stopped reporting reappears only if it is written again.
//   - A complete index has every reference that WalkBlocks reports, and others only until their
//     deferred removal. Every write passes through the indexer.
//   - While a transaction is prepared, no session changes its inodes or retires the volume, and no
//     snapshot is taken.
//   - Without snapshots, the state holds no snapshot data, and remains only of large files.
//   - Each operation that changes an inode increments its Version and advances its Ctime. A data
//     change sets Mtime to that Ctime, so Mtime also advances unless a program had set it in the
//     future.
//
// # Lock order
//
// A Machine has no mutex, because the group calls Apply from one goroutine. The mutex of a
// RecordCache is a leaf. A View is as safe for concurrent use as its reader.
//
// # Failure
//
// A malformed command is refused in its Results. Apply panics with an error if the state cannot be
// read or decoded, because a replica that continued would diverge. Views return such failures as
// errors of class Corrupt or IO.
package meta
