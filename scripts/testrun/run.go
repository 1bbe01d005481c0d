package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// errFailed means that the events already show a failure.
var errFailed = errors.New("tests failed")

// runner compiles and runs stages.
type runner struct {
	root    string // of the source tree, absolute
	summary string // the file for the results by kernel; empty: out

	namespaces, privateTmp bool // what this machine allows

	mu  sync.Mutex // of out
	out io.Writer  // gets the events, and a line of text after each stage
}

func (r *runner) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format, args...)
}

// run compiles everything, and then runs one stage after the other, also after a failure.
func (r *runner) run(stages []*stage) error {
	began := time.Now()
	finished := func(what string) {
		r.printf("== %s took %v\n", what, time.Since(began).Round(time.Second))
		began = time.Now()
	}
	if _, err := r.goCommand(nil, "build", "-o", r.bin("test2json"), "cmd/test2json"); err != nil {
		return err
	}
	for _, s := range stages {
		if err := r.compile(s); err != nil {
			return err
		}
	}
	finished("compilation")
	needed, err := r.goCommand(nil, "env", "GOMOD", "GOROOT", "GOCACHE", "GOMODCACHE", "GOTMPDIR")
	if err != nil {
		return err
	}
	r.namespaces = exec.Command("unshare", "--mount", "--net", "ip", "link", "set", "lo", "up").Run() == nil
	r.privateTmp = !strings.Contains("\n"+needed+os.TempDir(), "\n/tmp/")

	failed := false
	for _, s := range stages {
		if !r.runStage(s) {
			failed = true
		}
		finished(s.name)
		if s.suites[0].guest != nil {
			summary, ok := summarizeKernels(s.suites)
			if !ok {
				failed = true
			}
			if r.summary == "" {
				r.printf("%s", summary)
			} else if err := os.WriteFile(r.summary, []byte(summary), 0o644); err != nil {
				return err
			}
		}
	}
	if failed {
		return errFailed
	}
	return nil
}

// bin returns a path for a compiled program. They are kept, so that only changed ones are linked again.
func (r *runner) bin(name string) string { return filepath.Join(r.root, "bin", "tests", name) }

func (r *runner) goCommand(env []string, args ...string) (string, error) {
	cmd := exec.Command(cmp.Or(os.Getenv("GO"), "go"), args...)
	cmd.Dir = r.root
	cmd.Env = append(cmd.Environ(), append(env, "GOGC=400")...) // the compiler and linker trade memory for time
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("go %s: %w\n%s", args[0], err, out)
	}
	return string(out), nil
}

// compile builds a stage's binaries. Packages with the same base name need separate directories.
func (r *runner) compile(s *stage) error {
	batches, seen := map[string][]string{}, map[string]int{}
	for i, u := range s.suites {
		if first := slices.IndexFunc(s.suites, func(v *suite) bool { return v.dir == u.dir }); first < i {
			u.binary = s.suites[first].binary // of another guest or test
			continue
		}
		name := filepath.Base(u.dir)
		dir := r.bin(fmt.Sprint(s.name, seen[name]))
		seen[name]++
		u.binary = filepath.Join(dir, name+".test")
		batches[dir] = append(batches[dir], "./"+u.dir)
	}
	for dir, packages := range batches {
		var env []string
		args := []string{"test", "-c", "-vet=off", "-ldflags=-s -w", "-o", dir + "/"} // make lint runs vet
		if s.race {
			env, args = []string{"CGO_ENABLED=1"}, append(args, "-race")
		}
		if _, err := r.goCommand(env, append(args, packages...)...); err != nil {
			return err
		}
	}
	return nil
}

// report runs a suite and converts its output to events. The gate is nil unless the suite begins alone.
func (r *runner) report(s *stage, u *suite, g *gate) error {
	label := u.dir
	if s.race {
		label += "(race)"
	}
	if u.guest != nil {
		label += "(" + filepath.Base(u.guest.kernel) + ")"
	}
	// test2json could start the binary itself, but the tests would inherit its ignored signals.
	output, w := io.Pipe()
	convert := exec.Command(r.bin("test2json"), "-t", "-p", label)
	convert.Stdin = output
	events, err := convert.StdoutPipe()
	if err == nil {
		err = convert.Start()
	}
	if err != nil {
		return err
	}
	result := make(chan error, 1)
	go func() {
		err := r.execute(s, u, g, w)
		if err != nil { // a binary that crashed has printed no verdict
			fmt.Fprintf(w, "%v\n\x16FAIL\n", err)
		}
		w.Close()
		result <- err
	}()
	lines := bufio.NewScanner(events) // test2json splits long lines
	for lines.Scan() {
		var event struct{ Action, Test, Output string }
		_ = json.Unmarshal(lines.Bytes(), &event) // gotestsum reports a line that is no event
		switch {
		case g != nil && event.Output == testenv.GateLine:
			close(g.reached)
		case s.perTest && event.Test == "" && slices.Contains([]string{"start", "pass", "fail"}, event.Action):
			// runStage gives one verdict for all suites of the package.
		default:
			r.printf("%s\n", lines.Bytes())
		}
		if u.guest != nil {
			u.guest.record(lines.Bytes())
		}
	}
	err = errors.Join(lines.Err(), convert.Wait(), output.Close(), <-result)
	if u.guest != nil {
		u.guest.broken = err != nil
	}
	return err
}

// execute runs a suite's binary, if possible with its own mounts, ports and /tmp.
func (r *runner) execute(s *stage, u *suite, g *gate, out io.Writer) error {
	parallel := s.parallel
	if u.alone {
		parallel = s.width
	}
	argv := []string{u.binary, "-test.v=test2json", "-test.paniconexit0", "-test.timeout=3h", fmt.Sprint("-test.short=", s.race),
		fmt.Sprint("-test.parallel=", parallel), "-test.run=^(" + strings.Join(u.names, "|") + ")$"}
	if s.race {
		argv = append(argv, "-test.cpu=1") // see test-race in the Makefile
	}
	dir := filepath.Join(r.root, u.dir)
	if u.guest != nil {
		argv, dir = u.guest.command(r.root, u.dir, argv), r.root
	} else if r.namespaces && !makesLabs(u.dir) {
		tmp, err := os.MkdirTemp("", "unum-test-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(tmp)
		setUp := "ip link set lo up"
		if r.privateTmp {
			setUp += `; mkdir -m 1777 "$0"; mount --bind "$0" /tmp`
		}
		// Standard input is reopened, because a process cannot migrate with a file of another namespace.
		argv = append([]string{"unshare", "--mount", "--net", "sh", "-ec", setUp + `; exec "$@" </dev/null`, tmp + "/tmp"}, argv...)
	}
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "UNUM_TIER="+s.tier.String())
	if g != nil {
		cmd.Stdin, cmd.Env = g.input, append(cmd.Env, testenv.GateVariable+"=1")
	}
	cmd.Stdout, cmd.Stderr = out, out
	cmd.WaitDelay = time.Minute // for a leaked process that holds the output open
	err := cmd.Run()
	if cmd.ProcessState != nil {
		fmt.Fprintf(out, "CPU time: %.1fs\n", (cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()).Seconds())
	}
	return err
}
