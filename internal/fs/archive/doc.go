// Package archive writes a volume's snapshot as a stream and restores a volume from such a stream.
//
// # Terms
//
// A full ("whole") backup contains an entire snapshot. An incremental one contains the changes
// since an earlier, base snapshot. In identifiers, "then" is the base and "now" is the later
// snapshot. A step is a change that tar cannot express: a removed name, a renamed file, or part of
// a file.
//
// # Access to files
//
// The receiver runs in the command's process and writes through the mount, so it reaches vfs.Tree
// as any program does. A mirror has a receiver in the daemon instead (Update).
// The sender reads below that interface, from a meta.View and the block store.
// It needs the inodes that changed between two snapshots and their block lists, to skip unchanged
// ranges without reading them. It must also export a stopped node's data, which no Tree serves.
//
// # Format
//
// A backup is a pax tar archive, and GNU tar and bsdtar can extract a full one. Holes use GNU
// sparse format 1.0, rounded to 512 bytes. Extended attributes are stored as SCHILY.xattr, and ACLs
// also as SCHILY.acl. A note is a global header with a single comment record, which contains CBOR
// and which every tar skips. A directory entry is repeated wherever two notes would be adjacent.
//
//	note: head           version, volume, snapshot and base snapshot
//	files and notes      in the order in which they are applied
//	note: sum            SHA-256 of everything before it
//	the root again       some programs require a file after each note
//
// An incremental backup contains whole files if they are new or share no content with their old
// version, and otherwise the ranges that differ.
//
// # Order
//
// Names whose target has changed come first, deepest first, with their old paths. Files that
// survive are set aside under their inode numbers. New and changed files follow from the root down,
// with their new paths, and files that were set aside are moved back. Renames therefore cost
// nothing, and each end needs to know only its current path.
//
// # Reading by index
//
// Extract, List and Salvage read a chain of Stored archives at any offset. They take names and attributes from each
// archive's index (index.go), follow renames and links through the chain (extract_names.go), and read only the content
// that they need (replay.go). Damaged content thus costs only its file. For an archive without a readable index, they
// first build one from the data (stored_scan.go).
//
// # Invariants
//
//   - The sender reads what has changed. It searches the names only for files changed in place,
//     because an inode does not record its own.
//     It keeps in memory the numbers of changed inodes and one path for each file with links still
//     to come.
//   - A full backup is received below Unfinished and moved into place once its end is read and its
//     checksum matches. An incremental backup is applied in place while Unfinished exists in the
//     root. A receiver that finds Unfinished rolls the volume back to its last snapshot, by the
//     same mechanism in reverse.
//   - Other programs can write during a receive. Unexplained compares the result with an outline of
//     the backup, and the receiver keeps no snapshot that fails this check.
//   - No symbolic link or ".." is followed out of the volume.
//
// # Failure
//
// Errors caused by the backup itself say so and have class Corrupt, Invalid or NotSupported.
package archive
