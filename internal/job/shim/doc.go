// Package shim is process 1 of every job. It starts the program, reaps orphans, forwards signals and
// reports the exit status.
//
// The manager (package agent) starts the shim in a new PID namespace. The link is the socket between
// them, descriptor 3. The program is the user's command.
//
// The program is the shim's child and has its own process group, which receives the job's signals. The
// shim acts as its shell: it owns the session, gives the program the terminal, takes it back when the
// program stops, and reports the stop of an attached job to the manager. The program starts with only
// descriptors 0, 1 and 2 and its forwarded pipes, an empty signal mask and default signal actions. The exceptions are HUP and
// INT, which stay ignored if the caller ignored them; the front end's runtime cannot detect others.
// When the program exits, all other processes in the namespace are killed, and reported if it has succeeded. They get
// more than a moment to end by themselves only if the job has steps, or the daemon terminates it (linger.go).
//
// The shim is the keeper (package ringbuf) of an attached job's streams, so it stays until the manager
// confirms that the home node has all output. It then accepts another job, because starting a shim
// costs more than a short command. The next job finds nothing of the previous one: the old processes
// are dead, and it gets its own mount and IPC namespaces, waiting thread, streams and session keys.
// The shim of a detached job writes the output to the job's directory (package logs). It exits with
// the job, unless the manager that started it has asked it to stay.
//
// A job's PIDs are unique among the live processes of all jobs in the cluster (Numbers).
//
// During a migration, CRIU runs as the shim's child, and the daemon directs both through the shim's
// control socket (control.go).
//
// Invariants:
//   - A stop is reported only after all earlier terminal output is in its ring, and not at all if the
//     program has been continued since.
//   - Exited is sent once to each manager, after the program was reaped.
//   - An attached job never outlives its lease, whatever happens to the daemon. The shim watches the
//     boot-time clock itself, so the lease also expires while the machine is suspended.
//   - A detached job has a lease if it can restart elsewhere. It is frozen while that has lapsed (permit.go).
//     A later daemon renews the lease through a file in the job's directory.
//
// Failures: a failed start is reported with the step and the errno. If the manager goes away, the job
// keeps running. An attached job is offered to the next daemon until its lease expires. The exit status
// of a detached job is left in its exit file.
package shim
