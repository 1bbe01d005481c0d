// Package pagestore keeps the images of a job in a directory of the tree, so that the next ones cost
// only the pages that are new.
//
// Words: a page is 4 KiB of an image; a pack is a file of pages, with their sums behind them; the manifest
// says of which pages each image is made; its seal is its sum, in an extended attribute; the log is the
// file in which package rollback notes what the job changes afterwards.
//
//	manifest           "UNUMCKPT", a version in one byte, Manifest in CBOR
//	pages-JOB-RANDOM   a pack
//	undo-JOB-RANDOM    the log
//
// Invariants:
//   - A directory has one whole checkpoint, or none. The next one takes its place by one rename, when all that
//     it names is durable. Packs never change.
//   - Root restores what is in the images, and they may hold what their user must not read. So all files are
//     root's alone, only root can set a seal, and each page is checked against sums that lead back to it.
//   - Of the packs that a new checkpoint takes over at least half was in use.
//
// On failure: damage is class Corrupt. What a writer that died has left is removed by that job's next one.
package pagestore
