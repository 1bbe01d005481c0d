package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// rollLab is a lab of two storage nodes and the witness n3, whose daemons all run the file program.
type rollLab struct {
	*harness.Cluster
	program string
	current string // the binary of this source; the command is always run from there
}

func upRollLab(t *testing.T, first string) rollLab {
	l := rollLab{program: filepath.Join(t.TempDir(), "unum"), current: harness.BuiltBinary(t)}
	harness.OnMachine(t, `cp "$1" "$2"`, first, l.program)
	l.Cluster = harness.UpBinary(t, l.program, nil, 2, "--witness")
	l.Bin = first // the installed file is not always usable
	return l
}

// install replaces the program on all nodes, as a package manager does. Each copy counts as another build.
func (l rollLab) install(binary string) {
	harness.OnMachine(l.T, `cp "$1" "$2.new" && mv "$2.new" "$2"`, binary, l.program)
}

func (l rollLab) installScript(script string) {
	file := filepath.Join(l.T.TempDir(), "script")
	if err := os.WriteFile(file, []byte("#!/bin/sh\n"+script+"\n"), 0o755); err != nil {
		l.T.Fatal(err)
	}
	l.install(file)
}

// upgrade runs unum upgrade on a node, checks its exit code and output, and returns the output.
func (l rollLab) upgrade(node, args string, code int, phrases ...string) string {
	l.T.Helper()
	out, got := l.Sh(node, l.current+" upgrade "+args)
	l.T.Logf("%s: unum upgrade %s\n%s", node, args, out)
	if got != code {
		l.T.Fatalf("exit code %d, want %d", got, code)
	}
	for _, p := range phrases {
		if !strings.Contains(out, p) {
			l.T.Errorf("the output lacks %q", p)
		}
	}
	return out
}

// daemons identifies the daemons of nodes, by their start. A daemon that replaces itself keeps its process ID.
func (l rollLab) daemons(nodes ...string) (starts string) {
	for _, n := range nodes {
		starts += l.Must(n, "stat -c %y /run/unum/unum.pid")
	}
	return starts
}

// refuses checks that a roll fails, and restarts none of the given nodes.
func (l rollLab) refuses(args string, untouched []string, phrases ...string) string {
	l.T.Helper()
	before := l.daemons(untouched...)
	out := l.upgrade("n1", "roll "+args, 125, phrases...)
	if l.daemons(untouched...) != before {
		l.T.Fatalf("one of %v was restarted", untouched)
	}
	return out
}

// wantRunning checks the start of each node's running version, and that no node needs a restart.
func (l rollLab) wantRunning(version string) {
	l.T.Helper()
	var got struct {
		Nodes []struct {
			Node, Running string
			NeedsRestart  bool `json:"needs_restart"`
		}
	}
	l.Decode("n1", l.current+" upgrade --json", &got)
	for _, n := range got.Nodes {
		if !strings.HasPrefix(n.Running, version) || n.NeedsRestart {
			l.T.Errorf("%+v, want version %s", n, version)
		}
	}
	if len(got.Nodes) != 3 {
		l.T.Errorf("nodes: %+v", got.Nodes)
	}
}

// work starts a synced writer and a job with an open file on each storage node. The returned function checks that none
// of them has noticed anything.
func (l rollLab) work() (check func()) {
	var checks []func()
	for _, n := range []string{"n1", "n2"} {
		ledger := l.StartLedger(n, "/unum/ledger-"+n)
		job := strings.TrimSpace(l.Must(n, fmt.Sprintf(`cd /unum && UNUM run --detach --on %s sh -ec 'exec > job-%[1]s; echo before; %s; echo after'`, n, harness.UntilThere("/run/finish"))))
		harness.AwaitOutput(l.Cluster, n, "cat /unum/job-"+n, "before")
		checks = append(checks, func() {
			ledger.AwaitMore(l.T, "after the rolls", 10)
			ledger.Stop()
			ledger.CheckComplete(l.T, "after the rolls", "n1")
			l.Prints(n, "touch /run/finish && UNUM wait "+job+" && cat /unum/job-"+n, "before\nafter")
		})
	}
	return func() {
		for _, c := range checks {
			c()
		}
	}
}

// TestRoll rolls between builds of this version, and through the failures that must stop a roll.
func TestRoll(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	harness.NeedRoot(t)
	testenv.ParallelAfterSetup(t)
	l, all := upRollLab(t, harness.BuiltBinary(t)), harness.ThreeNodes
	check := l.work()
	l.upgrade("n1", "roll", 0, "nothing to restart")

	l.install(l.current)
	l.upgrade("n3", "", 0, "needs a restart", "only a server node can ask")
	l.upgrade("n1", "roll n3", 0, "[1/1] n3: healthy")
	l.upgrade("n1", "", 0, "next: sudo unum upgrade roll\n")
	witness := l.daemons("n3")
	out := l.Spawn("n1", l.current+" upgrade roll")
	l.AwaitText(out, "n2: restarting")
	l.upgrade("n1", "roll", 125, "another unum upgrade roll is running on this machine")
	l.AwaitText(out, "[1/2] n2: healthy")
	l.upgrade("n2", "roll", 125, "another unum upgrade roll is running on n1")
	l.AwaitText(out, "done")
	if l.daemons("n3") != witness {
		t.Error("the roll has restarted a daemon that was current")
	}
	l.wantRunning("0.6.")

	// A roll that is killed in the middle can be repeated.
	l.install(l.current)
	l.Must("n1", fmt.Sprintf(`%s upgrade roll > /run/out & until grep -q 'n2: healthy' /run/out; do kill -0 $! || exit; sleep 0.02; done; kill -KILL $!`, l.current))
	l.upgrade("n1", "roll", 0, "n1: healthy")
	l.FailsWith("n1", "UNUM record get settings/upgrade-roll", "no such key")
	l.wantRunning("0.6.")
	check()
	l.Prints("n1", `ps -o stat= --ppid $(cat /run/unum/unum.pid) | grep -c Z || true`, "0")

	l.FailsWith("n1", "setpriv --reuid 1234 --regid 1234 --clear-groups /proc/self/fd/3 upgrade roll 3< UNUM", "only root")
	l.installScript("echo 'cannot load a library' >&2; exit 127")
	l.refuses("", all, "does not run: cannot load a library")
	l.installScript(`echo '{"version": "0.8.0"}'`)
	l.refuses("", all, "more than one release away")

	// This program passes every trial, and fails as a daemon.
	failing := `case "$*" in up*--help) ;; up*) echo 'unum: a bug at the start' >&2; exit 125 ;; esac; exec ` + l.current + ` "$@"`
	l.installScript(failing)
	failed := l.refuses("--wait 5s", []string{"n1", "n3"}, "the roll stopped at n2", "left alone: n3, n1", "to go back, install version 0.6.")
	l.install(l.current)
	l.refuses("", []string{"n1", "n3"}, "n2 is down")
	_, wayBack, _ := strings.Cut(failed, "and run there: ")
	l.Must("n2", strings.ReplaceAll(wayBack, "sudo ", ""))
	l.installScript(failing)
	l.refuses(".", []string{"n2", "n3"}, "the new daemon did not start", "a bug at the start")
}

// TestRollFromLatestRelease rolls from the real release to this version, back, and forward again.
func TestRollFromLatestRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old := release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	l, all := upRollLab(t, old), harness.ThreeNodes
	check := l.work()
	l.upgrade("n1", "", 0, "cluster version 0.5", "next: install release 0.6 on n1, n2")

	forward := func() {
		l.install(l.current)
		l.upgrade("n1", "", 0, "needs a restart", "next: sudo unum upgrade roll")
		l.upgrade("n1", "roll n2", 0, "n2: restarting from 0.5.")
		l.upgrade("n2", "finalize", 125, "n1 runs release 0.5")
		l.upgrade("n2", "roll", 0, "[2/2] n3: healthy")
		l.wantRunning("0.6.")
	}
	forward()
	l.install(old)
	l.upgrade("n1", "roll", 0, "[3/3] n1: healthy")
	l.wantRunning("0.5.")
	l.upgrade("n1", "roll", 0, "nothing to restart")
	forward()
	l.upgrade("n1", "", 0, "next: sudo unum upgrade finalize")
	l.upgrade("n1", "finalize", 0, "the cluster version is 0.6")

	l.install(old)
	l.refuses("", all, "cannot open the data directory")
	l.FailsWith("n2", old+" down --keep", "cannot open the data directory")
	check()
}
