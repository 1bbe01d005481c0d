// Package queue is the scheduler of the batch queue. It admits submissions, decides which tasks start, yield or fail,
// and explains why the others wait. docs/internals/queue-scheduling.md describes the rules.
//
// The package is pure: a result depends only on the Inputs, which it never modifies. It keeps nothing between rounds,
// so each round derives the calendar of deadlines and the reservation for a large job anew.
//
// A candidate is something that waits for room: the pending tasks of a submission, a task that must run again, or a
// suspended one. A booking is the time for which the calendar keeps room for a promised job. A reservation keeps room
// for the first candidate that does not fit. A claim keeps the room that an eviction or a migration is about to free.
// A form is one choice among a job's partitions and layouts. A window is a reservation that an administrator has made.
//
// Invariants: no decision overcommits a node or takes room that a booking needs and could not get back, and repeated
// rounds at the same time end with an empty decision.
package queue
