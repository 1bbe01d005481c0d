// Package schedsim is the economy in the laboratory: it runs the policies of package
// sched, the very code of unum run, on simulated machines and jobs.
//
// # Words
//
// A scenario is a set of machines and jobs; every policy is given the same ones. A
// preset is a law by which scenarios are drawn. The slowdown of a job is the time
// from its arrival to its end, divided by the time that it takes alone on the
// fastest machine. What is said of a policy is the mean over scenarios of the mean
// over the jobs of one.
//
// # The model
//
// That of Amir and others (package policy). A machine shares its CPUs
// equally among its jobs, of which none gets more than one; when their memory is more than there is, all are ten
// times slower. A job that moves is away for a tenth of a second and as long as
// its memory takes over the network, and occupies the memory where it goes. So is
// one that must read data which lie elsewhere, before it begins. Two jobs that talk
// take longer while they are on different machines. Transfers do not disturb each other.
//
// No policy knows the CPU seconds of a job that has not ended. Those without moves
// see all machines at the moment of an arrival, as their authors had it. A machine that
// moves jobs knows itself and, anew each second, two others drawn at random, as they
// were at the last full second; it moves one job a second at most. When nothing has
// changed for three seconds it asks itself every tenth second only. unum knows no
// more than that on arrival either. Where a scenario says how many machines are known on arrival,
// that holds for all policies, and what is known is of the last full second.
//
// # Invariants
//
// A result depends on scenario and policy alone: no clock, no order of maps, no
// number of processors. Each job receives exactly its CPU seconds.
package schedsim
