// Package repo keeps backups of a whole cluster in a destination.
//
// # Terms
//
// An archive is a stream of bytes, cut into parts that are encrypted separately, with an index that
// lists them. A backup has archives for its table of contents, for the cluster's definitions, and for
// each volume. A volume's chain is a full archive of package backup and the increments that follow it.
// A manifest names all archives that a backup needs, including those that earlier backups wrote.
//
//	repository.json                      the repository's ID and its cluster
//	unfinished.json                      the manifest, so far, of an interrupted backup
//	backups/ID.json                      a manifest
//	pins/ID                              empty; Prune keeps that backup
//	data/ID/ARCHIVE/index.json           ARCHIVE is contents, definitions or volume-NUMBER[-omitted]
//	data/ID/ARCHIVE/N-SIZE-TAG-SUM.zst.part   compressed in frames (frames.go); format 1 has raw parts, named .part
//	data/ID/ARCHIVE/N-SIZE-TAG-SUM.index      a part of a volume archive's file index (archive.WriteIndex)
//	data/ID/ARCHIVE/N-SIZE-TAG-SUM.seal       a part of a volume archive's seal (seal.go)
//	data/ID/ARCHIVE/PART.copy                 of each part of a file index, a seal or a small archive
//
// Format 1 is only read. A chain can have archives of both formats.
//
// There are two ways to read a volume. Backup.ReadChain streams whole parts, and stops at any damage. Backup.OpenChain
// reads single frames (stream.go, part_read.go), and loses only the damaged ones. Open and OpenChain replace a damaged
// manifest or index with what the archives say (reconstruct.go); all other operations report it.
//
// # Invariants
//
//   - Parts are durable before their index, and indexes before the manifest. A backup exists once its
//     manifest does. Deletion goes in the opposite order.
//   - The manifest has the checksum of each index, and the index that of each part. Creating, resuming,
//     listing and pruning therefore decrypt nothing.
//   - Those checksums are public. The encrypted contents name the backup, the definitions' checksum and
//     each volume's snapshot. Each volume archive names its volume and base, and ends with its own checksum.
//     Rearranged parts or archives are thus detected even if the public checksums were recomputed. A reader of
//     single frames cannot compare that checksum, and takes only the parts that the encrypted seal names.
//   - The cluster keeps the snapshots of a repository's latest backup and of its unfinished one. An increment
//     is written only if that snapshot and the whole chain are present, and the chain lacks no file.
//   - In an append-only repository, Create only adds objects, and Prune needs no lock that Create holds. The files
//     appendonly.go and prune_appendonly.go explain how.
//   - Writers hold the destination's lock. Readers take none, so they work on read-only media.
//     Where they can write, they announce themselves, and Prune spares their backups.
//
// # Failure
//
// A missing, truncated or altered object is an error of class Corrupt, a missing or wrong key one of
// class Unauthorized, and a later format one of class NotSupported.
package repo
