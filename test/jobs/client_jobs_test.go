package jobs

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestClientJobs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c := harness.UpForClientJobs(t)
	for _, n := range []string{"n1", "n2"} { // one of them is the home
		c.QWant("n3", "SSH_AUTH_SOCK=/x nice -n -5 unum run --on "+n+" sh -c 'echo $(id -u; id -G; pwd; nice) $SSH_AUTH_SOCK'", "4001 4001 4100 /unum/q 0")
	}
	for script, want := range map[string]string{
		"unum sh -c 'echo out; echo err >&2; exit 7' 2>/run/err || echo $? $(cat /run/err)":        "out\n7 err",
		"seq 900000 >/run/in; cat /run/in | unum run cat | cmp - /run/in":                          "",
		"seq 3 | { unum run sh -c 'read x'; cat; }":                                                "2\n3",
		"{ unum run yes || echo $? >/run/code; } | head -1; cat /run/code":                         "y\n141",
		"echo a >f; unum run sh -c 'cat f; echo b >f'; cat f":                                      "a\nb",
		"seq 3 | unum each echo | sort":                                                            "1\n2\n3",
		"id=$(unum submit id -u); unum wait $id; unum logs $id":                                    "4001",
		"id=$(unum submit --hold true); squeue --me -h -o %u; unum release $id; unum wait $id":     "ana",
		"unum volume list >/dev/null; unum df >/dev/null; unum usage >/dev/null; sinfo >/dev/null": "",
	} {
		c.QWant("n3", script, want)
	}
	id := c.Q("n3", "unum run --detach sleep 600")
	c.QFails("n3", "unum ps", 0, id, "ana")
	c.QFails("n3", "unum kill "+id+" && unum wait "+id, 143)

	roots := c.Q("n1", "unum run --detach echo secret")
	c.QFails("n3", "unum logs "+roots, 125, "another user")
	c.QFails("n3", "unum run --root home true", 125, "--root home is not available")
	c.QFails("n3", "cd /etc; unum run true", 125, "cd /unum")
	c.QFails("n3", "cd /etc; echo a | unum each true", 125, "cd /unum")
	c.QFails("n3", "unum run --on local true", 125, "runs no jobs")
	c.QFails("n3", "unum volume create v", 125, "server node")

	s := c.OpenTerminal(t, "n3", "UNUM run ")
	s.Begin("RUN sh -c 'stty size; exec cat'")
	s.Expect("24 80")
	s.Type("\x1a")
	stopped := s.AwaitPrompt()
	s.Fg()
	s.Type("\x03")
	if interrupted := s.AwaitPrompt(); stopped != "148" || interrupted != "130" {
		t.Errorf("exit code %s after Ctrl-Z and %s after Ctrl-C", stopped, interrupted)
	}

	c.Q("n3", "(unum run sleep 601 || echo $? >/run/ended) >/dev/null 2>&1 &")
	c.QUntil("n1", "unum ps | grep -c 'sleep 601'", "1")
	c.Q("n1", "unum user set ana --disabled")
	c.QUntil("n1", "unum ps | grep -c 'sleep 601'", "0")
	if out, code := c.Sh("n3", "cd /; until test -s /run/ended; do sleep 0.05; done; cat /run/ended; UNUM run true"); code != 125 || !strings.HasPrefix(out, "125\n") || !strings.Contains(out, "disabled") {
		t.Errorf("a disabled user: exit code %d and %q", code, out)
	}
	c.QUntil("n1", "unum audit | grep -o 'relay run' | uniq", "relay run")
}

// TestClientRoams gives a client a slow link, a link that flaps, and a new address.
func TestClientRoams(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c := harness.UpForClientJobs(t)
	for _, a := range atTerminals { // root's PATH may have programs that ana cannot run
		t.Run(a.name, func(t *testing.T) {
			if plain, got := a.do(c.OpenTerminal(t, "n3", "")), a.do(c.OpenTerminal(t, "n3", "UNUM run -e PATH=/usr/bin:/bin ")); !slices.Equal(got, plain) {
				t.Errorf("%q\nplainly\n%q", got, plain)
			}
		})
	}
	// links lists the client's ends of its connections to port 7400.
	links := func() []string {
		return strings.Fields(c.Must("n3", `awk '$3 ~ /:1CE8$/ && $4 == "01" {print $2}' /proc/net/tcp`))
	}
	c.Must("n3", "! grep ':1CE8 0*:0000 0A' /proc/net/tcp /proc/net/tcp6")
	await := func(what string, ok func() bool) {
		t.Helper()
		began := time.Now()
		if !harness.Holds(harness.HangLimit, ok) {
			t.Fatalf("never: %s", what)
		}
		t.Logf("%s after %v", what, time.Since(began))
	}
	runs := func() bool { _, code := c.Sh("n3", "cd /; UNUM run --patience 0 true"); return code == 0 }

	c.Must("n3", "cd /; (UNUM run --patience 0 sleep 601; echo $? >/run/ended) >/dev/null 2>&1 &")
	c.QUntil("n1", "unum ps | grep -c 'sleep 601'", "1")
	for i := range testenv.Pick(1, 1, 10) {
		c.Lab("cut", "n3")
		await("the client notices the cut", func() bool { return len(links()) == 0 })
		if i == 0 {
			if out, _ := c.Sh("n3", "cd /; UNUM submit true 2>&1; cat /run/ended"); !strings.Contains(out, "not connected") || !strings.HasSuffix(out, "125\n") {
				t.Errorf("without a network: %q", out)
			}
			c.QUntil("n1", "unum ps | grep -c 'sleep 601'", "0")
			c.QWant("n1", "unum status --healthy; unum status | grep -c n3; unum drain n2 >/dev/null; unum undrain n2 >/dev/null", "1")
			c.QUntil("n1", "unum nodes --json | grep -c '\"alive\": false'", "1")
			c.QWant("n1", "unum volume snapshot root away 2>&1 >/dev/null", "")
		}
		c.Lab("heal")
		await("it is back", func() bool { return len(links()) >= 2 && runs() })
	}
	// A job sees what the client wrote offline, and a submitted one does not need the client.
	c.Q("n1", "unum volume create away; unum volume set away --offline yes; chmod 1777 /unum/away")
	c.QUntil("n3", "unum keep /unum/away >/dev/null && echo kept", "kept")
	c.Lab("cut", "n3")
	await("the client is offline", func() bool { return len(links()) == 0 })
	c.Must("n3", "echo offline >/unum/away/f")
	c.Lab("heal")
	c.Must("n3", "cd /; UNUM run grep offline /unum/away/f")
	id := c.Q("n3", "echo pending >input; unum submit --hold cat input")
	c.Lab("cut", "n3")
	c.QWant("n1", "unum release "+id+"; unum wait "+id+"; unum logs "+id, "pending")
	c.Lab("heal")
	await("it is back", runs)

	oldAddress, _, _ := strings.Cut(links()[0], ":")
	c.Lab("move", "n3")
	await("it runs a job from its new address", runs)
	await("it has given up the connections from its old address", func() bool { // or they would count as lost below
		return !slices.ContainsFunc(links(), func(end string) bool { return strings.HasPrefix(end, oldAddress) })
	})

	c.Lab("delay", "n3", "50ms")
	c.Lab("rate", "n3", "1mbit")
	// The list of connections cannot show a break, because the client also closes idle ones.
	lost := func() string {
		return strings.Fields(c.Must("n3", "curl -fsS --noproxy '*' http://127.0.0.1:7401/metrics | grep '^unum_rpc_connections_lost_total '"))[1]
	}
	before := lost()
	if before == "0" {
		t.Error("the cuts did not count as lost connections")
	}
	size := testenv.Pick("250000", "250000", "2500000")
	c.Q("n1", "head -c "+size+" /dev/urandom >down; sync down")
	c.Must("n3", "head -c "+size+" /dev/urandom >/run/in")
	for _, script := range []string{"UNUM run wc -c </run/in", "UNUM run head -c " + size + " /dev/urandom | wc -c", "UNUM run cat </run/in | wc -c",
		"cat /unum/q/down | wc -c", "cp /run/in /unum/q/up && UNUM run stat -c %s /unum/q/up"} {
		began := time.Now()
		if out := c.Must("n3", "cd /; "+script+" & for i in 1 2 3; do UNUM ps >/dev/null || exit; done; wait $!"); out != size+"\n" {
			t.Errorf("%s printed %q", script, out)
		}
		t.Logf("%s took %v", script, time.Since(began))
	}
	if after := lost(); after != before {
		t.Errorf("connections broke on the saturated link: %s lost before, %s after", before, after)
	}
}
