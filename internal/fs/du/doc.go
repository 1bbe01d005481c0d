// Package du reports the space used by the files below a path.
//
// It reads only this node's metadata replicas, and counts a million files in seconds. Each volume
// is counted as of one moment.
//
// # Invariants
//
//   - Callers learn no names or sizes that they could not list themselves: directory permissions
//     are checked as the kernel checks them.
//   - A file with several links counts once per Walk, where it is first found.
//
// # Failure
//
// An unreadable directory is reported with the reason, and the rest is counted. A Walk ends when
// its context does.
package du
