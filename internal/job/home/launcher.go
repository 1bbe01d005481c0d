package home

import (
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// Launcher is the process that has asked for an attached command. It cannot say that SIGSTOP, SIGTTIN or SIGTTOU has
// stopped it, so its home looks, and stops the command. It continues that by itself.
type Launcher struct {
	pid     int  // 0: it is not looked at
	held    bool // the home has stopped the command
	follows bool // the command was stopped first, as by Ctrl-Z
}

// NewLauncher returns the Launcher of a request.
func NewLauncher(a *jobapi.Ask, caller socket.Cred) Launcher {
	if !a.Stops {
		return Launcher{}
	}
	return Launcher{pid: caller.PID}
}

// NewlyStopped reports whether the command is to be stopped now.
func (l *Launcher) NewlyStopped() bool {
	if l.pid == 0 || l.held || l.follows {
		return false
	}
	l.held = procinfo.StatOf(l.pid).State == 'T'
	return l.held
}

// Hears notes that the command has stopped, and reports whether that is news to the launcher, which would stop again.
func (l *Launcher) Hears(s *jobapi.Stopped) bool {
	l.follows = s.Signal != int(unix.SIGSTOP)
	return !l.held
}

// Says notes a message of the launcher.
func (l *Launcher) Says(t jobapi.Tell) {
	if t.Signal == int(unix.SIGCONT) {
		l.held, l.follows = false, false
	}
}
