package shim

import (
	"strconv"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// interruption is the signal by which the user has stopped a transaction's command. A command that handles the signal
// and exits with 0 has done only part of its work.
//
// In a shell or an editor, Ctrl-C cancels one step. There it counts only until the user types something else.
type interruption struct{ final, pending atomic.Int32 }

// signal returns 0 if the command was not interrupted.
func (i *interruption) signal() int { return int(max(i.final.Load(), i.pending.Load())) }

// sent notes a signal from outside the job.
func (i *interruption) sent(signal unix.Signal) {
	switch signal {
	case unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGHUP:
		i.final.Store(int32(signal))
	}
}

// typed notes keys for a terminal with these settings.
func (i *interruption) typed(keys []byte, t *unix.Termios, jobControl func() bool) {
	const cooked = unix.ISIG | unix.ICANON
	for _, key := range keys {
		signal := unix.SIGINT
		switch key {
		case 0, '\r', '\n': // 0 disables a key, and an impatient user presses Enter
		case t.Cc[unix.VQUIT]:
			signal = unix.SIGQUIT
			fallthrough
		case t.Cc[unix.VINTR]:
			if t.Lflag&cooked == cooked && !jobControl() {
				i.sent(signal)
			} else {
				i.pending.Store(int32(signal))
			}
		default:
			i.pending.Store(0)
		}
	}
}

// watchKeys makes the terminal of a transaction's program report interruptions.
func (s *shim) watchKeys(program int) {
	jobControl := func() bool { // such a shell gives the terminal to its jobs, and ignores Ctrl-Z itself
		status, _ := s.procs.read(strconv.Itoa(program) + "/status")
		ignored, _ := strconv.ParseUint(strings.Join(procinfo.Status(status).Words("SigIgn"), ""), 16, 64)
		return s.ends.front() != program || ignored&(1<<(unix.SIGTSTP-1)) != 0
	}
	s.ends.watch = func(keys []byte) {
		s.ends.control(func(fd int) {
			if t, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil {
				s.interruption.typed(keys, t, jobControl)
			}
		})
	}
}
