// Package image unpacks an archive, or an image from a registry, into a directory that can serve as a command's root.
//
// # Terms
//
// An archive is a tar file, uncompressed or compressed by gzip, zstd or bzip2. It holds either a root
// file system or an image: an OCI image layout or the output of docker save. An image consists of
// layers, which are archives applied in order. A whiteout is an entry that removes files of lower
// layers. The store is a directory owned by the user:
//
//	DIGEST               a root file system; DIGEST is the SHA-256 of the archive file
//	DIGEST-PROCESSOR     an image, whose files may differ by architecture
//	DIGEST-PROCESSOR.env that image's environment, as NUL-terminated variables
//	.seen-STAMP          a symbolic link from a known archive file to its directory
//	.lock-DIGEST         locked by the process that unpacks
//	.work-DIGEST-RANDOM  that process's work directory
//
// An image from a registry is named by the digest of its manifest, and a loaded or built one by that of its configuration:
//
//	sha256.DIGEST-PROCESSOR        its files
//	sha256.DIGEST-PROCESSOR.config its jobapi.ImageConfig; commands that start a job hold a shared lock on it
//	sha256.DIGEST-PROCESSOR.attrs  its list of package attrs
//	.ref-HASH                      a symbolic link whose text is that directory's name, a space and a reference
//	.built-FINGERPRINT             a symbolic link to the directory that a build of these inputs has produced
//
// A stamp is a hash of a file's device, inode, size, mtime and ctime, and of the kernel's boot ID,
// because device numbers are valid for one boot only. Like make and git, it misses a write through a
// mapping that was already dirty.
//
// # What is preserved
//
// Directories, files, holes, hard and symbolic links, named pipes, modes and modification times are
// preserved, and so are owners if root unpacks. Set-ID bits, devices and extended attributes, including
// capabilities, are dropped, except that root's images from a registry keep set-ID bits and capabilities.
// The root directory belongs to the user and has mode 755. If it has /etc,
// then hosts and resolv.conf exist there and are not symbolic links.
//
// # Invariants
//
//   - A directory gets its final name by a single rename, after all of it is durable, and never
//     changes afterwards, except that an Outdated image gains those attributes.
//   - A work directory is renamed before it is removed. A process that lost its lock with its node's
//     session therefore cannot publish a half-removed directory.
//   - Symbolic links are resolved in memory, as they will be inside the root. The kernel follows none.
//   - Except for its top-level index, no part of an image is decoded before its digest is verified.
//
// # Lock order
//
// A process waits for only one lock. Meanwhile it holds no other, except one with a random name, for which nobody waits.
//
// # Failures
//
// A faulty archive yields class Invalid, Corrupt, NotSupported or TooLarge, and leaves nothing in the
// store. The next process that reads an archive removes what a killed process left.
package image
