package jobs

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// background starts a command with & and waits for its text and for the prompt, which come in either order.
func background(s *harness.Terminal, command, text string) {
	s.T.Helper()
	s.Begin(command + " &")
	start := s.Consumed
	s.AwaitPrompt()
	prompted := s.Consumed
	s.Consumed = start
	s.Expect(text)
	s.Consumed = max(s.Consumed, prompted)
}

// responder marks its replies. Those of cat would look like the second echo of a line
// that was typed before unum run took the terminal.
const responder = "RUN sed -u s/^/got:/"

// exchange types a line, and waits for its echo and the responder's reply.
func exchange(s *harness.Terminal, line string) {
	s.T.Helper()
	s.Type(line + "\n")
	s.Expect(line + "\r\ngot:" + line + "\r\n")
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
	do   func(s *harness.Terminal) sat
}{
	{"vi", func(s *harness.Terminal) (l sat) {
		s.Do("printf 'one\\ntwo\\n' >text")
		s.Begin("RUN vi text")
		s.Expect("two")
		s.Type("Gothree")
		s.Expect("three")
		s.Type("\x1b:set columns?\r")
		l.add(s.ExpectMatch(regexp.MustCompile(`columns=(\d+)`))[1])
		s.Resize(30, 101)
		s.Expect("three") // it draws anew
		s.Type(":set columns?\r")
		l.add(s.ExpectMatch(regexp.MustCompile(`columns=(\d+)`))[1])
		s.Type("\x1a")
		l.add(s.AwaitPrompt())
		s.Fg()
		s.Expect("three")
		s.Type("ofour\x1b:wq\r")
		l.add(s.AwaitPrompt())
		l.add(s.Do("cat text"))
		return l
	}},
	{"less", func(s *harness.Terminal) (l sat) {
		s.Do("(seq 500; echo needle; seq 500) >text")
		before := s.Do("stty -g")
		s.Begin("RUN less text")
		s.Expect("23")
		s.Type(" ")
		s.Expect("46")
		s.Type("/needle\r")
		s.ExpectMatch(regexp.MustCompile(`needle\S*\r\n1\r\n`))
		s.Type("q")
		l.add(s.AwaitPrompt())
		l.add(fmt.Sprint(s.Do("stty -g") == before))
		return l
	}},
	{"top", func(s *harness.Terminal) (l sat) {
		s.Begin("RUN top -d 0.3")
		for range 2 {
			s.Expect("top - ")
		}
		s.Type("q")
		l.add(s.AwaitPrompt())
		l.add(s.Do("stty -g"))
		return l
	}},
	{"password", func(s *harness.Terminal) (l sat) {
		for _, ask := range []string{
			`RUN bash -c 'read -s -p "secret: " x; echo; echo "it is $x"'`,
			`RUN python3 -c 'import getpass; print("it is " + getpass.getpass("secret: "))'`,
		} {
			s.Begin(ask)
			s.Expect("secret: ")
			s.Type("xyzzy\n")
			l.add(s.Expect("it is xyzzy"))
			l.add(s.AwaitPrompt())
			l.add(s.Do("stty -g"))
		}
		return l
	}},
	{"paste", func(s *harness.Terminal) (l sat) {
		raw := make([]byte, 1<<20)
		for i := range raw {
			raw[i] = byte(i % 251)
		}
		lines := bytes.Repeat([]byte("a line of text that somebody pastes, of which none is to be lost\n"), 1<<20/65)
		for _, p := range []struct {
			mode string
			text []byte
		}{{"raw", raw}, {"cooked", lines}} {
			s.Begin(fmt.Sprintf("RUN sh -c 'stty %s -echo; echo ready; head -c %d | sha256sum; stty cooked echo'", p.mode, len(p.text)))
			s.Expect("ready")
			s.Type(string(p.text))
			if got := s.Expect("  -"); strings.TrimSpace(got) != fmt.Sprintf("%x", sha256.Sum256(p.text)) {
				l.add(p.mode + ": " + got)
			}
			l.add(s.AwaitPrompt())
		}
		return l
	}},
	{"job control", func(s *harness.Terminal) (l sat) {
		s.Begin("RUN sh -c 'echo up; exec sleep 1000'")
		s.Expect("up\r\n")
		s.Type("\x1a")
		l.add(s.AwaitPrompt(), job(s, "Stopped"), s.Do("bg >/dev/null"), job(s, "Running"))
		s.Fg()
		s.Type("\x03")
		l.add(s.AwaitPrompt())

		s.Begin(responder)
		exchange(s, "hello")
		s.Type("\x1a")
		// The command may stop before the shell shows its next prompt, which then says so.
		l.add(s.AwaitPrompt(), stopNotice.ReplaceAllString(s.Do("bg >/dev/null"), ""), job(s, "Stopped (tty input)"))
		s.Fg()
		exchange(s, "again")
		s.Type("\x04")
		l.add(s.AwaitPrompt())

		s.Do(responder + " &")
		l.add(job(s, "Stopped (tty input)"))
		s.Fg()
		exchange(s, "more")
		s.Type("\x1c")
		l.add(s.AwaitPrompt())

		// A shell tells nothing to a job that runs when it brings it to the front.
		s.Do("RUN sh -c 'until [ -e go ]; do sleep 0.05; done; read x; echo got $x; exit 5' &")
		s.Fg()
		s.C.Must("n1", "touch /unum/term/go")
		s.Type("some\n")
		s.Expect("got some")
		l.add(s.AwaitPrompt(), s.Do("rm go"))
		return l
	}},
	{"keys for all", func(s *harness.Terminal) (l sat) {
		// A shell ends its loop, and a script itself, where a command is interrupted.
		s.Begin("for i in 1 2 3; do RUN sh -c 'echo up; exec sleep 1000'; done")
		s.Expect("up\r\n")
		s.Type("\x03")
		l.add(s.AwaitPrompt())
		s.Begin(`sh -c "RUN sh -c 'echo up; exec sleep 1000'; echo after"`)
		s.Expect("up\r\n")
		s.Type("\x1a")
		l.add(s.AwaitPrompt(), job(s, "Stopped"))
		s.Fg()
		s.Type("\x03")
		rest := s.ExpectMatch(harness.Prompt)
		l.add(fmt.Sprint(strings.Contains(rest[0], "after")), rest[1])
		// Where no shell could continue it nothing stops.
		s.Begin(`script -qec "` + responder + `" /dev/null`)
		exchange(s, "hello")
		s.Type("\x1a")
		s.Expect("^Z")
		exchange(s, "again")
		s.Type("\x04")
		l.add(s.AwaitPrompt())
		return l
	}},
	{"output elsewhere", func(s *harness.Terminal) (l sat) {
		// In the background it goes on, and in front it has what is typed.
		s.Do("RUN sh -c 'echo up; exit 5' >log &")
		s.Begin("wait %1")
		l.add(s.AwaitPrompt(), s.Do("cat log"))
		s.Do("RUN cat >log &")
		s.Fg()
		s.Type("some\n")
		s.Expect("some\r\n")
		s.Type("\x04")
		l.add(s.AwaitPrompt(), s.Do("cat log"))
		// Who has the other end of the pipe is not robbed of keys and passwords.
		const wait = "until [ -e go ]; do sleep 0.05; done"
		s.Begin("RUN sh -c 'seq 500; " + wait + "' | less")
		for page := range 10 {
			s.Expect(fmt.Sprint(23 * (page + 1)))
			s.Type(" ")
		}
		s.Type("q")
		s.C.Must("n1", "touch /unum/term/go")
		l.add(s.AwaitPrompt(), s.Do("rm go"))
		s.Begin("RUN sh -c '" + wait + `' | bash -c 'read -s -p "secret: " x </dev/tty; echo; echo "it is $x"; touch go'`)
		s.Expect("secret: ")
		s.Type("xyzzy\n")
		l.add(s.Expect("it is xyzzy"), s.AwaitPrompt(), s.Do("rm go"))
		// But a caller that hides what is typed means it for the command.
		s.Begin("stty -echo; echo up; RUN head -n 1 >log; stty echo; cat log")
		s.Expect("up\r\n")
		s.Type("xyzzy\n")
		l.add(s.Expect("xyzzy"), s.AwaitPrompt())
		return l
	}},
	{"window", func(s *harness.Terminal) (l sat) {
		s.Resize(40, 90)
		s.Begin(`RUN python3 -uc 'import os, signal, time
def show(*_): print(os.get_terminal_size())
signal.signal(signal.SIGWINCH, show)
show()
while True: time.sleep(0.05)'`) // pause would miss a signal that arrives just before it
		s.Expect(")'\r\n")
		l.add(s.Expect("\r\n"))
		s.Resize(41, 133)
		l.add(s.Expect("\r\n"))
		s.Type("\x03")
		l.add(s.AwaitPrompt())
		return l
	}},
	{"signals", func(s *harness.Terminal) (l sat) {
		for _, sig := range []string{"HUP", "INT", "QUIT", "USR1", "USR2", "TERM"} {
			background(s, "RUN sh -c 'echo up; exec sleep 1000'", "up\r\n")
			s.Begin("kill -" + sig + " %1; wait %1")
			l.add(sig, s.AwaitPrompt())
			// Not bash: 5.2 spins forever if SIGINT arrives just as it starts to wait for a child.
			background(s, `RUN sh -c 'trap "echo caught; exit 40" `+sig+`; echo up; while :; do sleep 0.02; done'`, "up\r\n")
			s.Begin("kill -" + sig + " %1; wait %1")
			s.Expect("caught\r\n")
			l.add(s.AwaitPrompt())
		}
		return l
	}},
	{"ends of streams", func(s *harness.Terminal) (l sat) {
		l.add(s.Do("printf x | RUN cat"))
		l.add(s.Do("RUN sh -c 'cat; echo on; exit 3' </dev/null"))
		l.add(s.Do("(printf x; exec >&-; exec sleep 0.2) | RUN sh -c 'cat; echo on; exec sleep 0.1'"))
		l.add(s.Do("RUN sh -c 'echo x; exec >&-; cat 2>/dev/null; exit 4' | (cat; echo end); echo ${PIPESTATUS[0]}"))
		l.add(s.Do("yes | RUN head -n 1; echo ${PIPESTATUS[*]}"))
		l.add(s.Do("RUN yes | head -n 1; echo ${PIPESTATUS[*]}"))
		l.add(s.Do("RUN seq 300000 | sha256sum"))
		return l
	}},
}

// job waits until the shell says that its only job is in a state, and returns that.
func job(s *harness.Terminal, state string) string {
	s.T.Helper()
	listed, reached := "", false
	defer func() {
		if !reached {
			s.T.Logf("the shell last listed %q", listed)
		}
	}()
	harness.Until(s.T, s.Run+"the job is "+state, 10*time.Second, func() bool {
		listed = s.Do("jobs -l")
		reached = strings.Contains(listed, " "+state+"  ")
		return reached
	})
	return state
}

// TestAsIfTypedHere has a person work at a terminal, with real programs: run plainly, by
// unum run on the same node, and on another. Nothing may tell the three apart. Then many
// commands run that last no time, and many that need each other.
func TestAsIfTypedHere(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 3)
	c.Must("n1", "mkdir /unum/term")
	for _, a := range atTerminals {
		t.Run(a.name, func(t *testing.T) {
			plain := a.do(c.OpenTerminal(t, "n1", ""))
			t.Logf("%q", plain)
			for _, run := range []string{"UNUM run --on n1 ", "UNUM run --on n2 "} {
				if got := a.do(c.OpenTerminal(t, "n1", run)); !slices.Equal(got, plain) {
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
func loopsEnd(t *testing.T, c *harness.Cluster) {
	s := c.OpenTerminal(t, "n1", "UNUM run ")
	s.Do("id=$(RUN --detach sh -c 'echo up; exec sleep 1000')")
	s.Begin(c.Bin + " each sh -c 'trap \"echo told; exit 1\" QUIT; touch up; while :; do sleep 0.02; done' <<<x")
	c.Must("n1", "until test -e /unum/term/up; do sleep 0.05; done; rm /unum/term/up")
	s.Type("\x1c")
	if p := s.ExpectMatch(harness.Prompt); p[1] != "131" || !strings.Contains(p[0], "told\r\n") || strings.Contains(p[0], "goroutine") {
		t.Errorf("each, with Ctrl-\\: %.1000q, code %s", p[0], p[1])
	}
	for _, v := range []struct{ verb, up string }{ // and what shows that it is at work
		{"each sh -c 'touch up; exec sleep 1000' <<<x", "test -e /unum/term/up"},
		{"wait $id", "ls -l /proc/$(pgrep -f '^unum wait')/fd 2>/dev/null | grep -q socket"},
		{"logs -f $id", ""},
		{"attach $id", ""},
	} {
		s.Begin("for i in 1 2 3; do " + c.Bin + " " + v.verb + "; done")
		if v.up != "" {
			c.Must("n1", "until "+v.up+"; do sleep 0.05; done")
		} else {
			s.Expect("up\r\n")
		}
		s.Type("\x03")
		if p := s.ExpectMatch(harness.Prompt); p[1] != "130" || strings.Contains(p[0], "unum:") {
			t.Errorf("%s: %q, code %s", v.verb, p[0], p[1])
		}
	}
}

// many runs short commands, each of which must give its own output and code: one after
// the other, and 16 at once.
func many(t *testing.T, c *harness.Cluster) {
	n := 300
	if testenv.Runs(testenv.Torture) {
		n = 10_000
	}
	for _, k := range []struct {
		n, callers int
		on         string
	}{{n / 3, 1, "--on n2"}, {n, 16, "--on n1"}, {n, 16, "--on n2"}, {n, 16, ""}} {
		began := time.Now()
		out, said, code := c.Unum(time.Hour, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", fmt.Sprintf(`
			seq %d | xargs -P %d -n 20 sh -c 'for i; do
				out=$(echo "in $i" | %s run %s sh -c "cat; exit $((i %% 100))" 2>&1)
				code=$?
				[ "$out" = "in $i" ] && [ $code = $((i %% 100)) ] && echo right || echo "$i: code $code: $out" >&2
			done' sh`, k.n, k.callers, c.Bin, k.on))
		if right := strings.Count(out, "right\n"); right != k.n || said != "" || code != 0 {
			t.Errorf("%d of %d commands %s are right, %d callers: code %d: %.2000s", right, k.n, k.on, k.callers, code, said)
		}
		t.Logf("%d commands %s, %d callers: %v", k.n, k.on, k.callers, time.Since(began))
	}
}

// atOnce has 64 commands run of which none ends before all have begun.
func atOnce(t *testing.T, c *harness.Cluster) {
	out := c.Must("n1", `cd /unum/term && mkdir at && for i in $(seq 64); do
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
