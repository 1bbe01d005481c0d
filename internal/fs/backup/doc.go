// Package backup makes a stream of a volume's snapshot, and a volume of the stream.
//
// # Words
//
// A whole backup has all that was in a snapshot. Another one has what has changed since an earlier
// snapshot, its beginning. Then and now are the volume in the two. A step is a change for which
// tar has no word: a name that is gone, a file that has another one, a piece of a file.
//
// # The format
//
// A backup is a tar archive in the pax format: GNU tar and bsdtar extract a whole one. Holes
// are written in GNU's sparse format 1.0, rounded to 512 bytes; extended attributes as SCHILY.xattr; ACLs also as
// SCHILY.acl. A note is a global header with one record, a comment, which every tar skips; in it is CBOR.
// A directory's entry is repeated where two notes would follow each other.
//
//	note: head           the version, which volume, which snapshot, and since which
//	files and notes      in the order in which they are to be done
//	note: sum            SHA-256 of all that comes before it
//	the root once more   some programs want a file behind each note
//
// Of what has changed, files that are new, or that have no content in common with what they were, are written whole;
// of others the pieces that differ.
//
// # The order
//
// First come the names that lead elsewhere now, the deepest first, with paths of then: what lives on is put aside under
// its inode's number. Then comes all that is new or changed, from the root down, with paths of now; what was put aside
// is taken from there. So renames cost nothing, whichever they are, and neither end has to know more than the
// path where it is.
//
// # Invariants
//
//   - The sender reads what has changed, and all names: an inode does not know its own. It keeps in memory the
//     numbers of changed inodes, and one path of each file with further names still to come.
//   - A whole backup is received below Unfinished, and moved to its place when its end was read and its sum is
//     right. One of what has changed is done in place; Unfinished stands in the root meanwhile, and whoever
//     finds it there puts the volume back as it was in its last snapshot: that is the same thing, backwards.
//   - Nothing is followed out of the volume: no symbolic link, no "..".
//
// # Failure
//
// All errors that are a backup's own fault have class Corrupt, Invalid or NotSupported and say so.
package backup
