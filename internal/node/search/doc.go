// Package search answers `unum find`. The node that is asked searches several volumes at a time, each on a node that
// has a replica, and merges the results.
//
// # Failure
//
// If a replica fails, the next one continues after the last result that has arrived. A volume that no replica can search
// to its end is reported as a problem, and the others continue.
package search
