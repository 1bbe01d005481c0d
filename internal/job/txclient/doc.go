// Package txclient runs a command in a transaction. [Run] is unum tx, and runs in that command's process. It holds the
// transaction through the control API, which job/txserver serves, and starts the command with a child process,
// unum run, which handles terminals and streams.
//
// An attempt on this node (attempt.go) begins a transaction, runs the command, and commits if the command has succeeded.
// After a conflict Run makes another attempt, provided that the command's input can be read again.
//
// An attempt with Options.Agree (agree.go) has one run (run.go) on each of several nodes:
//
//  1. It begins all transactions, and then starts the commands with the same input (input.go).
//  2. Each run that finishes casts a vote (vote.go): its exit code, and digests of its output and changed files.
//     The other runs are stopped when no majority is possible any more, or some time after one has formed.
//  3. If the votes differ, each run validates what it has read. A run with a conflict loses its vote.
//  4. One run of the majority commits, and the others abort. Only then is the agreed output printed.
package txclient
