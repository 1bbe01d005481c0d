// Package lostfound stores the changes that a node had not flushed when it lost its session. They
// are kept on the node's own disk and listed, but never applied.
//
// # Terms
//
// A Rest is the unflushed changes to one owner's files from one session loss. A piece is a range of
// a file, either changed locally or committed earlier, with the location of its bytes. A Rest is
// held while it exists only in memory.
//
// Discarded data is a Rest that Unum has given up on purpose, such as an aborted transaction's files.
// A Journal records it beforehand. It has its own limits, does not affect health, and expires unless it may be the
// only copy of something.
//
// # On disk
//
// A Rest is a file of frames (package wire), each followed by the CRC-32C of all preceding bytes.
// The header comes first. Then, for each file, come its description, its committed pieces if known,
// and its changed pieces in the order of writing. An end frame comes last. The file is named after
// its number, with the suffix .part while it is written. A .part file left by a killed daemon is
// read as far as it is intact.
//
// A journal is a head of one sector, followed by records. It is named after its number once it is kept.
// A compacted one refers to blocks of its transaction, which the cluster keeps while Store.Needs says so.
//
// # Invariants
//
//   - When Keep returns, its input is on disk, held, or dropped with an error in the log. Summary
//     reports which.
//   - A Rest is immutable, and only Drop removes it. The store itself drops only discarded data that expires.
//
// # Lock order
//
// Journal.syncing, Journal.mu, Store.writing, Store.mu. Store.mu is not held across disk I/O.
//
// # Failure
//
// If the disk is full or refuses writes, the Rest is held and Run retries. Reading a damaged file
// yields everything before the damage, then an error of class Corrupt.
package lostfound
