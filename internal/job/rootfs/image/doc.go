// Package image keeps the content of an archive as a directory that can be a command's root.
//
// # Words
//
// An archive is a tar file, plain or compressed by gzip, zstd or bzip2. It holds a root file system, or an
// image: an OCI image layout, or what docker save writes. An image has layers, which are archives
// themselves and are laid on each other. A whiteout is an entry that takes away what lower layers have
// put there. The store is a directory of the user's, in which lie:
//
//	DIGEST               a root file system; DIGEST is the SHA-256 of the archive's file
//	DIGEST-PROCESSOR     an image, which may hold other files for another processor
//	DIGEST-PROCESSOR.env that image's environment; each variable ends with a NUL
//	.seen-STAMP          a symbolic link to one of those: what a file was found to be
//	.lock-DIGEST         locked by who unpacks
//	.work-DIGEST-RANDOM  where that is done
//
// A stamp is a hash of a file's device, inode, size, mtime and ctime, and of the kernel's boot id, without which a
// device number means nothing. Like make and git it misses a write through a mapping that was dirty before.
//
// # What is kept
//
// Directories, files, holes, both kinds of links, named pipes, modes and times of modification; owners if root
// unpacks. Set-id bits, devices and extended attributes, so capabilities too, are left out. The root itself is the user's,
// with mode 755. If it has /etc, then hosts and resolv.conf are there, and are no symbolic links.
//
// # Invariants
//
//   - A directory gets its name by one rename, after all of it is durable, and is not changed afterwards.
//   - Who clears away a work directory renames it first. So one whose lock was lost with a node's session cannot
//     be given a name when half of it is gone.
//   - Symbolic links are resolved in memory, as they will be inside the root. The kernel follows none.
//   - Nothing of an image is decoded before its digest was found right, but for the list that it begins with.
//
// # Lock order
//
// Only one lock is waited for, with no other held.
//
// # Failure
//
// What is an archive's own fault has class Invalid, Corrupt, NotSupported or TooLarge, and leaves nothing in the store. What a
// killed process has left is removed by the next that reads an archive.
package image
