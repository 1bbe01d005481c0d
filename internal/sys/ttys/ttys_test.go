package ttys

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestList(t *testing.T) {
	testenv.Program(t, "utmpdump")
	r := Registry{Run: t.TempDir(), UID: func(name string) (uint32, error) {
		return 4001, map[string]error{"nobody": errs.NotFound.Err(), "ldap": errs.Unavailable.Err()}[name]
	}}
	before, self := r.Stamp(), os.Getpid()
	if got := must(r.List()); len(got) != 0 {
		t.Errorf("without files: %v", got)
	}
	var text strings.Builder
	for _, e := range []struct {
		kind, pid  int
		user, line string
	}{
		{7, self, "ana", "pts/1"}, {7, self, "ana", "tty2"}, {8, self, "ana", "pts/3"}, {7, 1 << 23, "ana", "pts/4"}, {7, 0, "ana", "pts/5"},
		{7, self, "nobody", "pts/6"}, {7, self, "ana", ":0"}, {7, self, "ana", "../etc/passwd"}, {7, self, "ana", "sda1"}, {7, self, "ldap", "pts/9"},
	} {
		fmt.Fprintf(&text, "[%d] [%05d] [id  ] [%-8s] [%-12s] [host ] [0.0.0.0 ] [2026-01-01T00:00:00,000000+00:00]\n", e.kind, e.pid, e.user, e.line)
	}
	for _, host := range []string{"tmux(12).%0", ":pts/1:S.0"} {
		fmt.Fprintf(&text, "[7] [%05d] [id  ] [ana     ] [pts/10      ] [%s ] [0.0.0.0 ] [2026-01-01T00:00:00,000000+00:00]\n", self, host)
	}
	undump := exec.Command("utmpdump", "--reverse")
	undump.Stdin = strings.NewReader(text.String())
	files := map[string]string{
		"utmp":               string(must(undump.Output())) + "\x07\x00 a torn record",
		"systemd/sessions/1": fmt.Sprintf("UID=4001\nUSER=ana\nTTY=pts/1\nLEADER=%d\n", self),
		"systemd/sessions/2": fmt.Sprintf("UID=4002\nCLASS=user\nTTY=/dev/pts/7\nLEADER=%d\n", self),
		"systemd/sessions/3": fmt.Sprintf("UID=4003\nLEADER=%d\n", self),
		"systemd/sessions/4": fmt.Sprintf("TTY=pts/8\nLEADER=%d\n", self),
	}
	err := errors.Join(os.MkdirAll(r.sessions(), 0o755), unix.Mkfifo(filepath.Join(r.sessions(), "1.ref"), 0o600))
	for name, data := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(r.Run, name), []byte(data), 0o644))
	}
	if err != nil {
		t.Fatal(err)
	}
	want := map[uint32][]Terminal{4001: {{4001, "pts/1", self}, {4001, "tty2", self}}, 4002: {{4002, "pts/7", self}}}
	if got, err := r.List(); !reflect.DeepEqual(got, want) || !errs.Has(err, errs.Unavailable) {
		t.Errorf("got %v and %v, want %v and the failed lookup", got, err, want)
	}
	if now := r.Stamp(); now[0] == before[0] || now[1] == before[1] {
		t.Error("the stamp has not changed")
	}
}

func TestWrite(t *testing.T) {
	master := must(os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0))
	defer master.Close()
	if err := unix.IoctlSetPointerInt(int(master.Fd()), unix.TIOCSPTLCK, 0); err != nil {
		t.Fatal(err)
	}
	term := Terminal{UID: uint32(os.Geteuid()), Line: fmt.Sprint("pts/", must(unix.IoctlGetInt(int(master.Fd()), unix.TIOCGPTN))), PID: os.Getpid()}
	tty := must(os.OpenFile("/dev/"+term.Line, os.O_RDWR|unix.O_NOCTTY, 0))
	defer tty.Close()
	say := func(text string) func(int) string {
		return func(columns int) string { return fmt.Sprint(text, columns) }
	}
	if err := unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 61}); err != nil {
		t.Fatal(err)
	}

	if err := tty.Chmod(0o600); err != nil || term.Write(say("mesg n"), time.Minute) == nil {
		t.Errorf("written despite mesg n (%v)", err)
	}
	if err := tty.Chmod(0o620); err != nil || (Terminal{term.UID + 1, term.Line, term.PID}).Write(say("other"), time.Minute) == nil {
		t.Errorf("written to another user's terminal (%v)", err)
	}
	flow := func(action int) error { return unix.IoctlSetInt(int(tty.Fd()), unix.TCXONC, action) }
	if err := errors.Join(flow(unix.TCOOFF), term.Write(say("stopped"), time.Millisecond)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a stopped terminal: %v", err)
	}
	if err := errors.Join(flow(unix.TCOON), term.Write(say("hello"), time.Minute)); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len("hello61"))
	if must(io.ReadFull(master, got)); string(got) != "hello61" {
		t.Errorf("the terminal shows %q", got)
	}
}

func FuzzParse(f *testing.F) {
	f.Add([]byte("UID=1\nTTY=pts/0\nLEADER=1\n"))
	f.Add(append([]byte{7}, make([]byte, 500)...))
	f.Fuzz(func(t *testing.T, b []byte) {
		parseSession(string(b))
		if n := len(parseUtmp(b)); n > len(b)/utmpSize() {
			t.Errorf("%d entries in %d bytes", n, len(b))
		}
	})
}
