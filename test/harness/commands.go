package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Result is the output and the exit code of a command.
type Result struct {
	Out, Err string
	Code     int
}

// String formats the result for a failure's message.
func (r Result) String() string { return fmt.Sprintf("code %d, %q, %q", r.Code, r.Out, r.Err) }

// Run runs a command in a node and keeps its two outputs apart.
func (c *Cluster) Run(node, script string) Result {
	out, errOut, code := c.runScript(60*time.Second, node, strings.ReplaceAll(script, "UNUM", c.BinOn(node)))
	return Result{out, errOut, code}
}

// WaitExitCode waits for a command that was told to end. As a shell does, it returns 128 plus the signal's number for
// a command that a signal has killed.
func WaitExitCode(t *testing.T, cmd *exec.Cmd, out *Output) int {
	t.Helper()
	late := time.AfterFunc(30*time.Second, func() { cmd.Process.Kill() })
	_ = cmd.Wait() // the state says it better
	if !late.Stop() {
		t.Errorf("%v does not end: %s", cmd.Args, out)
	}
	ws := cmd.ProcessState.Sys().(syscall.WaitStatus)
	if ws.Signaled() {
		return 128 + int(ws.Signal())
	}
	return ws.ExitStatus()
}

// Output collects what a command prints. It is safe for concurrent use.
type Output struct {
	mu   sync.Mutex
	buf  bytes.Buffer
	over bool
}

// Write implements io.Writer.
func (l *Output) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.Write(p)
}

// String returns the output so far.
func (l *Output) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.buf.String()
}

// LineCount returns the number of complete lines.
func (l *Output) LineCount() int { return strings.Count(l.String(), "\n") }

// MarkEnded records that the command has ended.
func (l *Output) MarkEnded() {
	l.mu.Lock()
	l.over = true
	l.mu.Unlock()
}

// Ended reports whether MarkEnded was called.
func (l *Output) Ended() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.over
}

// FailsWith checks that a script fails, and that its output contains the words.
func (c *Cluster) FailsWith(node, script, words string) {
	c.T.Helper()
	if out, code := c.Sh(node, script); code == 0 || !strings.Contains(out, words) {
		c.T.Errorf("%s: %s: exit code %d, want a failure with %q: %s", node, script, code, words, out)
	}
}

// Prints checks the output of a script, which must succeed.
func (c *Cluster) Prints(node, script, want string) {
	c.T.Helper()
	if got := strings.TrimSpace(c.Must(node, script)); got != want {
		c.T.Errorf("%s: %s: %q, want %q", node, script, got, want)
	}
}

// MonotonicNow reads a clock that all nodes share, because a lab runs on one kernel.
func MonotonicNow() int64 {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err)
	}
	return ts.Nano()
}

// Seq returns what the command seq prints.
func Seq(from, to int) []byte {
	var b bytes.Buffer
	for i := from; i <= to; i++ {
		fmt.Fprintln(&b, i)
	}
	return b.Bytes()
}

// SignalMarked signals the processes of all nodes that have mark in their command line. After SIGSTOP, it waits until
// all their threads have stopped.
func SignalMarked(t *testing.T, mark string, sig unix.Signal) {
	t.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, f := range files {
		pid, _ := strconv.Atoi(strings.Split(f, "/")[2])
		if b, err := os.ReadFile(f); err != nil || !bytes.Contains(b, []byte(mark)) || unix.Kill(pid, sig) != nil {
			continue
		}
		n++
		if sig == unix.SIGSTOP {
			Until(t, "all threads stand still", time.Minute, func() bool { return standsStill(pid) })
		}
	}
	if n == 0 {
		t.Fatalf("no process with %s", mark)
	}
}

// standsStill reports whether all threads of a process are stopped, or are no more.
func standsStill(pid int) bool {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	return !slices.ContainsFunc(files, func(f string) bool {
		b, err := os.ReadFile(f)
		_, state, _ := strings.Cut(string(b), ") ")
		return err == nil && !strings.HasPrefix(state, "T")
	})
}

// Step runs a subtest, and ends the test if the subtest fails.
func (c *Cluster) Step(name string, run func(*Cluster)) {
	if !c.T.Run(name, func(t *testing.T) { run(c.In(t)) }) {
		c.T.FailNow() // the next step builds on this one
	}
}

// Decode runs a script that must succeed, and decodes its output as JSON.
func (c *Cluster) Decode(node, script string, v any) {
	c.T.Helper()
	if out := c.Must(node, script); json.Unmarshal([]byte(out), v) != nil {
		c.T.Fatalf("%s: %s printed %q", node, script, out)
	}
}

// AwaitSuccess repeats a script until it succeeds.
func (c *Cluster) AwaitSuccess(node, script string) {
	c.T.Helper()
	var out string
	if !Holds(HangLimit, func() bool { var code int; out, code = c.Sh(node, script); return code == 0 }) {
		c.T.Fatalf("%s: %s keeps failing: %s", node, script, out)
	}
}

// Spawn starts a script that lasts until the lab or the test ends, and returns the file with its output.
func (c *Cluster) Spawn(node, script string) string {
	c.T.Helper()
	out := filepath.Join(c.T.TempDir(), "out")
	pid := strings.TrimSpace(c.Must(node, fmt.Sprintf("%s >%s 2>%[2]s.err </dev/null & echo $!", script, out)))
	c.T.Cleanup(func() { c.Sh(node, "kill "+pid) })
	return out
}

// AwaitText waits until a file from Spawn contains a text.
func (c *Cluster) AwaitText(file, text string) {
	c.T.Helper()
	var got []byte
	if !Holds(2*time.Minute, func() bool { got, _ = os.ReadFile(file); return strings.Contains(string(got), text) }) {
		errOut, _ := os.ReadFile(file + ".err")
		c.T.Fatalf("no %q in:\n%s\n%s", text, got[max(0, len(got)-4000):], errOut)
	}
}
