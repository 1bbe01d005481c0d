package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// shutdownGrace is how long the runner waits for a signal of its own after one has killed a test. A shutdown
// signals all processes, in any order, and is no failure of the test.
const shutdownGrace = 2 * time.Second

// outcome is how a suite's process has ended.
type outcome struct {
	failure   error
	wall, cpu time.Duration // since its turn came, if it has waited at a gate
	exact     bool          // cpu includes the labs, if it can have any
}

// runSuite runs a suite, and passes its events to a function. An error is the runner's, not the suite's.
func (r *runner) runSuite(ctx context.Context, u *suite, g *gate, observe func(event)) (outcome, error) {
	// test2json could start the binary itself, but the tests would inherit its ignored signals.
	output, w := io.Pipe()
	convert := exec.Command(r.bin("test2json"), "-t", "-p", u.label())
	convert.Stdin, convert.SysProcAttr = output, &syscall.SysProcAttr{Setpgid: true}
	events, err := convert.StdoutPipe()
	if err == nil {
		err = convert.Start()
	}
	if err != nil {
		return outcome{}, err
	}
	var result outcome
	executed := make(chan error, 1)
	go func() {
		var err error
		if result, err = r.execute(ctx, u, g, w); result.failure != nil { // a binary that crashed has printed no verdict
			fmt.Fprintf(w, "%v\n\x16FAIL\n", result.failure)
		}
		w.Close()
		executed <- err
	}()
	lines := bufio.NewScanner(events) // test2json splits long lines
	for lines.Scan() {
		var e event
		switch err = errors.Join(err, json.Unmarshal(lines.Bytes(), &e)); {
		case g != nil && e.Output == testenv.GateLine:
			close(g.reached)
		case e.Test != "" || e.Action == "output": // a package may have several suites, and the runner gives its verdict
			observe(e)
		}
	}
	output.Close()
	err = errors.Join(err, lines.Err(), convert.Wait(), <-executed)
	return result, err
}

// arguments returns the command line of a suite's binary.
func (u *suite) arguments() []string {
	parallel := 4
	switch {
	case u.stage == raceStage:
		parallel = 2
	case u.stage == kernelStage || u.stage == clusterStage && !u.alone:
		parallel = 1
	}
	argv := []string{u.binary, "-test.v=test2json", "-test.paniconexit0", "-test.timeout=3h",
		fmt.Sprint("-test.parallel=", parallel), "-test.run=^(" + strings.Join(u.names, "|") + ")$"}
	if u.stage == raceStage {
		argv = append(argv, "-test.short", "-test.cpu=1") // see test-race in the Makefile
	}
	return argv
}

// execute runs a suite's binary, if possible with its own mounts, ports and /tmp. It needs a goroutine of its own.
func (r *runner) execute(ctx context.Context, u *suite, g *gate, out io.Writer) (outcome, error) {
	argv, dir, stop := u.arguments(), filepath.Join(r.root, u.dir), syscall.SIGKILL
	if u.guest != nil {
		argv, dir, stop = u.guest.command(r.root, u.dir, argv), r.root, syscall.SIGTERM // scripts/in-kernel cleans up
	} else if r.namespaces && !makesLabs(u.dir) {
		tmp, err := os.MkdirTemp("", "unum-test-"+r.prefix()+"-")
		if err != nil {
			return outcome{}, err
		}
		defer os.RemoveAll(tmp)
		setUp := "ip link set lo up"
		if r.privateTmp {
			setUp += `; mkdir -m 1777 "$0"; mount --bind "$0" /tmp`
		}
		// Standard input is reopened, because a process cannot migrate with a file of another namespace.
		argv = append([]string{"unshare", "--mount", "--net", "sh", "-ec", setUp + `; exec "$@" </dev/null`, tmp + "/tmp"}, argv...)
	}
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, out, out
	cmd.Env = append(cmd.Environ(), "UNUM_TIER="+u.tier.String(), testenv.LabVariable+"="+r.prefix())
	// In the terminal's process group, Ctrl-C would reach the test's children and make it fail.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: stop}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, stop) }
	cmd.WaitDelay = time.Minute // for a leaked process that holds the output open
	var input io.Closer
	var turn <-chan struct{}
	if g != nil {
		var err error
		if input, err = cmd.StdinPipe(); err != nil {
			return outcome{}, err
		}
		turn, cmd.Env = g.turn, append(cmd.Env, testenv.GateVariable+"=1")
	}

	runtime.LockOSThread() // the counter and Pdeathsig belong to the thread, which ends with this goroutine
	counter := countCPU()
	defer counter.close()
	if err := cmd.Start(); err != nil {
		return outcome{}, err
	}
	began, exited := time.Now(), make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	var result outcome
	var setup time.Duration
	select {
	case result.failure = <-exited:
	case <-turn:
		began = time.Now()
		setup, _ = counter.read()
		input.Close()
		result.failure = <-exited
	}
	result.wall = time.Since(began)
	if cmd.ProcessState == nil {
		return outcome{}, result.failure
	}
	if total, ok := counter.read(); ok {
		result.cpu, result.exact = total-setup, true
	} else {
		result.cpu, result.exact = cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime(), !makesLabs(u.dir)
	}

	status := cmd.ProcessState.Sys().(syscall.WaitStatus)
	if slices.Contains([]syscall.Signal{syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGKILL}, status.Signal()) {
		select {
		case <-ctx.Done():
		case <-time.After(shutdownGrace):
		}
	}
	if result.failure != nil && makesLabs(u.dir) { // the labs of a crashed test would slow all later tests
		result.failure = errors.Join(result.failure, r.removeLabs(fmt.Sprint("-", cmd.Process.Pid)))
	}
	return result, nil
}
