// Package remotekv reads a Pebble snapshot of another node through a stream.
//
// The reader asks for pages. A page has all keys of a range, so it also proves that other keys are absent. Pages grow
// while the reads are sequential, and the reader keeps the most recently used ones.
//
// A Recorder remembers what has been read, so that its user can continue on another snapshot that has the same answers.
//
// # Invariants
//
//   - The snapshot does not change, so a page never expires.
//   - A reader holds at most cacheBytes of pages, besides the page at each open cursor.
//
// # Lock order
//
// Reader.fetching, then Reader.mu. Recorder.mu is a leaf.
//
// # Failure
//
// If the stream breaks or stalls, a read that needs another page fails with class Unavailable and ErrBroken. No failure
// looks like a missing key or the end of a range.
package remotekv
