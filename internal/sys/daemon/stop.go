package daemon

import (
	"context"
	"fmt"
	"io"
	"os"
	"syscall"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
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

// drainFile returns the file that asks the holder of a pid file to drain when it is next stopped. A second
// signal would not do, because a process may handle it after the SIGTERM that follows it.
func drainFile(path string) string { return path + ".drain" }

// DrainRequested reports whether Drain has asked the holder of the pid file to move its jobs to other nodes
// and to kill the rest.
func DrainRequested(path string) bool {
	_, err := os.Lstat(drainFile(path))
	return err == nil
}

// RestartFile returns the file with which a supervisor other than systemd promises the holder of a pid file that
// another daemon follows its SignalHandOver at once.
func RestartFile(path string) string { return path + ".restart" }

// RestartPromised reports whether the RestartFile of the pid file exists.
func RestartPromised(path string) bool {
	_, err := os.Lstat(RestartFile(path))
	return err == nil
}

// cancelRequests removes the files above, which concern only one holder of the pid file.
func cancelRequests(path string) error {
	for _, file := range []string{drainFile(path), RestartFile(path)} {
		if err := os.Remove(file); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	return nil
}

// Drain is Stop for a daemon that must leave no job behind.
func Drain(ctx context.Context, path string, wait time.Duration, tell io.Writer) (int, error) {
	if pid, runs, err := Running(path); err == nil && runs && pid > 0 {
		f, err := os.OpenFile(drainFile(path), os.O_WRONLY|os.O_CREATE|syscall.O_NOFOLLOW, 0o644)
		if err == nil {
			err = f.Close()
		}
		if err != nil {
			return pid, errs.E(errs.ClassOf(err), "stop the node", "", "%w", err).WithRemedy("sudo unum down --drain")
		}
	}
	return Stop(ctx, path, wait, tell)
}

// HandOver is Stop for a daemon that is started again soon.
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
		return 0, errs.E(errs.NotSupported, "stop the node", "", "the daemon runs in another PID namespace").WithRemedy("unum down in that namespace")
	}
	ctx, cancel := context.WithTimeoutCause(ctx, wait, errs.Timeout.Err())
	defer cancel()
	if unit := UnitOf(pid); unit != "" && how != SignalHandOver {
		if _, err := systemctl(ctx, systemdLimit, "stop", "--no-block", unit); err != nil {
			return pid, errs.E(errs.Unavailable, "stop the node", unit, "%v", err).WithRemedy("sudo unum down")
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
				WithRemedy("wait and run the command again, or kill -KILL %d, which loses unflushed writes", pid)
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
