package upgrade

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/unum-os/unum/test/harness"
)

// A running workload prints the number of each operation that has succeeded, from 1 on, and finally the line lastLine.
// A line that begins with remarkPrefix is only recorded. Any other line is a failure, so a restart cannot go unnoticed.
const (
	lastLine     = "done"
	remarkPrefix = "remark: "
)

// interval is the time from one operation of a worker to the next.
const interval = 100 * time.Millisecond

// progress follows the output of a running workload, and measures the pauses between its operations.
type progress struct {
	name   string
	exited chan error // receives the result of the command that prints the output

	mu      sync.Mutex
	count   int // of operations
	latest  time.Time
	longest time.Duration
	remarks []string
	done    bool
	failure string
}

// follow starts a command that prints a workload's output, and adds the workload to those that each step waits for.
func (m *mixedLab) follow(name string, cmd *exec.Cmd) *progress {
	m.T.Helper()
	out, err := cmd.StdoutPipe()
	if err == nil {
		cmd.Stderr = cmd.Stdout
		err = cmd.Start()
	}
	if err != nil {
		m.T.Fatal(err)
	}
	m.T.Cleanup(func() { cmd.Process.Kill() })
	p := &progress{name: name, exited: make(chan error, 1), latest: time.Now()}
	m.followed = append(m.followed, p)
	go func() {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			p.record(lines.Text())
		}
		err := cmd.Wait()
		p.mu.Lock()
		defer p.mu.Unlock()
		if !p.done {
			p.failure += fmt.Sprintf("\nit has ended early: %v", err)
		}
		p.exited <- err
	}()
	return p
}

// followScript is follow for a script in a node.
func (m *mixedLab) followScript(name, node, script string) *progress {
	return m.follow(name, m.Command(m.T.Context(), "lab", "exec", "--name", m.Name, node, "--", "sh", "-c", script))
}

// followFile is follow for a workload that prints to a file in mixedLab.dir.
func (m *mixedLab) followFile(name, file string) *progress {
	harness.OnMachine(m.T, `touch "$1"`, file)
	return m.follow(name, exec.Command("tail", "-n", "+1", "-f", "--pid", strconv.Itoa(os.Getpid()), file))
}

func (p *progress) record(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case line == strconv.Itoa(p.count+1):
		p.count, p.longest, p.latest = p.count+1, max(p.longest, time.Since(p.latest)), time.Now()
	case line == lastLine:
		p.done = true
	case strings.HasPrefix(line, remarkPrefix):
		p.remarks = append(p.remarks, line)
	case strings.HasPrefix(line, "unum: run: waiting for "): // a slow restart, which the next operation records as a pause
	case len(p.failure) < 2000:
		p.failure += "\n" + line
	}
}

// await waits for a condition on the fields, and ends the test if the workload fails.
func (p *progress) await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	harness.Until(t, p.name+" "+what, harness.HangLimit, func() bool {
		t.Helper()
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.failure != "" {
			t.Fatalf("%s has failed after %d operations:%s", p.name, p.count, p.failure)
		}
		return ok()
	})
}

// awaitAfter waits for an operation that ends after a moment, with a margin for output that was under way then.
func (p *progress) awaitAfter(t *testing.T, moment time.Time) {
	t.Helper()
	p.await(t, "continues", func() bool { return p.count > 0 && p.latest.Sub(moment) > 2*interval })
}

// awaitDone waits for the last line of a workload that was told to stop, and returns the number of its operations.
func (p *progress) awaitDone(t *testing.T) (count int) {
	t.Helper()
	p.await(t, "ends", func() bool { count = p.count; return p.done })
	return count
}

// takeLongestPause returns the longest pause that has ended since the previous call.
func (p *progress) takeLongestPause() (longest time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	longest, p.longest = p.longest, 0
	return longest
}

// takeRemarks returns the remarks since the previous call.
func (p *progress) takeRemarks() (remarks []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	remarks, p.remarks = p.remarks, nil
	return remarks
}

// repeatUntil is the main loop of a worker. It performs and reports operations until the file stop exists, and returns
// the exit code. An operation may report that it had nothing to do.
func repeatUntil(stop string, operation func(number int) (performed bool, err error)) int {
	for number, tick := 1, time.Tick(interval); ; <-tick {
		_, err := os.Stat(stop)
		if err == nil {
			fmt.Println(lastLine)
			return 0
		}
		performed := false
		if os.IsNotExist(err) {
			performed, err = operation(number)
		}
		if err != nil {
			fmt.Println(err)
			return 1
		}
		if performed {
			fmt.Println(number)
			number++
		}
	}
}

// worker returns the shell command that runs one of harness.Workers.
func (m *mixedLab) worker(name string, args ...string) string {
	return fmt.Sprintf("env UNUM_TEST_WORKER=%s %s %s", name, m.TestBinary(), strings.Join(args, " "))
}
