package migration

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// ticker is a job that appends the time to a file 20 times a second while it runs on n2. It ends when /unum/q/end exists.
const ticker = `cat > tick <<'END'
#!/bin/bash
until test -e /unum/q/end; do
	if test "$(cat /proc/sys/kernel/hostname)" = "$2"; then echo $EPOCHREALTIME >> /unum/q/$1; fi
	sleep 0.05
done
END
chmod +x tick; `

// TestWorkstation takes most of a minute, because the shortest idle period is ten seconds.
func TestWorkstation(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := harness.Up(t, 3, "--resources", "cpus=2,mem=2GiB", "--lend", "idle=10s")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.InstallCommands(n)
	}
	c.Must("n1", "mkdir -m 1777 /unum/q")
	c.Q("n1", ticker)
	user, host := harness.AsUser(65534), c.Q("n2", "cat /proc/sys/kernel/hostname")
	lent := func() { c.QUntil("n1", user+"unum run --on n2 echo yes", "yes") }
	frozen := func(id string) string { return "unum why " + id + " | grep -c 'is frozen.*reserved for its owner'" }

	// The owner is logged in on a pseudo-terminal, whose keyboard is a FIFO.
	c.Q("n2", `mkfifo /run/keys; setsid script -qc 'cat >/dev/null' /dev/null <>/run/keys >/dev/null 2>&1 &`)
	harness.Until(t, "the owner's keys reserve n2", harness.HangLimit, func() bool { // the node may have become idle while the lab started
		c.Q("n2", "echo > /run/keys")
		out, code := c.Sh("n1", harness.InQueue+user+"unum run --on n2 true")
		return code == 125 && strings.Contains(out, "reserved for its owner")
	})
	lent()
	// The queue cannot move a task that names its node, and an open file in /run keeps four others.
	c.Must("n2", "mkdir -m 1777 /run/tied")
	const tied = " sh -c 'exec 9>/run/tied/$0 && exec ./tick $0 $1' "
	task := c.Q("n1", user+"unum submit --on n2 ./tick task "+host)
	stays := c.Q("n1", user+"unum run --detach --on n2"+tied+"stays "+host)
	doomed := c.Q("n1", user+"unum run --detach --on n2"+tied+"doomed "+host)
	moves := c.Q("n1", user+"unum run --detach --on n2 sleep 1000")
	c.Q("n1", "("+user+"unum run --on n2"+tied+"attached "+host+" || :; echo ended > ended) >/dev/null 2>&1 </dev/null &")
	nested := c.Q("n1", user+"unum submit --on n2 unum run --on n2"+tied+"nested "+host)
	c.Q("n2", user+"unum run --detach --on n2 ./tick own "+host)
	c.QUntil("n1", "ls task stays attached nested own | wc -l", "5")

	typed, _ := strconv.ParseFloat(c.Q("n2", "date +%s.%N; echo > /run/keys"), 64)
	c.Q("n2", "touch /run/typing; (while test -e /run/typing; do echo; sleep 1; done > /run/keys) >/dev/null 2>&1 &")
	c.QUntil("n1", frozen(stays), "1")
	c.QUntil("n1", "unum ps | awk '$1 == "+moves+" {print $2 != \"n2\", $4}'", "1 running")
	c.QUntil("n1", "awk 'END {print ($1 > "+strconv.FormatFloat(typed+3, 'f', 3, 64)+")}' own", "1")
	// A guest runs for a moment while it tries to leave, so the freeze is the first gap.
	for _, name := range []string{"task", "stays", "attached", "nested"} {
		c.QUntil("n1", "tail -qn1 "+name+" own | xargs | awk '{print ($2 - $1 > 3)}'", "1") // it stands still while the owner's job runs
		at, err := strconv.ParseFloat(c.Q("n1", "awk -v t="+strconv.FormatFloat(typed, 'f', 3, 64)+" '$1 > t && $1 - last > 1 {exit} {last = $1} END {print last}' "+name), 64)
		if err != nil {
			t.Fatal(err)
		}
		took := time.Duration((at - typed) * float64(time.Second))
		if t.Logf("%s last ran %v after the key", name, took); took > time.Second {
			harness.TooSlow(t, "%s must freeze within a second", name)
		}
	}
	c.QFails("n1", "unum kill "+doomed+"; unum wait "+doomed, 143)
	c.QFails("n1", "unum kill "+nested+"; unum wait "+nested, 143)
	c.QWant("n1", "seq 6 | "+user+"unum each -- cat /proc/sys/kernel/hostname /dev/null 2>/dev/null | grep -cx "+host+" || :", "0")

	before := c.Q("n1", "wc -l < task")
	c.Lab("restart", "n2")
	c.QUntil("n1", frozen(stays), "1")
	c.QWant("n1", "wc -l < task", before)

	c.Q("n2", "rm /run/typing")
	lent()
	c.Q("n1", "touch end; unum wait "+stays+"; unum wait "+task)
	c.QUntil("n1", "cat ended", "ended")
}
