// Package frontend implements the caller's side of `unum run` and `unum sh`: a local process that
// stands in for a command running on another node.
//
// Package jobapi defines the stream kinds. In raw mode, the line discipline of the caller's terminal
// is off, because the job's remote terminal does that work. The front end keeps the command's streams
// (package ringbuf), so that they survive a crash of the daemon.
//
// Invariants:
//   - The terminal's settings are restored on every exit except SIGKILL.
//   - The exit code is the command's, 128+n for signal n, or 125 to 127 with a message on stderr.
//   - All output is written before the exit.
//   - If the command is stopped, or ended by INT or QUIT, this process raises the same signal. If the
//     command has the terminal, the rest of this process group receives it too.
//
// Failures: an attached command waits for an outage to pass (outage.go). If no daemon is expected, or the
// patience ends, the exit code is 125 with a message.
// Output that cannot be written breaks the command's pipe, as it would locally.
//
// The front end binary initializes this package and its imports at every start, so they must stay
// cheap to initialize.
package frontend
