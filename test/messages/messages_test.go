package messages

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// says runs a script in /unum, and checks its exit code and that its output contains a text.
func says(c *harness.Cluster, node, script string, code int, text string) {
	c.T.Helper()
	if out, got := c.Sh(node, "cd /unum; exec 2>&1; "+script); got != code || !strings.Contains(out, text) {
		c.T.Errorf("%s: %s: exit code %d and %q, want %d and %q", node, script, got, out, code, text)
	}
}

// asNobody begins a command of a user who owns nothing.
const asNobody = "setpriv --reuid 65534 --regid 65534 --clear-groups "

func TestMessages(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Messages)
	t.Parallel()
	c := harness.Up(t, 3)
	says(c, "n1", "UNUM group create g && UNUM port create p && seq 5000 | UNUM group send g", 0, "")
	says(c, "n2", `printf 'a\r\n\nb' | UNUM group send g`, 0, "")
	says(c, "n3", "UNUM group receive g --from 5000 --count 4 --numbers", 0, "5000\t5000\n5001\ta\n5002\t\n5003\tb\n")
	says(c, "n1", "UNUM run --detach --on n2 UNUM port serve p -- sh -c 'tr a-z A-Z; hostname'", 0, "")
	says(c, "n3", "UNUM port call p 'hello from '", 0, "HELLO FROM n2\n")
	says(c, "n1", "umask 077; UNUM port grant p --once >once && UNUM port call once 'right on '", 0, "RIGHT ON n2\n")
}

func TestMessageCommands(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	t.Parallel()
	c := harness.Up(t, 2, "--clients", "1")
	c.Step("groups", func(c *harness.Cluster) {
		says(c, "n1", "UNUM group create g && ln -s /unum/g /tmp/link && seq 4 | UNUM group send /tmp/link", 0, "")
		says(c, "n2", "UNUM group receive g --name x --count 2; UNUM group receive g/ --name x --count 1", 0, "1\n2\n3\n")
		says(c, "n2", "UNUM group send g 5; UNUM group receive g --from 4 --count 2 --members", 0, "4\n* x joined\n* x left\n* x joined\n* x left\n5\n")
		says(c, "n2", "mkdir d && ln -s /unum/d /tmp/d && cd /tmp/d && UNUM group show ../g", 0, "x, after 3")
		says(c, "n1", "UNUM group create g", 125, "exists")
		says(c, "n1", "UNUM group create /tmp/g", 125, "must be in the shared file system")
		says(c, "n1", "UNUM group send none a", 125, "none: no such file")
		says(c, "n1", "UNUM port send g a", 125, "this is a group")
		says(c, "n1", "(echo 6; head -c 131073 /dev/zero; echo; echo 7) | UNUM group send g", 125, "lines sent: 1; line 2: a message has more than")
		says(c, "n2", `for i in 1 2; do printf '\377\n' | UNUM group send g --whole --key k; done; UNUM group receive g --from 7 --count 1 --json`, 0, `"base64":"/wo="`)
		says(c, "n2", "UNUM group show g", 0, "1 to 7")
		says(c, "n2", "(UNUM group receive g --from 6 --numbers; echo code $? >&2) | head -1", 0, "code 141")
		says(c, "n2", "UNUM group ask g q", 122, "no member answers")
		says(c, "n1", "for n in n1 n2; do UNUM run --detach --on $n UNUM group serve g --name $n -- sh -c 'sleep 600 & hostname'; done; until [ $(UNUM group show g | grep -c member) = 2 ]; do sleep 0.1; done", 0, "")
		says(c, "n2", "UNUM group ask g q --timeout 2m >/tmp/replies && sort /tmp/replies", 0, "n1: n1\nn2: n2\n")
	})
	c.Step("copies", func(c *harness.Cluster) {
		says(c, "n1", "UNUM group create r --max-size 64K && seq 100000 | UNUM group send r", 0, "")
		says(c, "n2", "UNUM group receive r --from 1", 125, "retention has removed messages 1 to")
		says(c, "n2", "cp --sparse=never r copy && UNUM group receive copy --from 100000 --count 1", 0, "100000\n")
		says(c, "n2", "truncate -s 4096 copy; UNUM group send copy a", 125, "truncated")
		says(c, "n2", "UNUM group send r later; UNUM group receive r --from 100001 >/tmp/out & until [ -s /tmp/out ]; do sleep 0.1; done; rm r; wait $!", 125, "removed")
	})
	c.Step("ports", func(c *harness.Cluster) {
		says(c, "n1", "UNUM port create p --capacity 1 && UNUM port call p a --timeout 5s", 122, "a reply is missing")
		says(c, "n2", "UNUM port call p b --timeout 5s", 125, "the port is full")
		says(c, "n1", "UNUM port serve p -- no-such-command", 125, "not found")
		says(c, "n1", "UNUM port receive p --count 1", 0, "a\n")
		says(c, "n1", "umask 077; UNUM port grant p --once >once && chown 65534 once && UNUM port create q && UNUM port send q m --attach once", 0, "granted")
		says(c, "n2", "UNUM port receive q --count 1", 125, "it stays in the port")
		says(c, "n2", asNobody+"UNUM port send p a", 125, "permission denied")
		says(c, "n2", asNobody+"UNUM port send once mine && "+asNobody+"UNUM port send once again", 125, "used up")
		says(c, "n2", "UNUM port receive p --count 1 --json", 0, `"uid":65534,"text":"mine"`)
		says(c, "n2", "install -m 622 once box && UNUM port send box a", 125, "other users may change it")
		says(c, "n2", "UNUM port send $(cat once) a", 125, "cannot be an argument")
		says(c, "n1", `UNUM run --detach --on n2 UNUM port serve q -- sh -c 'printenv UNUM_MESSAGE_RIGHTS >got.$UNUM_MESSAGE_NUMBER; exit 3'`, 0, "")
		says(c, "n1", "UNUM port call q a", 1, "exit status 3")
		says(c, "n1", "cmp once got.1 && UNUM port receive q", 125, "another receiver")
	})
	c.Step("pipes", func(c *harness.Cluster) {
		for kind, name := range map[string]string{"port": "", "group": " --name x"} {
			receive := "UNUM " + kind + " receive " + kind + name
			says(c, "n1", "UNUM "+kind+" create "+kind+" && seq 1000 | UNUM "+kind+" send "+kind, 0, "")
			says(c, "n2", "("+receive+"; echo code $? >/tmp/code) | head -1; cat /tmp/code; "+receive+" | true; "+receive+" --count 999 | sed -n '1p;$p'", 0, "1\ncode 141\n2\n1000\n")
		}
		says(c, "n1", `printf '#!/usr/bin/env sh\r\ncat\r\n' >crlf; chmod +x crlf; UNUM port serve port -- ./crlf`, 125, "CRLF")
		says(c, "n1", "UNUM port send port a --key k && UNUM port send port b --key k", 125, "a different message")
		says(c, "n2", "UNUM kill 12345", 1, "unum kill --pid 12345")
	})
	c.Step("client", func(c *harness.Cluster) {
		c.Must("n1", "mkdir -m 1777 /unum/ana && UNUM user add ana --uid 4001")
		c.Must("n3", "echo "+strings.TrimSpace(c.Must("n1", "UNUM user invite ana"))+" | UNUM login")
		harness.AwaitOutput(c, "n3", "ls /unum", "ana")
		says(c, "n3", "UNUM port create ana/p && (UNUM port serve ana/p -- rev >/dev/null 2>&1 &)", 0, "")
		says(c, "n1", "stat -c %u ana/p; UNUM port call ana/p abc", 0, "4001\ncba\n")
		says(c, "n3", "UNUM group receive g --count 1; UNUM group send g a", 125, "1\nunum: g: permission denied")
	})
}

// A receiver that migrates under load handles each request once, and one that restarts gets the port again.
func TestPortReceiverMoves(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	testenv.CRIU(t, criu.Find)
	t.Parallel()
	c := harness.MigrationLab{Cluster: harness.Up(t, 3)}
	job := strings.TrimSpace(c.Must("n1", "cd /unum; UNUM port create p && UNUM run --detach --restart UNUM port serve p -- sh -c 'tee -a handled; echo $UNUM_MESSAGE_NUMBER'"))
	says(c.Cluster, "n3", "echo 0 | UNUM port call p", 0, "0\n1\n")
	c.Must("n3", `cd /unum; (i=0; until [ -e stop ]; do i=$((i+1)); echo $i | UNUM port call p || break; done >replies 2>&1; touch done) >/dev/null 2>&1 &`)
	var node string
	for range 3 {
		node = c.Migrate(job, "", "--to", "cheapest").To
		says(c.Cluster, "n1", "echo moved | UNUM port call p", 0, "moved\n")
	}
	c.Must("n1", "touch /unum/stop")
	c.AwaitFile("done")
	handled := slices.DeleteFunc(strings.Fields(c.Must("n1", "cat /unum/handled")), func(s string) bool { return s == "moved" })
	replies := strings.Fields(c.Must("n1", "cat /unum/replies"))
	if len(handled) < 2 || len(replies) != 2*(len(handled)-1) {
		t.Fatalf("handled %v, with the replies %v", handled, replies)
	}
	for i, s := range handled {
		if s != fmt.Sprint(i) || i > 0 && replies[2*i-2] != s {
			t.Fatalf("handled %v, with the replies %v", handled, replies)
		}
	}
	c.Lab("kill", node)
	says(c.Cluster, slices.DeleteFunc(slices.Clone(harness.ThreeNodes), func(n string) bool { return n == node })[0], "echo restarted | UNUM port call p", 0, "restarted\n")
}

func TestGroupSurvivesItsOrderer(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Messages)
	t.Parallel()
	for _, fault := range []string{"kill", "pause"} {
		t.Run(fault, func(t *testing.T) { groupSurvives(t, fault) })
	}
}

// groupSurvives hits the ordering node under a stream of batches, and then restarts the daemon of a sender and reader.
func groupSurvives(t *testing.T, fault string) {
	c := harness.Up(t, 3)
	c.Must("n1", "UNUM group create /unum/g")
	orderer := c.RootLeader("n1")
	others := slices.DeleteFunc(slices.Clone(harness.ThreeNodes), func(n string) bool { return n == orderer })
	for _, n := range others {
		c.Must(n, `cd /tmp; UNUM group receive /unum/g --name `+n+` >got 2>&1 &
			(i=0; until [ -e stop ]; do seq -f "`+n+` %.0f" $((i+1)) $((i+50)); i=$((i+50)); echo $i >count; sleep 0.02; done |
				UNUM group send /unum/g; echo code $? >ended) >log 2>&1 &`)
	}
	progress := func() {
		c.Must(others[0], "cd /tmp; n=$(wc -l <got); until [ $(wc -l <got) -gt $((n+1000)) ]; do [ -e ended ] && cat log && exit 1; sleep 0.1; done")
	}
	progress()
	c.Lab(fault, orderer)
	progress()
	progress()
	if fault == "pause" {
		c.Lab("resume", orderer)
		says(c, orderer, "UNUM group receive g --new --count 100", 0, "")
	}
	c.Lab("restart", others[0])
	progress()
	for _, n := range others {
		says(c, n, "cd /tmp; touch stop; "+harness.UntilThere("ended")+"; cat log ended", 0, "code 0")
	}
	c.Must(others[0], "UNUM group send /unum/g end")
	var got [2]string
	for i, n := range others {
		got[i] = c.Must(n, "until tail -1 /tmp/got | grep -q '^end\\|unum:\\|^try'; do sleep 0.1; done; cat /tmp/got")
	}
	if got[0] != got[1] {
		t.Error("the readers disagree")
	}
	counts := map[string]int{}
	for line := range strings.Lines(strings.TrimSuffix(got[0], "end\n")) {
		n, _, _ := strings.Cut(line, " ")
		if counts[n]++; line != fmt.Sprintln(n, counts[n]) {
			t.Fatalf("got %q as message %d of %s", line, counts[n], n)
		}
	}
	for _, n := range others {
		if sent := c.Must(n, "cat /tmp/count"); sent != fmt.Sprintln(counts[n]) {
			t.Errorf("%s sent %s, and %d arrived", n, sent, counts[n])
		}
	}
}
