// Package lostfound keeps what a node had changed in the tree and not shipped when it
// lost its session: on the node's own disk, listed, and never applied.
//
// # Words
//
// A rest is the unshipped changes of one loss to the files of one owner. A piece
// is a range of a file with where its bytes are: changed here, or committed
// before. A rest is held while it is in memory only.
//
// # On disk
//
// A rest is a file of frames (package wire), each followed by the CRC-32C of all
// bytes before it: the head, then of each file what it was, its committed pieces
// if they were known, and its changed ones in the order in which they were made;
// at last an end. It has its number for a name, and ends in .part while it is
// written: what a daemon that was killed leaves so is read as far as it is whole.
//
// # Invariants
//
//   - What Keep was given is on disk when it returns, or held, or was dropped with
//     an error in the log, and Summary says so.
//   - Rests never change. They go by Drop only.
//
// # Locks
//
// Store.writing, which is held over the disk, before Store.mu, which is not.
//
// # Failure
//
// A disk that is full, or takes no writes, makes a rest be held; Run tries again.
// Damage is class Corrupt, after all that is whole before it.
package lostfound
