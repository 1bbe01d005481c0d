// Package du says how much the files below a path take.
//
// It reads this node's replicas of the volumes' metadata, so a million files are counted in
// seconds, and nobody else is asked. Each volume is counted as it is at one moment.
//
// # Invariants
//
//   - Nobody learns of names or sizes that he could not list himself: the rights of each directory
//     are judged as the kernel judges them.
//   - A file with several names counts once in a Walk, where it is found first.
//
// # Failure
//
// A directory that cannot be read is told with the reason, and the rest is counted. A Walk ends
// when its context does.
package du
