// Package pagestore stores a job's CRIU images in a directory of the shared file system, so that
// each later checkpoint writes only new pages.
//
// A page is 4 KiB of an image. A pack is a file of pages followed by their checksums. The manifest
// lists the pages of each image, and its seal is its checksum, kept in an extended attribute.
// Package rollback records the job's later changes in the log.
//
//	manifest           "UNUMCKPT", a one-byte version, Manifest in CBOR
//	pages-JOB-RANDOM   a pack
//	undo-JOB-RANDOM    the log
//
// Invariants:
//   - A directory holds one complete checkpoint or none. The next replaces it with a single
//     rename, after everything that it refers to is durable. Packs never change.
//   - Root restores the images, and they may contain data that their user must not read. So only
//     root can access the files or set a seal, and every page is verified by a chain of checksums
//     that ends in the seal.
//   - A new checkpoint reuses a pack only if at least half of it was in use.
//
// Failures: damage has class Corrupt. The job's next writer removes what a crashed writer left.
package pagestore
