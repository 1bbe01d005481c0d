// Package du reports the space used by the files below a path.
//
// It builds on package walk, which checks permissions, and counts a million files in seconds. Each volume is counted
// as of one moment, unless its view fails: the count then continues on the next. If the files that it has passed have
// changed there, it begins the volume again. If it has already told some entries, it tells walk.ErrChanged instead.
//
// # Invariants
//
// A file with several links counts once per Walk, where it is first found.
//
// # Failure
//
// An unreadable directory is reported with the reason, and the rest is counted. A Walk ends when
// its context does.
package du
