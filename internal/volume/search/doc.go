// Package search answers `unum find`. The node that is asked searches several volumes at a time, each on a node that
// has a replica, and merges the results.
//
// # Failure
//
// If a replica fails, the next one continues after the last result that has arrived. A volume is reported as a problem
// if the files before that result have changed, or if no replica can search it to its end. The others continue.
package search
