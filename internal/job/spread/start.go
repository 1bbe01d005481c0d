package spread

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/signals"
)

// WatcherName is the argv[0] that makes the light binary a job's watcher.
const WatcherName = "unum-watcher"

// The watcher's environment, besides the job's PATH and PWD, and UNUM_SOCKET.
const (
	historyVariable  = "UNUM_HISTORY"
	programsVariable = "UNUM_SPREAD" // separated by commas; as arguments, they would make pkill -f find the watcher
)

// linkFD is the watcher's socket to the shim. The filter's descriptor arrives there, and its end tells the watcher to exit.
const linkFD = 3

// finishLimit is how long a watcher may take to store what it has measured.
const finishLimit = time.Second

// Watcher is the shim's handle of a job's watcher.
type Watcher struct {
	PID  int
	link int
}

// Start starts a watcher for the programs that the calling thread starts from now on. That thread must be locked, must be
// root's, and must never execute a program itself. The watcher inherits descriptor 2 for its first message, and null for
// the others.
func Start(p *jobapi.Program, user idmap.IDs, socket string, null int) (*Watcher, error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pair[1])
	// A group of its own keeps the terminal's signals away.
	attr := &syscall.SysProcAttr{Setpgid: true, Credential: &syscall.Credential{Uid: user.UID, Gid: user.GID, Groups: user.Groups}}
	if user.UID != 0 { // Yama would refuse to attach, and a traced set-ID program would lose its privileges
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_PTRACE}
	}
	env := []string{"GOMAXPROCS=4", "UNUM_SOCKET=" + socket, "PATH=" + p.Getenv("PATH"), "PWD=" + string(p.Cwd),
		historyVariable + "=" + historyPath(p), programsVariable + "=" + strings.Join(p.Spread, ",")}
	w := &Watcher{link: pair[0]}
	w.PID, err = syscall.ForkExec("/proc/self/exe", []string{WatcherName},
		&syscall.ProcAttr{Dir: "/", Env: env, Files: []uintptr{uintptr(null), uintptr(null), 2, uintptr(pair[1])}, Sys: attr})
	var l listener
	if err == nil {
		l, err = installFilter()
	}
	if err != nil {
		unix.Close(w.link)
		return nil, err
	}
	defer unix.Close(int(l))
	if err := unix.Sendmsg(w.link, []byte{0}, unix.UnixRights(int(l)), nil, unix.MSG_NOSIGNAL); err != nil {
		unix.Close(w.link)
		return nil, fmt.Errorf("the watcher has ended: %w", err) // the program's execve fails too
	}
	return w, nil
}

// historyPath returns the file that holds a user's measurements, or "".
func historyPath(p *jobapi.Program) string {
	if dir := p.Getenv("XDG_STATE_HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, "unum/spread")
	}
	if dir := p.Getenv("HOME"); filepath.IsAbs(dir) {
		return filepath.Join(dir, ".local/state/unum/spread")
	}
	return ""
}

// Stop tells the watcher that the job has ended, and waits briefly for its exit. w may be nil.
func (w *Watcher) Stop() {
	if w == nil {
		return
	}
	defer unix.Close(w.link)
	unix.Shutdown(w.link, unix.SHUT_WR)
	signals.Retry(func() error { // the shim kills a watcher that is late
		_, err := unix.Poll([]unix.PollFd{{Fd: int32(w.link), Events: unix.POLLIN}}, int(finishLimit.Milliseconds()))
		return err
	})
}
