package runc

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/shim"
)

const (
	// startLimit bounds a start, which may fill large volumes from the image.
	startLimit = 30 * time.Minute
	// memoryAllowance is what the monitor and runc may use beyond the container's limit, in bytes.
	memoryAllowance = 24 << 20
	// threadAllowance is the same for its limit of processes and threads.
	threadAllowance = 32
	// recentKill is how long a kill for lack of memory can explain a container's end.
	recentKill = 10 * time.Second
)

// abilities are those that a container's task takes from a process's. With driver.Broadcaster, the agent would bypass
// the stop signal.
type abilities interface {
	driver.Task
	driver.Networked
	driver.Suspendable
	driver.Freezable
	LimitProcesses(most int) error
	Spare()
	Processes() []int
}

// task implements driver.Task and driver.Container.
type task struct {
	abilities
	d  *Driver
	id ids.Job

	started   chan struct{} // closed when Start has succeeded, after which layer does not change
	layer     string        // "" if the job runs without runc
	reaped    bool
	unchecked atomic.Bool // the container has no health command
}

func (d *Driver) wrap(id ids.Job, process driver.Task) *task {
	return &task{abilities: process.(abilities), d: d, id: id, started: make(chan struct{})}
}

// monitorSpec returns the process that runs a container. It is root's, so it gets nothing of the user's environment.
func monitorSpec(spec *driver.Spec) *driver.Spec {
	s := &driver.Spec{Limits: spec.Limits, Lease: spec.Lease, Server: spec.Server, Program: jobapi.Program{
		Path: []byte("/proc/self/exe"), Argv: [][]byte{[]byte(monitor.Name)}, Env: [][]byte{[]byte("GOMAXPROCS=1")}, Cwd: []byte("/"),
		Stdio: spec.Program.Stdio, Nice: spec.Program.Nice, Umask: 0o022}}
	if s.Limits.Memory > 0 {
		s.Limits.Memory += memoryAllowance
	}
	return s
}

func (t *task) Start(spec *driver.Spec) (started driver.Started, err error) {
	c, err := t.d.plan(spec)
	run := container.Run{Job: t.id, Incarnation: spec.Incarnation}
	if c != nil {
		err = t.startMonitor(c, run, monitorSpec(spec))
	} else if err == nil {
		t.d.mu.Lock()
		t.d.discardRun(run)
		t.d.mu.Unlock()
		started, err = t.abilities.Start(spec)
	}
	if err != nil {
		t.Kill()
	} else {
		close(t.started)
	}
	return started, err
}

func (t *task) startMonitor(c *plan, run container.Run, spec *driver.Spec) error {
	t.layer = t.d.layerOf(t.id, t.Handle())
	c.Dir = t.layer
	if err := t.d.acquire(t.layer, label{run, c.origin}); err != nil {
		return t.d.refusal(true, fmt.Errorf("cannot create its writable layer: %w", err))
	}
	t.Spare()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return os.NewSyscallError("socketpair", err)
	}
	link, theirs := os.NewFile(uintptr(pair[0]), "monitor"), os.NewFile(uintptr(pair[1]), "daemon")
	defer link.Close()
	spec.Files = []*os.File{theirs}
	_, err = t.abilities.Start(spec)
	if theirs.Close(); err != nil {
		return err
	}
	if most := int(c.Options.PidsLimit); most > 0 {
		if err := t.LimitProcesses(most + threadAllowance); err != nil {
			return err
		}
	}
	link.SetDeadline(time.Now().Add(startLimit))
	defer context.AfterFunc(t.d.stopping, func() { link.SetDeadline(time.Unix(1, 0)) })()
	return t.direct(link, c)
}

// direct takes the monitor through the start.
func (t *task) direct(link *os.File, c *plan) error {
	var report monitor.Report
	step := func(message any) error {
		switch err := cmp.Or(shim.Write(link, message), shim.Read(link, &report)); {
		case err != nil:
			return fmt.Errorf("the container's start was interrupted: %w", err)
		case report.Problem != "":
			return t.d.refusal(false, errors.New(report.Problem))
		}
		return nil
	}
	if err := step(&c.Plan); err != nil {
		return err
	}
	config, err := c.config(&report.Prepared)
	if err != nil {
		return t.d.refusal(false, err)
	}
	text, err := json.Marshal(config)
	if err != nil {
		return err
	}
	return step(text)
}

func (t *task) hasStarted() bool {
	select {
	case <-t.started:
		return true
	default:
		return false
	}
}

// Nested reports whether the program runs in a container's PID namespace, below that of the monitor and runc.
func (t *task) Nested() bool { return t.hasStarted() && t.layer != "" }

// Signal stops and continues all of a container's processes, because the monitor cannot forward SIGSTOP.
func (t *task) Signal(tell jobapi.Tell) error {
	if sig := unix.Signal(tell.Signal); (sig == unix.SIGSTOP || sig == unix.SIGCONT) && t.hasStarted() && t.layer != "" {
		return t.abilities.(driver.Broadcaster).SignalOthers(tell.Signal)
	}
	return t.abilities.Signal(tell)
}

// Wait blames the memory limit for a container's end only if the first process was killed. As under Docker, a container
// outlives its other processes, so an old kill explains nothing.
func (t *task) Wait(ctx context.Context, stopped func(*jobapi.Stopped)) (driver.Exit, error) {
	exit, err := t.abilities.Wait(ctx, stopped)
	if t.layer != "" && exit.SinceKill > recentKill {
		exit.OverLimit, exit.Starved = false, false
	} else if s := exit.Status; t.layer != "" && s != nil && s.Signal != int(unix.SIGKILL) && s.Code != jobapi.CodeSignal+int(unix.SIGKILL) {
		exit.OverLimit, exit.Starved = false, exit.Starved && s.Code != 0
	}
	return exit, err
}

func (t *task) Reap(giveUp <-chan struct{}) time.Duration {
	cpu := t.abilities.Reap(giveUp)
	if t.layer != "" && !t.reaped {
		t.reaped = true
		t.d.release(t.layer)
	}
	return cpu
}

// Monitor implements driver.Container.
func (t *task) Monitor(ctx context.Context) (net.Conn, error) {
	switch {
	case !t.hasStarted():
		return nil, errs.E(errs.Unavailable, "", "", "the container is still starting")
	case t.layer == "":
		return nil, errs.E(errs.NotSupported, "", "", "the replica runs without runc; run unum doctor on node %v, and then update the service", t.d.Self)
	}
	return dialMonitor(ctx, t.layer)
}

// Health implements driver.Container.
func (t *task) Health(ctx context.Context) (v container.Verdict, err error) {
	if !t.hasStarted() {
		select { // the start usually takes a moment
		case <-t.started:
		case <-t.Done():
		case <-ctx.Done():
		}
	}
	if !t.hasStarted() {
		return container.Verdict{Condition: container.Starting, Why: "its container is starting"}, nil
	} else if t.layer == "" || t.unchecked.Load() {
		return v, nil
	}
	conn, err := t.Monitor(ctx)
	if err != nil {
		return v, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	err = cmp.Or(shim.Write(conn, monitor.Request{}), shim.Read(conn, &v))
	t.unchecked.Store(err == nil && v.Condition == container.Unchecked)
	return v, err
}
