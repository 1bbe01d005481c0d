// Package remotekv reads a Pebble snapshot of another node through a stream.
//
// The reader asks for pages. A page has all keys of a range, so it also proves that other keys are absent. Pages grow
// while the reads are sequential, and the reader keeps the most recently used ones.
//
// # Invariants
//
//   - The snapshot does not change, so a page never expires.
//   - A reader holds at most cacheBytes of pages, besides the page at each open cursor.
//
// # Lock order
//
// Reader.fetching, then Reader.mu.
//
// # Failure
//
// If the stream breaks or stalls, every read that needs another page fails with class Unavailable. No failure looks
// like a missing key or the end of a range.
package remotekv
