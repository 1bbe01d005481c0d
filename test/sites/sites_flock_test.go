package sites

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// occupy fills the only node of a site, and returns the job.
func occupy(c *harness.Cluster, node string) string {
	c.T.Helper()
	job := strings.TrimSpace(c.Must(node, "cd /unum; UNUM submit --exclusive --priority 1 sleep 3600"))
	c.AwaitSuccess(node, "UNUM why "+job+" | grep 'is running'")
	return job
}

// flock submits a job of ana at n1.
func flock(c *harness.Cluster, args string) string {
	c.T.Helper()
	return strings.TrimSpace(c.Must("n1", asAna("UNUM submit --sites any --cpus 0.25 "+args)))
}

func TestFlocking(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	occupy(c, "n1")
	c.Must("n2", "echo private > /unum/own")
	c.FailsWith("n1", asAna("cd /unum; UNUM submit --sites any true"), "cannot reach")
	c.FailsWith("n1", asAna("UNUM submit --sites c true"), "no site")
	c.FailsWith("n1", "cd /unum/v; UNUM submit --sites any true", "root's jobs")

	c.Must("n1", asAna(`printf '%s\n' '#!/bin/sh' 'echo $(hostname; id -u; pwd; cat ../own 2>/dev/null) $UNUM_JOB; UNUM ps 2>/dev/null; exit 7' > job.sh`))
	job := flock(c, "--out out.%j job.sh")
	c.Prints("n1", "UNUM wait "+job+" 2>/dev/null; echo $? $(cat /unum/v/out."+job+")", "7 n2 2000 /unum/v "+job)

	const loop = `sh -c 'trap "echo signalled" USR1; seq 300000; while :; do sleep 0.1; done'`
	job = flock(c, loop)
	runs := func() { t.Helper(); c.AwaitSuccess("n1", "UNUM why "+job+" | grep 'is running.*at site b'") }
	runs()
	c.AwaitSuccess("n1", "seq 300000 > /run/want; UNUM logs "+job+" | cmp - /run/want")
	c.FailsWith("n1", harness.AsUID(1001, "UNUM logs "+job), "another user")
	c.Must("n1", asAna("UNUM queue | grep @b; UNUM kill -USR1 "+job))
	c.Lab("restart", "n1,n2")
	c.AwaitSuccess("n1", "UNUM logs "+job+" | grep signalled")

	own := strings.TrimSpace(c.Must("n2", "cd /unum; UNUM submit --exclusive sleep 3600")) // the host's users go first
	c.AwaitSuccess("n2", "UNUM why "+own+" | grep 'is running'")
	c.Must("n2", "! pgrep -u 2000 && UNUM kill "+own)
	c.AwaitSuccess("n2", "pgrep -u 2000")
	c.FailsWith("n1", asAna("UNUM kill "+job+"; UNUM wait "+job), "cancelled")
	c.Must("n2", "! pgrep -u 2000 && UNUM usage | grep -E 'guest|2000'")
	c.Must("n1", "UNUM usage | grep -E '^TOTAL +2 '")

	job = flock(c, "sh -c 'test ! -e /unum/w/done'")
	c.AwaitSuccess("n1", "UNUM why "+job+" | grep '/unum/w.*would not see'")
	c.Must("n1", "UNUM kill "+job+" && UNUM volume create inner --at /unum/v/inner")
	job = flock(c, "true")
	c.AwaitSuccess("n1", "UNUM why "+job+" | grep 'would not see volume inner'")
	c.Must("n1", "UNUM kill "+job+" && UNUM volume delete inner")

	job = flock(c, loop)
	runs()
	c.FailsWith("n1", "UNUM site remove b && UNUM wait "+job, "was removed")
	c.Must("n2", "UNUM site remove a")
	c.AwaitSuccess("n2", "! pgrep -u 2000")
}

// TestComputedPathsAtAnotherSite runs jobs whose paths the home cannot find in their text.
func TestComputedPathsAtAnotherSite(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	blocker := occupy(c, "n1")
	c.Must("n1", "mkdir /unum/w && touch /unum/w/f && ln -s /unum/w/f /unum/v/link")

	for _, step := range [][2]string{{"chmod 771", "x"}, {"chmod 755", "r x"}, {"setfacl -m u:1000:wx", "w x"}, {"chown 1000", "r w x O"}} {
		c.Must("n1", step[0]+" /unum")
		job := flock(c, `--out out sh -c 'echo $(hostname; for t in r w x O; do test -$t .. && echo $t; done)'`)
		c.Prints("n1", "UNUM wait "+job+" >/dev/null; cat /unum/v/out", "n2 "+step[1])
	}

	// Python lists its script's directory, and Git searches the parents of the working directory.
	c.Must("n1", asAna(`printf '%s\n' '#!/usr/bin/python3' 'import json, os' 'os.system("GIT_DISCOVERY_ACROSS_FILESYSTEM=1 git status 2>/dev/null")' \
		'print(os.uname().nodename, os.path.exists("../none"))' > probe.py`))
	c.Prints("n1", "UNUM wait "+flock(c, "--out out probe.py")+" >/dev/null; cat /unum/v/out", "n2 False")

	c.Prints("n1", asAna("cd ../w; cd ../v; export OLDPWD; UNUM wait $(UNUM submit --sites any --out out bash -c hostname) >/dev/null; cat out"), "n2")

	cancelled := flock(c, `sh -c 'trap "test -e ../none || touch cleaned; exit" TERM; touch ready; sleep 600 & wait'`)
	c.AwaitSuccess("n1", "test -e /unum/v/ready")
	c.Must("n1", "UNUM kill "+cancelled)
	c.AwaitSuccess("n1", "test -e /unum/v/cleaned")

	// The host's own jobs only get an error for snapshots.
	c.Must("n2", `setpriv --reuid 2000 --regid 2000 --clear-groups env -C / UNUM run sh -c 'cd /unum/@/sites/*/v && ls .snapshot 2>&1 | grep "not supported"'`)

	var jobs []string
	submit := func(condition string) {
		jobs = append(jobs, flock(c, `sh -c 'trap : TERM; if `+condition+`; then hostname; else echo missed; fi >> result'`))
	}
	recalled := func() {
		t.Helper()
		c.AwaitSuccess("n1", "UNUM why "+jobs[len(jobs)-1]+" | grep 'cannot take it.*needs a path in ./unum/'")
	}
	for _, condition := range []string{"test -e ../w/f", "cat link", "test -e ../*/f", "test -d .snap$(echo shot)", "mkdir ../d", "touch ../f", "ln -s f ../l", "mkfifo ../p",
		"touch ..", "chmod o+r ..", "setfacl -m u:7:r ..", `python3 -c "import os; os.open(os.pardir, os.O_TMPFILE | os.O_RDWR)"`} {
		submit(condition)
		recalled()
	}

	// Without the link, a lookup outlasts a daemon, and a job that gives up does not go on.
	c.Must("n2", "mkfifo -m 666 /run/go")
	duringOutage := func(condition string, event func()) {
		t.Helper()
		c.Must("n2", "install -m 666 /dev/null /run/began")
		submit("cd ..; test ! -e /run/go || test -s /run/began || { echo > /run/began; read x < /run/go; }; " + condition)
		c.AwaitSuccess("n2", "test -s /run/began")
		c.Lab("cut", "n1", "n2")
		c.Must("n2", "echo > /run/go")
		event()
		c.Lab("heal")
		recalled()
	}
	duringOutage("test -e w/f", func() { c.Lab("restart", "n2") })
	duringOutage("test -d v/.snap$(echo shot)", func() { c.Lab("restart", "n2") })
	duringOutage("timeout 5 cat w/f", func() { c.AwaitSuccess("n2", "pgrep -u 2000 -x cat"); c.AwaitSuccess("n2", "! pgrep -u 2000 -x cat") })

	c.Must("n1", "UNUM kill "+blocker+" && UNUM wait "+strings.Join(jobs, " "))
	c.Prints("n1", "echo $(uniq -c /unum/v/result)", fmt.Sprint(len(jobs), " n1"))
}

// TestArrayOverFlappingLink counts the runs on each node's own disk, where no fence could hide one.
func TestArrayOverFlappingLink(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	const tasks = 200
	for _, node := range []string{"n1", "n2"} {
		c.Must(node, "install -m 666 /dev/null /run/ran")
	}
	job := flock(c, fmt.Sprintf(`--array 1-%d --out out.%%a sh -c 'sleep 1; echo $UNUM_TASK | tee -a /run/ran'`, tasks))
	ran := func(node string) []string { return strings.Fields(c.Must(node, "cat /run/ran")) }
	flaps := 0
	for rng := rand.New(rand.NewPCG(testenv.Seed(t), 0)); len(ran("n1"))+len(ran("n2")) < tasks; flaps++ {
		before := len(ran("n2"))
		harness.Until(t, "the other site runs tasks", harness.HangLimit, func() bool { away := len(ran("n2")); return away > before+4 || away+len(ran("n1")) >= tasks })
		c.Lab("cut", "n1", "n2")
		time.Sleep(time.Duration([]int{1000, 6000, 17_000}[flaps%3]+rng.IntN(1000)) * time.Millisecond) // within a session's term, beyond it, and beyond the link's
		c.Lab("heal")
	}
	t.Logf("%d flaps; %d tasks ran at the other site", flaps, len(ran("n2")))
	c.Must("n1", "UNUM wait "+job+" || { UNUM queue --all | grep -v completed; exit 1; }")
	all := slices.Sorted(slices.Values(append(ran("n1"), ran("n2")...)))
	if len(all) != tasks || len(slices.Compact(slices.Clone(all))) != tasks || len(ran("n2")) == 0 {
		t.Errorf("the tasks have run as %v", all)
	}
	c.Must("n1", fmt.Sprintf(`cd /unum/v; for i in $(seq %d); do test "$(cat out.$i)" = $i || exit 1; done`, tasks))
}

// TestLinkDownForMinutes cuts the link for most of the patience, and then for longer than it.
func TestLinkDownForMinutes(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Sites)
	t.Parallel()
	c := harness.Up(t, 1, "--sites", "2")
	federate(c, "n1", "n2")
	occupy(c, "n1")
	c.Must("n1", "UNUM volume create m && UNUM site grant b --volume m --mirror")
	c.Must("n2", "UNUM volume mirror a:m && install -m 666 /dev/null /run/ran")
	for round, outage := range []time.Duration{4 * time.Minute, 7 * time.Minute} {
		job := flock(c, `--out out sh -ec 'echo >> /run/ran; exec 3>count; i=0; until test -e stop; do echo $((i+=1)) >&3; sleep 0.2; done; echo $i > total'`)
		c.AwaitSuccess("n1", "test -s /unum/v/count")
		c.Lab("cut", "n1", "n2")
		c.Must("n1", fmt.Sprint("echo ", round, " > /unum/m/f"))
		time.Sleep(outage)
		c.Lab("heal")
		c.AwaitSuccess("n2", fmt.Sprint("grep -x ", round, " /unum/m/f"))
		result := c.Must("n1", "touch /unum/v/stop; UNUM wait "+job+" 2>&1 && echo done || cat /unum/v/out")
		t.Logf("after %v: %s", outage, result)
		if round == 0 {
			c.Prints("n2", "wc -l < /run/ran", "1")
		}
		if round == 0 || strings.HasSuffix(strings.TrimSpace(result), "done") { // beyond the patience it may fail, but never succeed with a gap
			c.Must("n1", "set -e; UNUM wait "+job+"; cd /unum/v; seq $(cat total) | cmp - count")
		}
		c.Must("n2", asGuest("rm -f stop count total"))
		c.Must("n1", "test ! -e /unum/v/count")
	}
}
