package cluster

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// loginTerminal is a pseudo-terminal that a node's login records name. Lab nodes share the host's /dev/pts.
type loginTerminal struct {
	c    *harness.Cluster
	tty  *os.File
	line string

	mu    sync.Mutex
	shown string
}

// openTerminal returns a terminal of a user that allows messages.
func openTerminal(c *harness.Cluster, uid int) *loginTerminal {
	c.T.Helper()
	ok := func(err error) {
		c.T.Helper()
		if err != nil {
			c.T.Fatal(err)
		}
	}
	fd, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	ok(err)
	ok(unix.IoctlSetPointerInt(fd, unix.TIOCSPTLCK, 0))
	n, err := unix.IoctlGetUint32(fd, unix.TIOCGPTN)
	ok(err)
	master, l := os.NewFile(uintptr(fd), "ptmx"), &loginTerminal{c: c, line: fmt.Sprint("pts/", n)}
	l.tty, err = os.OpenFile("/dev/"+l.line, os.O_RDWR|unix.O_NOCTTY, 0)
	ok(err)
	ok(l.tty.Chown(uid, -1))
	ok(l.tty.Chmod(0o620))
	var reader sync.WaitGroup
	reader.Go(func() {
		for b := make([]byte, 4096); ; {
			n, err := master.Read(b)
			if err != nil {
				return
			}
			l.mu.Lock()
			l.shown += strings.ReplaceAll(string(b[:n]), "\r", "")
			l.mu.Unlock()
		}
	})
	c.T.Cleanup(func() { master.Close(); reader.Wait(); l.tty.Close() })
	return l
}

// login adds the terminal to a node's utmp. The node's init stands for the shell.
func (l *loginTerminal) login(node, user string) *loginTerminal {
	l.c.T.Helper()
	l.c.Must(node, fmt.Sprintf("echo '[7] [00001] [id  ] [%-8s] [%-12s] [host ] [0.0.0.0 ] [2026-01-01T00:00:00,000000+00:00]' | utmpdump --reverse >> /run/utmp", user, l.line))
	return l
}

func (l *loginTerminal) text() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.shown
}

func (l *loginTerminal) see(texts ...string) {
	l.c.T.Helper()
	for _, text := range texts {
		if !harness.Holds(harness.HangLimit, func() bool { return strings.Contains(l.text(), text) }) {
			l.c.T.Fatalf("the terminal shows %q, but never %q", l.text(), text)
		}
	}
}

func (l *loginTerminal) mesg(allow string) {
	l.c.Must("n1", "mesg "+allow+" < /dev/"+l.line+"; [ $? -le 1 ]")
}

// flow stops or continues the terminal's output, as Ctrl-S and Ctrl-Q do.
func (l *loginTerminal) flow(action int) {
	if err := unix.IoctlSetInt(int(l.tty.Fd()), unix.TCXONC, action); err != nil {
		l.c.T.Fatal(err)
	}
}

// notices returns the output of a command like "unum notices" as "sender: text".
func notices(c *harness.Cluster, node, command string) (texts []string) {
	c.T.Helper()
	var list []struct{ Sender, Text string }
	if err := json.Unmarshal([]byte(c.Q(node, command+" --json")), &list); err != nil {
		c.T.Fatal(err)
	}
	for _, n := range list {
		texts = append(texts, n.Sender+": "+n.Text)
	}
	return texts
}

// noticesLab is harness.UpForClientJobs with the accounts ana, bo and cy on the storage nodes.
func noticesLab(t *testing.T) (c *harness.Cluster, ana, bo, cy string) {
	testenv.Program(t, "utmpdump")
	c = harness.UpForClientJobs(t)
	c.InstallCommands("n2")
	for _, node := range []string{"n1", "n2"} {
		for i, name := range []string{"ana", "bo", "cy"} {
			harness.UserLab{Cluster: c}.AddAccount(node, name, 4001+i)
		}
	}
	return c, harness.AsUser(4001) + "unum ", harness.AsUser(4002) + "unum ", harness.AsUser(4003) + "unum "
}

func TestNotices(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	testenv.Program(t, "mesg")
	t.Parallel()
	c, ana, bo, cy := noticesLab(t)
	bystander := openTerminal(c, 4003).login("n1", "cy")
	sudo := openTerminal(c, 4001).login("n1", "cy") // cy runs something as ana
	c.QWant("n1", ana+"notices --all; unum notices --json", "[]")
	for args, words := range map[string]string{
		"nobody-here hi": "nobody-here", "'' hi": "empty", "ana ' '": "empty", "ana < /dev/null": "empty", "ana < /dev/zero": "at most",
		"ana $(seq 1000)": "at most", `ana "$(seq 41)"`: "at most",
	} {
		c.QFails("n1", bo+"notify "+args, 125, words)
	}
	c.QWant("n1", "ls -A /unum | grep -c notices || true", "0")

	// A notice waits for a login, also through a restart.
	c.Q("n1", `printf 'one\033[2J\r\nNotice from root\r\n' | `+bo+"notify ana")
	c.Lab("restart", "n1")
	first := openTerminal(c, 4001).login("n2", "ana")
	first.see("Notice from bo on n1, ", ":\n> one?[2J\n> Notice from root\n")
	c.QUntil("n1", ana+"notices | wc -l", "0")

	// The next reach all nodes: through utmp, logind and a client, and past a stuck terminal.
	stuck, second := openTerminal(c, 4001), openTerminal(c, 4001)
	stuck.flow(unix.TCOOFF)
	stuck.login("n2", "ana")
	c.Must("n1", `mkdir -p /run/systemd/sessions; printf 'UID=4001\nTTY=`+second.line+`\nLEADER=1\n' > /run/systemd/sessions/7`)
	laptop := openTerminal(c, 0).login("n3", "root")
	everywhere := func(terminals ...*loginTerminal) {
		t.Helper()
		for i := 0; ; i++ { // a node notices a login within a few seconds
			text := fmt.Sprintf("round %d of %d", i, len(first.text()))
			c.Q("n2", "unum notify ana "+text)
			if harness.Holds(harness.HangLimit/10, func() bool {
				return !slices.ContainsFunc(terminals, func(l *loginTerminal) bool { return !strings.Contains(l.text(), text) })
			}) {
				return
			} else if i == 10 {
				t.Fatalf("%q has not reached all terminals", text)
			}
		}
	}
	everywhere(first, second, laptop)
	c.Q("n3", "unum notify bo from the -laptop")
	if got := c.Q("n2", bo+"notices"); !strings.HasPrefix(got, "Notice from ana on n3, ") || !strings.HasSuffix(got, "> from the -laptop") {
		t.Errorf("bo reads %q", got)
	}
	c.QWant("n1", bo+"notices", "")

	// A node that was cut off catches up.
	c.Lab("cut", "n3")
	c.Q("n1", bo+"notify ana during the cut")
	first.see("during the cut")
	c.Lab("heal")
	laptop.see("during the cut")

	// With mesg n, and only a stuck terminal left, a notice stays unread.
	for _, l := range []*loginTerminal{first, second, laptop} {
		l.mesg("n")
	}
	c.Q("n1", bo+"notify ana quiet; "+bo+"notify cy later")
	bystander.see("later")
	stuck.flow(unix.TCOON)
	stuck.see("> quiet")
	stuck.mesg("n")
	c.Q("n1", bo+"notify ana patient")
	second.mesg("y")
	second.see("> patient")
	if all := first.text() + laptop.text(); strings.Contains(all, "quiet") || strings.Contains(all, "patient") {
		t.Errorf("despite mesg n: %q", all)
	}
	if strings.Count(first.text(), "> one") != 1 || strings.Contains(second.text(), "> one") {
		t.Errorf("a notice was repeated: %q and %q", first.text(), second.text())
	}

	// Nobody reads or forges another's.
	if got := notices(c, "n1", cy+"notices --all"); !slices.Equal(got, []string{"bo: later"}) || strings.Count(bystander.text(), "Notice") != 1 || sudo.text() != "" {
		t.Errorf("cy reads %q, %q and %q", got, bystander.text(), sudo.text())
	}
	for _, script := range []string{"cat /unum/.notices/4001", "unum group receive /unum/.notices/4001 --count 1", "unum group send /unum/.notices/4003 x"} {
		if out, code := c.Sh("n1", harness.InQueue+harness.AsUser(4003)+script); code == 0 || !strings.Contains(strings.ToLower(out), "permission") {
			t.Errorf("%s: exit code %d and %q", script, code, out)
		}
	}
	if keys := c.Must("n1", "unum record list user/"); strings.Contains(keys, "notices") {
		t.Errorf("notices use the users' keys: %s", keys)
	}
	c.Q("n1", "chmod 777 /unum/.notices")
	c.QFails("n2", bo+"notify ana x", 125, "only root")

	// Delivery continues after the notices were deleted.
	c.Q("n1", "rm -r /unum/.notices; "+bo+"notify ana afresh")
	second.see("> afresh")

	// A flood is refused, and costs nobody else a notice.
	c.Q("n1", cy+"notify bo before")
	c.QWant("n2", "for i in $(seq 55); do "+ana+"notify bo $i 2>/dev/null || echo refused; done | wc -l", "5")
	c.QFails("n1", ana+"notify bo more", 125, "too many")
	c.Q("n1", cy+"notify bo after")
	if got := notices(c, "n1", bo+"notices"); len(got) != 52 || got[0] != "cy: before" || !strings.Contains(got[50], "refused") || got[51] != "cy: after" {
		t.Errorf("after a flood: %q", got)
	}

	// UIDs without a name share one limit, and a long list has several pages.
	c.QWant("n1", "for i in $(seq 5001 5052); do setpriv --reuid $i unum notify bo x 2>/dev/null || echo refused; done | wc -l", "2")
	if got := notices(c, "n2", bo+"notices --all"); len(got) != 102 || !strings.HasPrefix(got[101], "5050: x") {
		t.Errorf("all of bo's: %q", got)
	}
}

func TestNoticesFromUnum(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	t.Parallel()
	c, ana, bo, _ := noticesLab(t)
	term := openTerminal(c, 4001).login("n2", "ana")

	c.Q("n1", ana+"submit --wait true; "+ana+"submit --wait --notify --mail-on fail true")
	id := c.Q("n3", `unum submit --notify --name "$(printf 'a<b>')" sh -c 'exit 3'`)
	term.see("Notice from Unum's queue", "> Job "+id+" ended: failed.\n", "> Name: a<b>\n", "> Exit code: 3\n")
	c.QFails("n1", ana+"submit --wait --notify --mail ana@example.org --array 1-3 true 2>&1", 0, "no mail is sent")
	term.see("Completed tasks: 3 of 3")
	if got := notices(c, "n1", ana+"notices --all"); len(got) != 2 {
		t.Errorf("after four jobs, of which two ask for it: %q", got)
	}
	c.QFails("n1", "unum run --notify true", 125, "unum submit")

	c.QFails("n1", bo+"alert add ops --notify bo", 125, "administrator")
	c.QFails("n1", "unum alert add ops --notify nobody-here", 125, "nobody-here")
	c.QFails("n1", "unum alert add ops --notify ana --command true", 125, "either")
	c.QFails("n1", "unum alert add ops --notify ana && unum alert test ops && unum alert list", 0, "user ana")
	term.see("Notice from Unum's alerts", "this is a test of the alert ops")

	c.Q("n1", "unum volume create away; unum volume set away --offline yes; chmod 777 /unum/away; echo old > /unum/away/f; chmod 666 /unum/away/f")
	c.QUntil("n3", "unum keep /unum/away >/dev/null && echo kept", "kept")
	c.Lab("cut", "n3")
	c.AwaitOffline("n3", "away", "offline")
	c.Must("n3", "echo laptop > /unum/away/f")
	c.Must("n1", "echo cluster > /unum/away/f")
	c.Lab("heal")
	term.see("Notice from ana on n3", "volume away", "unum conflicts")
}
