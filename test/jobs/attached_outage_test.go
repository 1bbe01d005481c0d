package jobs

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// waiter is a script in the background of a node. Its output and exit code are in files there, outside /unum.
type waiter struct {
	c          *harness.Cluster
	node, path string
}

func startWaiter(c *harness.Cluster, node, name, script string) waiter {
	c.T.Helper()
	w := waiter{c, node, "/run/waiter-" + name}
	c.Must(node, fmt.Sprintf("cd /; (%s; echo $? >%s.code) </dev/null >%[2]s.out 2>%[2]s.err &", script, w.path))
	return w
}

func (w waiter) read(file string) string {
	out, _ := w.c.Sh(w.node, "cat "+w.path+"."+file+" 2>/dev/null")
	return strings.TrimSpace(out)
}

// says waits until stderr has a text.
func (w waiter) says(text string) {
	w.c.T.Helper()
	has := func() bool { return strings.Contains(w.read("err"), text) }
	if harness.Holds(harness.HangLimit, func() bool { return has() || w.read("code") != "" }); !has() {
		w.c.T.Fatalf("%s says %q; want %q", w.path, w.read("err"), text)
	}
}

func (w waiter) ends(code, out string) {
	w.c.T.Helper()
	harness.Holds(harness.HangLimit, func() bool { return w.read("code") != "" })
	if w.read("code") != code || w.read("out") != out {
		w.c.T.Fatalf("%s: exit code %q, %q, %q; want %s, %q", w.path, w.read("code"), w.read("out"), w.read("err"), code, out)
	}
}

const untilGo = "until [ -e /run/go ]; do sleep 0.2; done"

// TestClientCommandRidesOutOutages streams through a job while each link and each daemon on the way fails.
func TestClientCommandRidesOutOutages(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c := harness.UpForClientJobs(t)
	var streams []waiter
	for _, n := range []string{"n1", "n2"} { // one of them is the home
		streams = append(streams, startWaiter(c, "n3", n, `i=0; until [ -e /run/go ]; do seq $i $((i+9999)); i=$((i+10000)); sleep 0.1; done | tee /run/in-`+n+
			` | { UNUM run --on `+n+` sh -c 'echo started >&2; cat; exit 7' >/run/out-`+n+`; echo $?; }; cmp /run/in-`+n+` /run/out-`+n))
	}
	flows := func(after string) {
		t.Helper()
		for i, w := range streams { // more than a ring holds
			c.Must("n3", fmt.Sprintf(`size() { stat -c %%s /run/out-n%d; }; goal=$(($(size)+1200000))
				until [ $(size) -gt $goal ]; do [ ! -e %s.code ] || { echo after %s; cat %[2]s.err; exit 1; }; sleep 0.2; done`, i+1, w.path, after))
		}
	}
	given := startWaiter(c, "n3", "given", `sh -c 'echo $$ >/run/pid; exec UNUM run sh -c "echo started >&2; exec sleep 601"'`)
	for _, w := range append(streams, given) {
		w.says("started")
	}
	flows("the start")

	c.Lab("cut", "n3")
	late := startWaiter(c, "n3", "late", "UNUM sh -c 'echo new'")
	for _, w := range append(streams, given, late) {
		w.says("waiting for")
	}
	c.Must("n3", "kill $(cat /run/pid)")
	given.ends("143", "")
	c.Lab("heal")
	late.ends("0", "new")
	c.QUntil("n1", "unum ps | grep -c 'sleep 601'", "0")
	flows("a cut")

	for _, n := range []string{"n1", "n2", "n3"} {
		c.Lab("restart", n)
		flows("a restart of " + n)
	}
	c.Lab("restart", "--planned", "n3")
	flows("a planned restart of the client")
	c.Must("n3", "touch /run/go")
	for _, w := range streams {
		w.ends("0", "7")
	}
}

// TestCommandsRideOutOutages covers the commands that build on attached jobs or follow detached ones.
func TestCommandsRideOutOutages(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 3)
	id := strings.TrimSpace(c.Must("n1", "cd /; UNUM run --detach --on n3 sh -c 'echo a; "+untilGo+"; echo b; exit 7'"))
	wait, logs, attach := startWaiter(c, "n1", "wait", "UNUM wait "+id), startWaiter(c, "n1", "logs", "UNUM logs -f "+id), startWaiter(c, "n1", "attach", "UNUM attach "+id)
	each := startWaiter(c, "n1", "each", "seq 2 | UNUM each -k --jobs 2 --on n3 sh -c 'echo >>/run/starts; "+untilGo+"; echo $0' {}")
	borrows := startWaiter(c, "n1", "borrows", "UNUM run --on n3 --root home sh -c 'echo >>/run/starts; "+untilGo+"; expr 1 + 2'")
	tx := startWaiter(c, "n1", "tx", "UNUM tx sh -c 'echo kept >/unum/f; echo started >&2; "+untilGo+"' && cat /unum/f")
	tx.says("started")
	c.Must("n3", "until [ $(cat /run/starts | wc -l) = 3 ]; do sleep 0.1; done")

	c.Lab("cut", "n3")
	for _, w := range []waiter{wait, logs, attach, each, borrows} {
		w.says("waiting for")
	}
	startWaiter(c, "n1", "elsewhere", "UNUM sh -c 'echo new'").ends("0", "new")
	c.Lab("pause", "--daemon", "n1") // n2 has no majority now
	stalled, minority := startWaiter(c, "n1", "stalled", "UNUM sh -c 'echo new'"), startWaiter(c, "n2", "minority", "UNUM run --not-on n2 echo new")
	for _, w := range []waiter{each, borrows, tx, stalled} {
		w.says("waiting for this machine's daemon")
	}
	minority.says("waiting for")
	c.Must("n3", "touch /run/go")
	c.Lab("resume", "n1")
	c.Lab("heal")

	wait.ends("7", "")
	logs.ends("0", "a\nb")
	attach.ends("7", "a\nb")
	each.ends("0", "1\n2")
	borrows.ends("0", "3")
	stalled.ends("0", "new")
	minority.ends("0", "new")
	c.Must("n1", "touch /run/go")
	tx.ends("0", "kept")
	c.Must("n3", "[ $(wc -l </run/starts) = 3 ]")

	removed := startWaiter(c, "n1", "removed", "UNUM run --on n3 sh -c 'echo started >&2; sleep 1000'")
	removed.says("started")
	c.Lab("kill", "n3")
	removed.says("waiting for node n3")
	c.Must("n1", "UNUM remove --force n3")
	removed.ends("125", "")
}

// TestCommandDoesNotOutliveItsRestartedCaller cuts off a restartable job whose command runs on another node.
func TestCommandDoesNotOutliveItsRestartedCaller(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	c := harness.Up(t, 3)
	id := strings.TrimSpace(c.Must("n1", `cd /; UNUM run --detach --restart --not-on n1 UNUM run --on n1 sh -c 'while echo $UNUM_JOB >>/run/ticks; do sleep 0.05; done'`))
	c.Must("n1", "until [ -s /run/ticks ]; do sleep 0.1; done")
	first := strings.TrimSpace(c.Must("n1", "head -1 /run/ticks"))
	c.Lab("cut", strings.TrimSpace(c.Must("n1", "UNUM ps | awk '$1 == "+id+" {print $2}'")))
	c.Must("n1", "until [ $(grep -vcx "+first+" /run/ticks) -gt 20 ]; do sleep 0.2; done")
	c.Must("n1", "while UNUM kill -CONT "+first+"; do sleep 0.2; done")
	if turns := strings.Fields(c.Must("n1", "uniq /run/ticks")); len(turns) != 2 {
		t.Errorf("the commands of two incarnations took turns: %v", turns)
	}
}
