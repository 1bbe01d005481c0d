package daemon

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/errs"
)

// Stop ends the process that holds the pid file and returns its pid when it has
// ended. None running is an error of class NotFound; one that does not end in
// time is left alone, with an error of class Timeout.
//
// A process that systemd supervises is stopped through systemd, which would
// start it again otherwise.
func Stop(ctx context.Context, path string, wait time.Duration, tell io.Writer) (int, error) {
	return end(ctx, path, syscall.SIGTERM, wait, tell)
}

// SignalHandOver has a daemon end and leave all that it can to the next one.
const SignalHandOver = syscall.SIGUSR1

// HandOver is Stop for a daemon that is started again soon. One that systemd supervises is
// restarted through systemd: class Invalid.
func HandOver(ctx context.Context, path string, wait time.Duration, tell io.Writer) (int, error) {
	return end(ctx, path, SignalHandOver, wait, tell)
}

func end(ctx context.Context, path string, how syscall.Signal, wait time.Duration, tell io.Writer) (int, error) {
	pid, runs, err := Running(path)
	if err != nil {
		return 0, err
	}
	if !runs {
		return 0, errs.E(errs.NotFound, "stop the node", "", "no daemon is running on this machine")
	}
	if pid <= 0 {
		return 0, errs.E(errs.NotSupported, "stop the node", "", "the daemon runs where its processes cannot be seen from here").WithRemedy("unum down there")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, wait, errs.Timeout.Err())
	defer cancel()
	if unit := unitOf(pid); unit != "" && how == SignalHandOver {
		return pid, errs.E(errs.Invalid, "stop the node", unit, "systemd starts it again").WithRemedy("systemctl restart %s", unit)
	} else if unit != "" {
		if b, err := exec.CommandContext(ctx, "systemctl", "stop", "--no-block", unit).CombinedOutput(); err != nil {
			return pid, errs.E(errs.Unavailable, "stop the node", unit, "systemctl: %v: %s", err, strings.TrimSpace(string(b)))
		}
	} else if err := terminate(path, pid, how); err != nil {
		return pid, err
	}
	w := waiting{out: tell}
	look := time.NewTicker(lookEvery)
	defer look.Stop()
	for {
		now, runs, err := Running(path)
		if err != nil {
			return pid, err
		}
		if !runs || now != pid {
			return pid, nil
		}
		w.tell(fmt.Sprintf("waiting: process %d is stopping", pid))
		select {
		case <-look.C:
		case <-ctx.Done():
			if context.Cause(ctx) != errs.Timeout.Err() {
				return pid, context.Cause(ctx)
			}
			return pid, errs.E(errs.Timeout, "stop the node", "", "process %d has not ended after %v", pid, wait).
				WithRemedy("wait and say it again, or kill -KILL %d, which costs what is not shipped yet", pid)
		}
	}
}

// terminate sends a signal to the holder of the pid file. The process is held by
// a descriptor before it is looked at again, so that its number cannot have
// passed to another.
func terminate(path string, pid int, how syscall.Signal) error {
	p, err := os.FindProcess(pid)
	if err != nil {
		return errs.Wrap(err, "stop the node", fmt.Sprintf("process %d", pid))
	}
	defer p.Release()
	now, runs, err := Running(path)
	if err != nil || !runs || now != pid {
		return err // it has ended
	}
	if err := p.Signal(how); err != nil && err != os.ErrProcessDone {
		return (&errs.Error{Op: "stop the node", Subject: fmt.Sprintf("process %d", pid), Class: errs.ClassOf(err), Err: err}).WithRemedy("sudo unum down")
	}
	return nil
}

// systemdLimit bounds a question to systemd.
const systemdLimit = time.Second

// Restarting reports whether systemd ends this process to start it again. It does not say
// so to the process, but it knows what it is at.
func Restarting(ctx context.Context) bool {
	unit := unitOf(os.Getpid())
	if unit == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, systemdLimit)
	defer cancel()
	b, err := exec.CommandContext(ctx, "systemctl", "list-jobs", "--no-legend", "--plain").Output()
	return err == nil && restarts(string(b), unit)
}

// ShuttingDown reports whether systemd ends this process because the machine goes down.
func ShuttingDown(ctx context.Context) bool {
	if unitOf(os.Getpid()) == "" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, shutdownAsk)
	defer cancel()
	b, _ := exec.CommandContext(ctx, "systemctl", "is-system-running").Output() // it fails for all states but "running"
	return strings.TrimSpace(string(b)) == "stopping"
}

// shutdownAsk bounds the question to systemd whether the machine goes down: it has much to do then.
const shutdownAsk = 3 * time.Second

// restarts looks for a unit's job in what systemctl list-jobs says.
func restarts(jobs, unit string) bool {
	for line := range strings.Lines(jobs) {
		if f := strings.Fields(line); len(f) >= 3 && f[1] == unit && f[2] == "restart" {
			return true
		}
	}
	return false
}

// unitOf returns the systemd service to which a process belongs, "" if systemd
// does not run here or the process is in no service of that kind.
func unitOf(pid int) string {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return ""
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return ""
	}
	return unit(string(b))
}

// unit finds unum's own service in the text of /proc/PID/cgroup. A daemon that
// somebody started by hand within another service (sshd's, a terminal's) is not
// that service.
func unit(cgroups string) string {
	for line := range strings.Lines(cgroups) {
		f := strings.SplitN(strings.TrimSuffix(line, "\n"), ":", 3)
		if len(f) != 3 || f[1] != "" && f[1] != "name=systemd" {
			continue
		}
		for part := range strings.SplitSeq(f[2], "/") {
			if strings.HasPrefix(part, "unum") && strings.HasSuffix(part, ".service") {
				return part
			}
		}
	}
	return ""
}
