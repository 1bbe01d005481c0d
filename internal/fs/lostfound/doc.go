// Package lostfound stores the changes that a node had not flushed when it lost its session. They
// are kept on the node's own disk and listed, but never applied.
//
// # Terms
//
// A Rest is the unflushed changes to one owner's files from one session loss. A piece is a range of
// a file, either changed locally or committed earlier, with the location of its bytes. A Rest is
// held while it exists only in memory.
//
// # On disk
//
// A Rest is a file of frames (package wire), each followed by the CRC-32C of all preceding bytes.
// The header comes first. Then, for each file, come its description, its committed pieces if known,
// and its changed pieces in the order of writing. An end frame comes last. The file is named after
// its number, with the suffix .part while it is written. A .part file left by a killed daemon is
// read as far as it is intact.
//
// # Invariants
//
//   - When Keep returns, its input is on disk, held, or dropped with an error in the log. Summary
//     reports which.
//   - A Rest is immutable, and only Drop removes it.
//
// # Lock order
//
// Store.writing, then Store.mu. Only Store.writing is held across disk I/O.
//
// # Failure
//
// If the disk is full or refuses writes, the Rest is held and Run retries. Reading a damaged file
// yields everything before the damage, then an error of class Corrupt.
package lostfound
