// Package ttys finds the terminals at which users are logged in, and writes to them as write(1) does.
//
// It reads both utmp and the sessions of systemd-logind, because a distribution may keep either. A terminal counts only
// while it belongs to the user whom its entry names, so a stale entry, or the terminal of sudo, gets nothing. The panes of
// tmux and screen do not count, because they take output while nobody is attached.
package ttys

import (
	"bytes"
	"encoding/binary"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// Terminal is a terminal with a login.
type Terminal struct {
	UID  uint32
	Line string // its path below /dev
	PID  int    // of the session's leader
}

// Registry reads a machine's logins.
type Registry struct {
	Run string // normally /run
	// UID returns that of an account's name. Class NotFound: there is none.
	UID func(name string) (uint32, error)
}

func (r Registry) utmp() string     { return filepath.Join(r.Run, "utmp") }
func (r Registry) sessions() string { return filepath.Join(r.Run, "systemd/sessions") }

// Stamp returns a value that a login or logout changes, within the precision of file times.
func (r Registry) Stamp() (stamp [2]unix.Timespec) {
	for i, path := range []string{r.utmp(), r.sessions()} {
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil {
			stamp[i] = st.Ctim
		}
	}
	return stamp
}

// device matches the lines of terminals, but not X displays or other devices.
var device = regexp.MustCompile(`^(pts/|tty[A-Za-z]*|hvc)[0-9]+$|^console$`)

// multiplexer matches the host that tmux or screen gives to a pane in utmp.
var multiplexer = regexp.MustCompile(`^tmux\(|:S\.[0-9]+$`)

// List returns the terminals by user. A file that is missing or unreadable has no logins. After an error, some users
// may be missing.
func (r Registry) List() (all map[uint32][]Terminal, failed error) {
	all = map[uint32][]Terminal{}
	usable := func(t Terminal) bool { return device.MatchString(t.Line) && t.alive() }
	add := func(t Terminal) {
		if usable(t) && !slices.ContainsFunc(all[t.UID], func(o Terminal) bool { return o.Line == t.Line }) {
			all[t.UID] = append(all[t.UID], t)
		}
	}
	b, _ := os.ReadFile(r.utmp())
	for name, terminals := range parseUtmp(b) {
		if !slices.ContainsFunc(terminals, usable) {
			continue
		}
		uid, err := r.UID(name)
		if err != nil && !errs.Has(err, errs.NotFound) {
			failed = err
		}
		for _, t := range terminals {
			if t.UID = uid; err == nil {
				add(t)
			}
		}
	}
	sessions, _ := os.ReadDir(r.sessions())
	for _, s := range sessions {
		if s.Type().IsRegular() { // the others are FIFOs
			b, _ := os.ReadFile(filepath.Join(r.sessions(), s.Name()))
			add(parseSession(string(b)))
		}
	}
	return all, failed
}

// utmpSize returns the size of a record. On amd64, glibc keeps its times at 32 bits.
func utmpSize() int {
	if runtime.GOARCH == "amd64" {
		return 384
	}
	return 400
}

// parseUtmp returns the entries of type USER_PROCESS by the user's name, without UIDs; see utmp(5).
func parseUtmp(b []byte) map[string][]Terminal {
	const userProcess = 7
	all := map[string][]Terminal{}
	text := func(field []byte) string { s, _, _ := bytes.Cut(field, []byte{0}); return string(s) }
	for r := range slices.Chunk(b, utmpSize()) {
		if len(r) == utmpSize() && binary.NativeEndian.Uint16(r) == userProcess && !multiplexer.MatchString(text(r[76:332])) {
			name := text(r[44:76])
			all[name] = append(all[name], Terminal{Line: text(r[8:40]), PID: int(int32(binary.NativeEndian.Uint32(r[4:])))})
		}
	}
	return all
}

// parseSession reads the file of a session, as libsystemd does. It returns the zero Terminal if that has no user.
func parseSession(text string) Terminal {
	fields := map[string]string{}
	for line := range strings.SplitSeq(text, "\n") {
		key, value, _ := strings.Cut(line, "=")
		fields[key] = value
	}
	uid, err := strconv.ParseUint(fields["UID"], 10, 32)
	if err != nil || fields["CLASS"] == "greeter" {
		return Terminal{}
	}
	pid, _ := strconv.Atoi(fields["LEADER"])
	return Terminal{UID: uint32(uid), Line: strings.TrimPrefix(fields["TTY"], "/dev/"), PID: pid}
}

func (t Terminal) alive() bool { return t.PID > 0 && unix.Kill(t.PID, 0) != unix.ESRCH }

// accepts reports whether the device is the user's, and has the mode that mesg y sets.
func (t Terminal) accepts(info os.FileInfo, err error) bool {
	return err == nil && info.Mode()&os.ModeCharDevice != 0 && info.Mode()&0o020 != 0 && info.Sys().(*syscall.Stat_t).Uid == t.UID && t.alive()
}

// Accepts reports whether the user is still there, and allows messages.
func (t Terminal) Accepts() bool { return t.accepts(os.Lstat("/dev/" + t.Line)) }

// defaultColumns is the width of a terminal that does not tell its own.
const defaultColumns = 80

// Write shows the text for the terminal's width, as it is. It fails after limit if the terminal takes no output, as after Ctrl-S.
func (t Terminal) Write(text func(columns int) string, limit time.Duration) error {
	refused := errs.E(errs.Permission, "write to", t.Line, "the terminal accepts no messages")
	if !t.Accepts() { // opening a serial line has effects
		return refused
	}
	f, err := os.OpenFile("/dev/"+t.Line, os.O_WRONLY|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer f.Close() // a terminal reports no errors here
	if !t.accepts(f.Stat()) {
		return refused
	}
	columns := defaultColumns
	if raw, err := f.SyscallConn(); err == nil { // Fd could make writes block
		raw.Control(func(fd uintptr) {
			if size, err := unix.IoctlGetWinsize(int(fd), unix.TIOCGWINSZ); err == nil && size.Col > 0 {
				columns = int(size.Col)
			}
		})
	}
	if err = f.SetWriteDeadline(time.Now().Add(limit)); err == nil {
		_, err = f.WriteString(text(columns))
	}
	return err
}
