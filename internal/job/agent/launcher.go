package agent

import (
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// launcher is the process that has asked for an attached command. It cannot say that SIGSTOP, SIGTTIN or SIGTTOU has
// stopped it, so its home looks, and stops the command. It continues that by itself.
type launcher struct {
	pid     int  // 0: it is not looked at
	held    bool // the home has stopped the command
	follows bool // the command was stopped first, as by Ctrl-Z
}

// newlyStopped reports whether the command is to be stopped now.
func (l *launcher) newlyStopped() bool {
	if l.pid == 0 || l.held || l.follows {
		return false
	}
	l.held = procinfo.StatOf(l.pid).State == 'T'
	return l.held
}

// hears notes that the command has stopped, and reports whether that is news to the launcher, which would stop again.
func (l *launcher) hears(s *jobapi.Stopped) bool {
	l.follows = s.Signal != int(unix.SIGSTOP)
	return !l.held
}

// says notes a message of the launcher.
func (l *launcher) says(t jobapi.Tell) {
	if t.Signal == int(unix.SIGCONT) {
		l.held, l.follows = false, false
	}
}
