package daemon

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Launch says how a running daemon was started.
type Launch struct {
	Pid  int      // 0 if the process cannot be seen from here; at most Unit is known then
	Unit string   // the systemd service that runs the daemon, if any
	Args []string // without the program's name
	Env  []string
	Dir  string // the working directory
	Log  string // the regular file that is its standard error, if any
}

// LaunchOf describes a process. Only root can describe another user's.
func LaunchOf(pid int) Launch {
	l := Launch{Pid: pid, Unit: UnitOf(pid), Env: procinfo.Environ(pid)}
	if argv := procinfo.Cmdline(pid); len(argv) > 0 {
		l.Args = argv[1:]
	}
	l.Dir, _ = os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	stderr := fmt.Sprintf("/proc/%d/fd/2", pid)
	if path, err := os.Readlink(stderr); err == nil && sameFile(path, stderr) {
		if fi, err := os.Stat(path); err == nil && fi.Mode().IsRegular() {
			l.Log = path
		}
	}
	return l
}

// LaunchOfHolder describes the holder of a pid file. It also works in a job, which sees no process outside itself.
func LaunchOfHolder(ctx context.Context, path string) (Launch, error) {
	pid, runs, err := Running(path)
	switch {
	case err != nil:
		return Launch{}, err
	case !runs:
		return Launch{}, errs.E(errs.NotFound, "", "", "no daemon is running on this machine")
	case pid > 0:
		return LaunchOf(pid), nil
	case !systemdRuns():
		return Launch{}, nil
	}
	written, err := os.ReadFile(path)
	if err != nil {
		return Launch{}, err
	}
	p, err := properties(ctx, "MainPID")
	if err != nil || p["MainPID"] != strings.TrimSpace(string(written)) {
		return Launch{}, err
	}
	return Launch{Unit: Service}, nil
}

// Getenv returns a variable of the daemon's initial environment.
func (l Launch) Getenv(name string) string {
	for _, v := range l.Env {
		if value, ok := strings.CutPrefix(v, name+"="); ok {
			return value
		}
	}
	return ""
}

// Detached reports whether the daemon runs as Start leaves it, so that no terminal or supervisor waits for its end.
func (l Launch) Detached() bool {
	session, err := unix.Getsid(l.Pid)
	return l.Pid > 1 && err == nil && session == l.Pid && l.Log != "" && l.Getenv("SYSTEMD_EXEC_PID") != strconv.Itoa(l.Pid)
}

// Program returns the file that a restart runs: the one that the unit names, or else exe, from which the daemon was
// started. The two differ if the unit was edited, or names a symbolic link that has changed.
func (l Launch) Program(ctx context.Context, exe string) string {
	if l.Unit == "" {
		return exe
	}
	out, _ := systemctl(ctx, systemdLimit, "show", "--property", "ExecStart", "--value", l.Unit)
	return unitProgram(out, exe)
}

// unitProgram reads systemd's description of a command line. It returns exe for a wrapper, such as a shell.
func unitProgram(execStart, exe string) string {
	m := regexp.MustCompile(`^\{ path=(/.*?) ; argv\[\]=`).FindStringSubmatch(execStart)
	if m == nil || filepath.Base(m[1]) != "unum" {
		return exe
	}
	return m[1]
}

// RestartUnit asks systemd to restart a service, and does not wait for that.
func RestartUnit(ctx context.Context, unit string) error {
	_, err := systemctl(ctx, systemdLimit, "restart", "--no-block", unit)
	return err
}

// Exec replaces this process with a program, and returns only if that fails.
//
// A thread other than the first makes the call, so that the kernel ends the first thread as in any exit. The mount's
// guard watches that thread, and would otherwise not help a thread that waits in the mount to end.
func Exec(program string, args, env []string) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if unix.Gettid() == os.Getpid() {
		failed := make(chan error)
		go func() { failed <- Exec(program, args, env) }()
		return <-failed
	}
	return errs.Wrap(syscall.Exec(program, slices.Concat([]string{program}, args), env), "run", program)
}

// ReapInherited collects, as they end, the children that this process had before Exec. The caller must have no
// running child of its own.
func ReapInherited() {
	for _, pid := range procinfo.Children(os.Getpid()) {
		if p, err := os.FindProcess(pid); err == nil {
			go func() { _, _ = p.Wait() }() // fails if whoever has adopted the child was faster
		}
	}
}
