// Package walk visits the files of one volume for a user. `unum du` and `unum find` build on it.
//
// A walk does not enter other volumes, but reports where they are mounted. It visits a directory, then its files by
// name, and then its subdirectories.
//
// # Invariants
//
//   - Callers learn nothing that they could not list themselves: directory permissions are checked as the kernel
//     checks them.
//   - Walk.At names the last visit. A walk that continues from there, on any later state of the volume, visits each
//     file once whose path has not changed. If Walk.Unchanged holds for that state, it visits exactly that state's files.
//
// # Failure
//
// An unreadable directory is reported with the reason, and the walk continues. It ends when its context does, or when
// the view fails.
package walk
