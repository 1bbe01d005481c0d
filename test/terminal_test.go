package test

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// seat is where a person sits: the other end of a terminal, with a shell on a node.
type seat struct {
	t   *testing.T
	c   *cluster
	f   *os.File
	run string // what commands are begun with

	mu    sync.Mutex
	shown []byte
	news  chan struct{}
	at    int // up to where see has looked
}

// prompt is that of the shell, and says how the last command ended.
var prompt = regexp.MustCompile(`<(\d+)>`)

// sit opens a terminal on a node and waits for the prompt.
func (c *cluster) sit(t *testing.T, node, run string) *seat {
	t.Helper()
	f, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	s := &seat{t: t, c: c, f: f, run: strings.ReplaceAll(run, "UNUM", c.bin), news: make(chan struct{}, 1)}
	s.resize(24, 80)
	var tty *os.File
	s.control(func(fd int) error {
		if err := unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0); err != nil {
			return err
		}
		peer, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
		if en != 0 {
			return en
		}
		tty = os.NewFile(peer, "tty")
		return nil
	})
	// Not the lab's own terminal, which would be a second one in between.
	cmd := exec.Command(c.bin, "lab", "exec", "--name", c.name, node, "--", "sh", "-c",
		"cd /unum/term && exec setsid --ctty --wait env TERM=vt100 PS1='<$?>' LC_ALL=C HISTFILE= bash --norc --noprofile --noediting -i <&0 >&0 2>&0")
	cmd.Stdin = tty
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	tty.Close()
	over := make(chan struct{})
	go func() {
		defer close(over)
		for b := make([]byte, 64<<10); ; {
			n, err := f.Read(b)
			s.mu.Lock()
			s.shown = append(s.shown, b[:n]...)
			s.mu.Unlock()
			select {
			case s.news <- struct{}{}:
			default:
			}
			if err != nil { // nobody has the terminal any more
				return
			}
		}
	}()
	t.Cleanup(func() {
		f.Close() // the person goes: the kernel hangs up on the shell
		<-over
		late := time.AfterFunc(10*time.Second, func() { cmd.Process.Kill() })
		cmd.Wait()
		if !late.Stop() {
			t.Error("the shell outlives its terminal")
		}
	})
	s.code()
	return s
}

// control calls f with the terminal; Fd would make reads of it block.
func (s *seat) control(f func(fd int) error) {
	s.t.Helper()
	rc, err := s.f.SyscallConn()
	if err == nil {
		cerr := rc.Control(func(fd uintptr) { err = f(int(fd)) })
		err = errors.Join(err, cerr)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *seat) resize(rows, cols uint16) {
	s.control(func(fd int) error {
		return unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: rows, Col: cols})
	})
}

// say types.
func (s *seat) say(text string) {
	if _, err := s.f.WriteString(text); err != nil {
		s.t.Errorf("cannot type: %v", err)
	}
}

// find waits for a match in what is shown after the last one, and returns its parts.
func (s *seat) find(re *regexp.Regexp) []string {
	s.t.Helper()
	late := time.After(20 * time.Second)
	for {
		s.mu.Lock()
		rest := s.shown[s.at:]
		s.mu.Unlock()
		if m := re.FindSubmatchIndex(rest); m != nil {
			s.at += m[1]
			parts := []string{string(rest[:m[0]])}
			for i := 2; i < len(m); i += 2 {
				parts = append(parts, string(rest[m[i]:m[i+1]]))
			}
			return parts
		}
		select {
		case <-s.news:
		case <-late:
			s.t.Fatalf("%sno %v in %.2000q after %q", s.run, re, rest, s.shown[max(0, s.at-400):s.at])
		}
	}
}

// fg brings the last job to the front, and waits until the terminal is its own: a key
// pressed before would be the shell's.
func (s *seat) fg() {
	s.t.Helper()
	shell := s.front()
	s.begin("fg")
	s.see("\r\n") // the shell says which
	until(s.t, "the job has the terminal", 10*time.Second, func() bool { return s.front() != shell })
}

// front is the process group that has the terminal.
func (s *seat) front() (pgid int) {
	s.t.Helper()
	s.control(func(fd int) (err error) {
		pgid, err = unix.IoctlGetInt(fd, unix.TIOCGPGRP)
		return err
	})
	return pgid
}

// see waits for text and returns what was shown before it.
func (s *seat) see(text string) string {
	s.t.Helper()
	return s.find(regexp.MustCompile(regexp.QuoteMeta(text)))[0]
}

// code waits for the prompt and returns the exit code that it shows.
func (s *seat) code() string {
	s.t.Helper()
	return s.find(prompt)[1]
}

// do types a command, in which RUN stands for how it is run, and returns what it showed,
// its code with it.
func (s *seat) do(command string) string {
	s.t.Helper()
	s.begin(command)
	p := s.find(prompt)
	return p[0] + "code " + p[1]
}

// background starts a command with & and waits for its text and for the prompt, which come in either order.
func (s *seat) background(command, text string) {
	s.t.Helper()
	s.begin(command + " &")
	start := s.at
	s.code()
	prompted := s.at
	s.at = start
	s.see(text)
	s.at = max(s.at, prompted)
}

// begin types a command.
func (s *seat) begin(command string) {
	s.t.Helper()
	s.say(strings.ReplaceAll(command, "RUN ", s.run) + "\n")
	s.see("\r\n") // its echo
}

// responder marks its replies. Those of cat would look like the second echo of a line
// that was typed before unum run took the terminal.
const responder = "RUN sed -u s/^/got:/"

// exchange types a line, and waits for its echo and the responder's reply.
func (s *seat) exchange(line string) {
	s.t.Helper()
	s.say(line + "\n")
	s.see(line + "\r\ngot:" + line + "\r\n")
}

// sat is a list of what programs did at a terminal, and what a person saw of it.
type sat []string

func (l *sat) add(what ...string) { *l = append(*l, what...) }

// stopNotice is how a shell tells of a job that has stopped, if it has by the next prompt.
var stopNotice = regexp.MustCompile(`(\r\n)?\[1\]\+  Stopped .*\r\n`)

// atTerminals is what people do at terminals. Each returns what must be the same however
// the command is run.
var atTerminals = []struct {
	name string
	do   func(s *seat) sat
}{
	{"vi", func(s *seat) (l sat) {
		s.do("printf 'one\\ntwo\\n' >text")
		s.begin("RUN vi text")
		s.see("two")
		s.say("Gothree")
		s.see("three")
		s.say("\x1b:set columns?\r")
		l.add(s.find(regexp.MustCompile(`columns=(\d+)`))[1])
		s.resize(30, 101)
		s.see("three") // it draws anew
		s.say(":set columns?\r")
		l.add(s.find(regexp.MustCompile(`columns=(\d+)`))[1])
		s.say("\x1a")
		l.add(s.code())
		s.fg()
		s.see("three")
		s.say("ofour\x1b:wq\r")
		l.add(s.code())
		l.add(s.do("cat text"))
		return l
	}},
	{"less", func(s *seat) (l sat) {
		s.do("(seq 500; echo needle; seq 500) >text")
		before := s.do("stty -g")
		s.begin("RUN less text")
		s.see("23")
		s.say(" ")
		s.see("46")
		s.say("/needle\r")
		s.find(regexp.MustCompile(`needle\S*\r\n1\r\n`))
		s.say("q")
		l.add(s.code())
		l.add(fmt.Sprint(s.do("stty -g") == before))
		return l
	}},
	{"top", func(s *seat) (l sat) {
		s.begin("RUN top -d 0.3")
		for range 2 {
			s.see("top - ")
		}
		s.say("q")
		l.add(s.code())
		l.add(s.do("stty -g"))
		return l
	}},
	{"password", func(s *seat) (l sat) {
		for _, ask := range []string{
			`RUN bash -c 'read -s -p "secret: " x; echo; echo "it is $x"'`,
			`RUN python3 -c 'import getpass; print("it is " + getpass.getpass("secret: "))'`,
		} {
			s.begin(ask)
			s.see("secret: ")
			s.say("xyzzy\n")
			l.add(s.see("it is xyzzy"))
			l.add(s.code())
			l.add(s.do("stty -g"))
		}
		return l
	}},
	{"paste", func(s *seat) (l sat) {
		raw := make([]byte, 1<<20)
		for i := range raw {
			raw[i] = byte(i % 251)
		}
		lines := bytes.Repeat([]byte("a line of text that somebody pastes, of which none is to be lost\n"), 1<<20/65)
		for _, p := range []struct {
			mode string
			text []byte
		}{{"raw", raw}, {"cooked", lines}} {
			s.begin(fmt.Sprintf("RUN sh -c 'stty %s -echo; echo ready; head -c %d | sha256sum; stty cooked echo'", p.mode, len(p.text)))
			s.see("ready")
			s.say(string(p.text))
			if got := s.see("  -"); strings.TrimSpace(got) != fmt.Sprintf("%x", sha256.Sum256(p.text)) {
				l.add(p.mode + ": " + got)
			}
			l.add(s.code())
		}
		return l
	}},
	{"job control", func(s *seat) (l sat) {
		s.begin("RUN sh -c 'echo up; exec sleep 1000'")
		s.see("up\r\n")
		s.say("\x1a")
		l.add(s.code(), s.job("Stopped"), s.do("bg >/dev/null"), s.job("Running"))
		s.fg()
		s.say("\x03")
		l.add(s.code())

		s.begin(responder)
		s.exchange("hello")
		s.say("\x1a")
		// The command may stop before the shell shows its next prompt, which then says so.
		l.add(s.code(), stopNotice.ReplaceAllString(s.do("bg >/dev/null"), ""), s.job("Stopped (tty input)"))
		s.fg()
		s.exchange("again")
		s.say("\x04")
		l.add(s.code())

		s.do(responder + " &")
		l.add(s.job("Stopped (tty input)"))
		s.fg()
		s.exchange("more")
		s.say("\x1c")
		l.add(s.code())

		// A shell tells nothing to a job that runs when it brings it to the front.
		s.do("RUN sh -c 'until [ -e go ]; do sleep 0.05; done; read x; echo got $x; exit 5' &")
		s.fg()
		s.c.must("n1", "touch /unum/term/go")
		s.say("some\n")
		s.see("got some")
		l.add(s.code(), s.do("rm go"))
		return l
	}},
	{"keys for all", func(s *seat) (l sat) {
		// A shell ends its loop, and a script itself, where a command is interrupted.
		s.begin("for i in 1 2 3; do RUN sh -c 'echo up; exec sleep 1000'; done")
		s.see("up\r\n")
		s.say("\x03")
		l.add(s.code())
		s.begin(`sh -c "RUN sh -c 'echo up; exec sleep 1000'; echo after"`)
		s.see("up\r\n")
		s.say("\x1a")
		l.add(s.code(), s.job("Stopped"))
		s.fg()
		s.say("\x03")
		rest := s.find(prompt)
		l.add(fmt.Sprint(strings.Contains(rest[0], "after")), rest[1])
		// Where no shell could continue it nothing stops.
		s.begin(`script -qec "` + responder + `" /dev/null`)
		s.exchange("hello")
		s.say("\x1a")
		s.see("^Z")
		s.exchange("again")
		s.say("\x04")
		l.add(s.code())
		return l
	}},
	{"output elsewhere", func(s *seat) (l sat) {
		// In the background it goes on, and in front it has what is typed.
		s.do("RUN sh -c 'echo up; exit 5' >log &")
		s.begin("wait %1")
		l.add(s.code(), s.do("cat log"))
		s.do("RUN cat >log &")
		s.fg()
		s.say("some\n")
		s.see("some\r\n")
		s.say("\x04")
		l.add(s.code(), s.do("cat log"))
		// Who has the other end of the pipe is not robbed of keys and passwords.
		const wait = "until [ -e go ]; do sleep 0.05; done"
		s.begin("RUN sh -c 'seq 500; " + wait + "' | less")
		for page := range 10 {
			s.see(fmt.Sprint(23 * (page + 1)))
			s.say(" ")
		}
		s.say("q")
		s.c.must("n1", "touch /unum/term/go")
		l.add(s.code(), s.do("rm go"))
		s.begin("RUN sh -c '" + wait + `' | bash -c 'read -s -p "secret: " x </dev/tty; echo; echo "it is $x"; touch go'`)
		s.see("secret: ")
		s.say("xyzzy\n")
		l.add(s.see("it is xyzzy"), s.code(), s.do("rm go"))
		// But a caller that hides what is typed means it for the command.
		s.begin("stty -echo; echo up; RUN head -n 1 >log; stty echo; cat log")
		s.see("up\r\n")
		s.say("xyzzy\n")
		l.add(s.see("xyzzy"), s.code())
		return l
	}},
	{"window", func(s *seat) (l sat) {
		s.resize(40, 90)
		s.begin(`RUN python3 -uc 'import os, signal, time
def show(*_): print(os.get_terminal_size())
signal.signal(signal.SIGWINCH, show)
show()
while True: time.sleep(0.05)'`) // pause would miss a signal that arrives just before it
		s.see(")'\r\n")
		l.add(s.see("\r\n"))
		s.resize(41, 133)
		l.add(s.see("\r\n"))
		s.say("\x03")
		l.add(s.code())
		return l
	}},
	{"signals", func(s *seat) (l sat) {
		for _, sig := range []string{"HUP", "INT", "QUIT", "USR1", "USR2", "TERM"} {
			s.background("RUN sh -c 'echo up; exec sleep 1000'", "up\r\n")
			s.begin("kill -" + sig + " %1; wait %1")
			l.add(sig, s.code())
			// Not bash: 5.2 spins forever if SIGINT arrives just as it starts to wait for a child.
			s.background(`RUN sh -c 'trap "echo caught; exit 40" `+sig+`; echo up; while :; do sleep 0.02; done'`, "up\r\n")
			s.begin("kill -" + sig + " %1; wait %1")
			s.see("caught\r\n")
			l.add(s.code())
		}
		return l
	}},
	{"ends of streams", func(s *seat) (l sat) {
		l.add(s.do("printf x | RUN cat"))
		l.add(s.do("RUN sh -c 'cat; echo on; exit 3' </dev/null"))
		l.add(s.do("(printf x; exec >&-; exec sleep 0.2) | RUN sh -c 'cat; echo on; exec sleep 0.1'"))
		l.add(s.do("RUN sh -c 'echo x; exec >&-; cat 2>/dev/null; exit 4' | (cat; echo end); echo ${PIPESTATUS[0]}"))
		l.add(s.do("yes | RUN head -n 1; echo ${PIPESTATUS[*]}"))
		l.add(s.do("RUN yes | head -n 1; echo ${PIPESTATUS[*]}"))
		l.add(s.do("RUN seq 300000 | sha256sum"))
		return l
	}},
}

// job waits until the shell says that its only job is in a state, and returns that.
func (s *seat) job(state string) string {
	s.t.Helper()
	until(s.t, s.run+"the job is "+state, 10*time.Second, func() bool {
		return strings.Contains(s.do("jobs -l"), " "+state+"  ")
	})
	return state
}

// TestAsIfTypedHere has a person work at a terminal, with real programs: run plainly, by
// unum run on the same node, and on another. Nothing may tell the three apart. Then many
// commands run that last no time, and many that need each other.
func TestAsIfTypedHere(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := up(t, 3)
	c.must("n1", "mkdir /unum/term")
	for _, a := range atTerminals {
		t.Run(a.name, func(t *testing.T) {
			plain := a.do(c.sit(t, "n1", ""))
			t.Logf("%q", plain)
			for _, run := range []string{"UNUM run --on n1 ", "UNUM run --on n2 "} {
				if got := a.do(c.sit(t, "n1", run)); !slices.Equal(got, plain) {
					t.Errorf("%s\n%q\nplainly\n%q", run, got, plain)
				}
			}
		})
	}
	t.Run("loops end", func(t *testing.T) { loopsEnd(t, c) })
	t.Run("many", func(t *testing.T) { many(t, c) })
	t.Run("at once", func(t *testing.T) { atOnce(t, c) })
}

// loopsEnd interrupts verbs in a shell's loop, which ends there as with any command; and
// a sweep, whose commands hear of it.
func loopsEnd(t *testing.T, c *cluster) {
	s := c.sit(t, "n1", "UNUM run ")
	s.do("id=$(RUN --detach sh -c 'echo up; exec sleep 1000')")
	s.begin(c.bin + " each sh -c 'trap \"echo told; exit 1\" QUIT; touch up; while :; do sleep 0.02; done' <<<x")
	c.must("n1", "until test -e /unum/term/up; do sleep 0.05; done; rm /unum/term/up")
	s.say("\x1c")
	if p := s.find(prompt); p[1] != "131" || !strings.Contains(p[0], "told\r\n") || strings.Contains(p[0], "goroutine") {
		t.Errorf("each, with Ctrl-\\: %.1000q, code %s", p[0], p[1])
	}
	for _, v := range []struct{ verb, up string }{ // and what shows that it is at work
		{"each sh -c 'touch up; exec sleep 1000' <<<x", "test -e /unum/term/up"},
		{"wait $id", "ls -l /proc/$(pgrep -f '^unum wait')/fd 2>/dev/null | grep -q socket"},
		{"logs -f $id", ""},
		{"attach $id", ""},
	} {
		s.begin("for i in 1 2 3; do " + c.bin + " " + v.verb + "; done")
		if v.up != "" {
			c.must("n1", "until "+v.up+"; do sleep 0.05; done")
		} else {
			s.see("up\r\n")
		}
		s.say("\x03")
		if p := s.find(prompt); p[1] != "130" || strings.Contains(p[0], "unum:") {
			t.Errorf("%s: %q, code %s", v.verb, p[0], p[1])
		}
	}
}

// many runs short commands, each of which must give its own output and code: one after
// the other, and 16 at once.
func many(t *testing.T, c *cluster) {
	n := 300
	if testenv.Runs(testenv.Torture) {
		n = 10_000
	}
	for _, k := range []struct {
		n, callers int
		on         string
	}{{n / 3, 1, "--on n2"}, {n, 16, "--on n1"}, {n, 16, "--on n2"}, {n, 16, ""}} {
		began := time.Now()
		out, said, code := c.unum(time.Hour, "lab", "exec", "--name", c.name, "n1", "--", "sh", "-c", fmt.Sprintf(`
			seq %d | xargs -P %d -n 20 sh -c 'for i; do
				out=$(echo "in $i" | %s run %s sh -c "cat; exit $((i %% 100))" 2>&1)
				code=$?
				[ "$out" = "in $i" ] && [ $code = $((i %% 100)) ] && echo right || echo "$i: code $code: $out" >&2
			done' sh`, k.n, k.callers, c.bin, k.on))
		if right := strings.Count(out, "right\n"); right != k.n || said != "" || code != 0 {
			t.Errorf("%d of %d commands %s are right, %d callers: code %d: %.2000s", right, k.n, k.on, k.callers, code, said)
		}
		t.Logf("%d commands %s, %d callers: %v", k.n, k.on, k.callers, time.Since(began))
	}
}

// atOnce has 64 commands run of which none ends before all have begun.
func atOnce(t *testing.T, c *cluster) {
	out := c.must("n1", `cd /unum/term && mkdir at && for i in $(seq 64); do
			{ out=$(UNUM run sh -c 'echo >at/$0; until [ -e all ]; do sleep 0.3; done; echo $0; exit $0' $i 2>&1); echo "$i $? $out" >at/$i.end; } &
		done
		until [ $(ls at | wc -l) = 64 ]; do sleep 0.1; done
		echo >all
		wait
		cat at/*.end | sort -n`)
	var want strings.Builder
	for i := 1; i <= 64; i++ {
		fmt.Fprintln(&want, i, i, i)
	}
	if out != want.String() {
		t.Errorf("%s", out)
	}
}
