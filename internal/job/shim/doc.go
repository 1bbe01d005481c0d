// Package shim is process 1 of every job: it starts the program, reaps what the
// program leaves behind, passes signals on, and reports how it ended, once.
//
// Words: the manager is the node manager of package agent, which starts the shim
// in a new PID namespace; the program is the command the user typed; the link is
// the socket between manager and shim (descriptor 3).
//
// The program is the shim's child, never process 1 itself, in a process group of its
// own; signals for the job go to that group. The shim is to it what a shell is: the
// session is the shim's, which gives it the terminal, and takes that when the program is
// stopped, and tells the manager of an attached job. The program starts with
// descriptors 0, 1, 2 and no other, an empty signal mask, and every signal at its
// default except those named as ignored: hangup and interrupt, where the caller had
// them ignored (the others the command line's own runtime cannot tell).
//
// When the program ends everything else in the namespace is killed: nothing that a
// command leaves in the background outlives it. A detached job is the way to keep
// something running.
//
// The shim is the keeper (package ringbuf) of an attached job's streams: it reads and
// writes the program's pipes or terminal. It therefore stays until the manager says
// that the job's home has all of them, and then takes another job: to start a shim costs
// more than a short command. What a detached job prints the shim writes to the job's
// directory (package logs), and ends with the job. The next job of a shim finds nothing of the one before: its processes
// are dead, and it gets a mount and an IPC namespace of its own, with the thread that
// waits for it, and new streams and session keys.
//
// The program and what it starts have process numbers that no other live process of the
// cluster's jobs has (Numbers).
//
// A job can leave for another node, and a shim can get one from there: CRIU then runs as its child,
// and a daemon leads both through the shim's door (door.go).
//
// Invariants: a stop is told after all that the terminal showed before is in its ring,
// and not if the program was continued since; Exited is sent once to each manager, after
// the program was reaped; an attached job never outlives its lease, whatever became of
// the daemon, since the shim itself watches the time (on the boot-time clock, so that a
// machine that slept wakes to find it over). A detached job has one if it is to run again
// elsewhere; any daemon can put its end off, by a file in the job's directory.
//
// On failure: what prevents the start is reported with the step and the errno; a
// manager that goes away leaves the job running: an attached one is offered to the next
// daemon until its lease ends, the end of a detached one is found in its exit file.
package shim
