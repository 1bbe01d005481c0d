// Package schedsim runs the placement policies of package policy, the code that unum run uses, on
// simulated machines and jobs.
//
// # Terms
//
// A scenario is a set of machines and jobs; every policy gets the same ones. A preset is a
// distribution of scenarios. A job's slowdown is the time from its arrival to its end, divided by its
// time alone on the fastest machine. A policy's result is the mean over scenarios of the mean over
// each scenario's jobs.
//
// # Model
//
// The model is that of Amir et al. (see package policy). A machine shares its CPUs equally among its
// jobs, at most one CPU each. If their memory exceeds the machine's, all run ten times slower. A
// migrating job pauses for Scenario.Overhead plus the transfer time of its memory, and occupies memory on
// the destination. A job that needs remote data waits in the same way before it starts. Two
// communicating jobs run slower while they are on different machines. Transfers do not interfere.
//
// No policy knows the CPU time of an unfinished job. The policies from the literature see all machines
// at each arrival, as their authors assumed. The policy unum, like a daemon, knows its own machine, and
// the others as of the last full second. If a scenario limits how many machines are known, all policies
// get that view of so many. Each second, every machine runs the daemon's policy.Balancer and
// policy.Gate on the same view. Unlike a daemon, it measures without noise, knows with whom jobs talk,
// may move every job without asking the queue, and looks only every ten seconds while nothing changes.
//
// Under the name Queue, jobs wait for the scheduler of package queue instead of starting at once, and
// then run on the same machines. ReadHistory builds a scenario from a cluster's finished jobs; it is
// the only part of the package that talks to a daemon.
//
// # Invariants
//
// A result depends only on the scenario and the policy, not on a clock, map order or the number of
// processors. Each job receives exactly its CPU time.
package schedsim
