// Package change describes the changes that programs can watch with inotify, and the rules for passing them on. It
// does no I/O and is not safe for concurrent use.
//
// The node that makes a change adds an Event to its Log, and reports the Log to the volume's leader after the change is
// committed. The leader keeps recent reports in a History, from which each watching node's Subscription selects. A
// Filter tells the writers which events somebody waits for.
//
// Events are hints. They are never stored on disk, and a loss is announced as a gap.
package change
