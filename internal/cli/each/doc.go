// Package each is `unum each`: one command for each line of input, over the cluster.
//
// Words: a sweep, a worker and a task are those of package agent/sweep; a task is out
// while a worker has it; a result is a task that has ended, with what it wrote.
//
// The nodes' loads come from the daemon twice a second; each task goes where package
// sched says by the cluster's policy, among the nodes that have room. A node has room for as many
// tasks as it has processors that others leave free, for one at least, and for more where
// tasks are so short that it would wait for the next.
//
// Invariants: what a task wrote is printed whole, once, and not mixed with another's;
// a task whose worker is lost is run again, a few times at most, and what it had written
// is forgotten; a result is in the resume file only when it was printed.
//
// On failure: a daemon that goes away, and no other in time, ends the sweep with code 125,
// its commands with it; the resume file has what was done.
package each
