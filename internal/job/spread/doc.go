// Package spread lets the programs that a job executes run on other nodes (unum run --spread, decision 0158).
//
// A spread program is one that the job's user has named. Each invocation of one is a child. The watcher is a process in the
// job that sees every execve through a seccomp filter (seccomp.go, watcher.go). When a process has loaded a spread
// program, the watcher has it execute Unum's front end instead: the stand-in. The stand-in examines the invocation
// (examine.go), and then either has the daemon run it on another node, or executes the program itself: the child stays.
//
// Invariants:
//   - No file is replaced, so a program that stays, or is only read, is exactly what it would be without Unum.
//   - A child on another node sees the files of its job's node, including /tmp. It stays if it visibly depends on
//     anything else of that node.
//   - A process is placed at most once, and a child on another node has no watcher. A program that starts itself again
//     therefore cannot cause a loop.
//   - A child stays only if no node can have started it.
//   - The watcher runs as the job's user, with CAP_SYS_PTRACE. It changes only processes with that user's identity, and
//     follows the user's paths without that capability.
//
// Failures: if the filter cannot be installed, the job runs without it and says so. If the watcher is killed, every
// later execve in the job fails with ENOSYS, and the job cannot succeed. If the daemon does not answer, children stay.
package spread
