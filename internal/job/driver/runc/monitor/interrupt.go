package monitor

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

const (
	// signalGrace is how long a command gets to end after each signal.
	signalGrace = time.Second
	// signalRounds is how often its processes are searched in that time.
	signalRounds = 20
)

// interrupt ends a command, children before their parents. Process 1 would inherit an orphan, and PostgreSQL takes
// one that was killed for a crash of its own. After SIGINT, a shell waits for its children and starts no others.
func (m *monitor) interrupt(p *process) {
	if group := p.foreground(); group == p.pid {
		m.children.signal(-group, unix.SIGINT)
	} else {
		unix.Kill(-group, unix.SIGINT)
	}
	if p.endsWithin(signalGrace) {
		return
	}
	for _, sig := range []unix.Signal{unix.SIGHUP, unix.SIGKILL} {
		sent := map[int]bool{}
		for range signalRounds {
			for _, pid := range leaves(p.pid, p.foreground()) {
				if !sent[pid] {
					sent[pid] = true
					unix.Kill(pid, sig)
				}
			}
			if p.endsWithin(signalGrace / signalRounds) {
				return
			}
		}
	}
	m.children.signal(-p.pid, unix.SIGKILL)
}

func (p *process) endsWithin(limit time.Duration) bool {
	select {
	case <-p.ended:
		return true
	case <-time.After(limit):
		return false
	}
}

// foreground returns the process group that has the terminal, or else the process's own.
func (p *process) foreground() int {
	group := p.pid
	control(p.stdio[0], func(fd int) {
		if g, err := unix.IoctlGetUint32(fd, unix.TIOCGPGRP); err == nil && g > 1 {
			group = int(g)
		}
	})
	return group
}

// leaves returns the members of a process group, from pid downwards, that have no other member below them.
func leaves(pid, group int) (found []int) {
	for _, child := range procinfo.Children(pid) {
		found = append(found, leaves(child, group)...)
	}
	if g, _ := unix.Getpgid(pid); g == group && len(found) == 0 {
		return []int{pid}
	}
	return found
}
