package inspect

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// firstPTS is the major number of the first pseudo-terminals, of which each has 256.
const firstPTS = 136

// Terminal returns the path of a job's terminal, which is that of its shim's session; "" if it has none.
func Terminal(shim int) string {
	return terminalPath(procinfo.StatOf(shim).Terminal)
}

// terminalPath returns that of a pseudo-terminal's device number; "" for any other.
func terminalPath(dev uint64) string {
	if unix.Major(dev) < firstPTS {
		return ""
	}
	return fmt.Sprintf("/dev/pts/%d", (unix.Major(dev)-firstPTS)<<8+unix.Minor(dev))
}

// TerminalNumber returns the number in the path of a pseudo-terminal; 0 if it is not one.
func TerminalNumber(path string) int {
	n, _ := strconv.Atoi(strings.TrimPrefix(path, "/dev/pts/"))
	return n
}

// ptyReach is how far above the lowest free number CRIU can create a pseudo-terminal.
const ptyReach = 32

// maxPty is the highest number of a pseudo-terminal that CRIU dumps.
const maxPty = 1000

// terminals are the pseudo-terminals that a job has open. One goes along if it is the job's, or the
// job has made it: by the name of any other it would find a stranger's at the new node.
type terminals struct {
	masters []jobapi.Pty
	open    [][2]string // the path, and the sentence that says who has it
	aliases []Alias
	members [][2]string // a controlling terminal's path, and a process that has it and does not lead its session
}

// controls notes the controlling terminal of a process that is in a session of the job's own and does not lead it.
func (ts *terminals) controls(p, shim *process) {
	if session := p.status.Number("NSsid", 0); session != p.pid && session != shim.status.Number("NSsid", 0) {
		if path := terminalPath(procinfo.StatOf(p.pid).Terminal); path != "" {
			ts.members = append(ts.members, [2]string{path, p.String()})
		}
	}
}

// Alias is a descriptor of /dev/tty.
type Alias struct {
	PID, FD int    // in the job
	Path    string // of the terminal that it stands for; "" if that is unknown or has hung up
	Device  uint64 // of the file system with /dev/tty
}

// resolve describes a descriptor of /dev/tty; ok is false if it has just been closed.
func resolve(p *process, fd int) (a Alias, ok bool) {
	pidfd, err := unix.PidfdOpen(p.pid, 0)
	if err != nil {
		return a, false
	}
	defer unix.Close(pidfd)
	tty, err := unix.PidfdGetfd(pidfd, fd, 0)
	if err != nil {
		return a, false
	}
	defer unix.Close(tty)
	dev, _ := unix.IoctlGetUint32(tty, unix.TIOCGDEV)
	return Alias{p.inner, fd, terminalPath(uint64(dev)), DeviceOf(fmt.Sprint("/proc/self/fd/", tty))}, true
}

// add looks at a descriptor of a device.
func (ts *terminals) add(p *process, fd int, path, has string) {
	if strings.HasSuffix(path, "/ptmx") {
		b, _ := os.ReadFile(p.path("fdinfo/" + strconv.Itoa(fd)))
		if info := procinfo.Status(b); len(info.Words("tty-index")) > 0 {
			ts.masters = append(ts.masters, jobapi.Pty{Number: info.Number("tty-index", 0), PID: p.inner, FD: fd})
		}
	} else if path == "/dev/tty" {
		if a, ok := resolve(p, fd); ok {
			ts.aliases = append(ts.aliases, a)
		}
	} else if strings.HasPrefix(path, "/dev/pts/") {
		ts.open = append(ts.open, [2]string{path, has})
	}
}

// judge says whether all terminals can move, and notes those that the job has made.
func (ts *terminals) judge(s *Survey) error {
	// Of the processes that share a master, the one with the lowest PID restores it.
	slices.SortFunc(ts.masters, func(a, b jobapi.Pty) int { return cmp.Or(a.Number-b.Number, a.PID-b.PID, a.FD-b.FD) })
	ts.masters = slices.CompactFunc(ts.masters, func(a, b jobapi.Pty) bool { return a.Number == b.Number })
	for i, m := range ts.masters {
		if m.Number > maxPty {
			return cannot("it has created /dev/pts/%d (pid %d), and CRIU's limit is %d", m.Number, m.PID, maxPty)
		}
		// Each process restores its descriptors in order, and processes do so concurrently.
		for _, lower := range ts.masters[:i] {
			if m.Number-lower.Number >= ptyReach && (lower.PID != m.PID || lower.FD > m.FD) {
				return cannot("it has created /dev/pts/%d (pid %d) and /dev/pts/%d (pid %d), and CRIU cannot restore numbers that far apart in that order",
					lower.Number, lower.PID, m.Number, m.PID)
			}
		}
	}
	for _, a := range ts.aliases {
		if !slices.ContainsFunc(ts.open, func(t [2]string) bool { return t[0] == a.Path }) {
			return cannot("it has its terminal open only as /dev/tty (pid %d, fd %d)", a.PID, a.FD)
		}
	}
	// CRIU gives such a terminal back only to the session leader.
	if i := slices.IndexFunc(ts.members, func(m [2]string) bool {
		return slices.ContainsFunc(ts.masters, func(p jobapi.Pty) bool { return p.Number == TerminalNumber(m[0]) })
	}); i >= 0 {
		s.Risks.Add(fmt.Sprintf("a move or a restore takes the controlling terminal %s from all but its session leader, so they cannot open /dev/tty (%s)",
			ts.members[i][0], ts.members[i][1]))
	}
	s.Ptys, s.Aliases = ts.masters, ts.aliases
	for _, t := range ts.open {
		if i := slices.IndexFunc(s.Ptys, func(p jobapi.Pty) bool { return t[0] == fmt.Sprint("/dev/pts/", p.Number) }); i >= 0 {
			s.Ptys[i].Slave = true
		} else if t[0] != s.Terminal {
			return cannot("%s, a terminal that is not the job's", t[1])
		}
	}
	return nil
}
