package upgrade

import (
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// finalizeLab is a cluster of the latest release with the server nodes n1 and n2 and the witness n3. The machines n4 and
// n5 have not joined.
type finalizeLab struct {
	*harness.Cluster
	old string
}

const (
	nodeFile = "/var/lib/unum/node.json"
	// byHand are the flags for a daemon that the lab does not start.
	byHand = " -d --config '' --log-file /run/unum.log "
)

// TestFinalize shows with the latest release's binary what is possible before, during and after finalization.
func TestFinalize(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old := harness.Release(t, harness.LatestRelease)
	testenv.ParallelAfterSetup(t)
	l := finalizeLab{harness.UpRelease(t, old, 2, "--witness"), old}
	l.Lab("add", "--no-join", "--count", "2")
	l.Must("n1", "echo before > /unum/log && sync /unum/log")
	l.Replace("n1", l.Bin)

	l.refusesWithOldNodes()
	l.newNodeGoesBack()
	l.Replace("n2", l.Bin)
	l.Replace("n3", l.Bin)
	l.nodeGoesBackHalfway()
	l.oldNodeCannotJoin()
	for _, node := range []string{"n2", "n3"} {
		l.oldBinaryChangesNothing(node)
	}
	if got, want := l.Must("n2", "cat /unum/log"), "before\nnew\nold\nhalfway\n"; got != want {
		t.Errorf("the file has %q, want %q", got, want)
	}
}

// mustFail runs a script that must fail and print all the phrases.
func (l finalizeLab) mustFail(node, script string, phrases ...string) {
	l.T.Helper()
	out, code := l.Sh(node, script)
	for _, phrase := range phrases {
		if code == 0 || !strings.Contains(out, phrase) {
			l.T.Fatalf("%s: %s: exit code %d, want a failure that says %q:\n%s", node, script, code, phrase, out)
		}
	}
}

// awaitStatus waits until unum status on n1 succeeds and prints a phrase.
func (l finalizeLab) awaitStatus(phrase string) {
	l.T.Helper()
	harness.Until(l.T, "unum status says "+phrase, time.Minute, func() bool {
		out, code := l.Sh("n1", "UNUM status")
		return code == 0 && strings.Contains(out, phrase)
	})
}

func (l finalizeLab) wantFormat(format string, nodes ...string) {
	l.T.Helper()
	for _, node := range nodes {
		if got := l.Must(node, "grep '\"version\"' "+nodeFile); !strings.Contains(got, ": "+format+",") {
			l.T.Fatalf("%s has %s, want format %s", node, got, format)
		}
	}
}

func (l finalizeLab) token(flags string) string {
	return strings.TrimSpace(l.Must("n1", "UNUM token --quiet "+flags))
}

func (l finalizeLab) refusesWithOldNodes() {
	const named = "n2 runs release 0.5; n3 runs release 0.5"
	l.awaitStatus(named)
	l.mustFail("n1", "UNUM upgrade finalize", named)
	l.wantFormat("8", "n1", "n2", "n3")
}

// newNodeGoesBack joins n4 with this version, and then runs the latest release on its directory.
func (l finalizeLab) newNodeGoesBack() {
	l.Must("n4", l.Bin+" join"+byHand+"n1:7400 "+l.token("")+" && echo new >> /unum/log && "+l.Bin+" down")
	l.Must("n4", l.old+" up"+byHand+"&& echo old >> /unum/log && "+l.old+" down")
	l.mustFail("n1", "UNUM upgrade finalize", "n4 does not answer")
	l.Must("n4", l.Bin+" up"+byHand)
}

// nodeGoesBackHalfway has n2 fail to convert its directory, and return to the latest release while the others have converted theirs.
func (l finalizeLab) nodeGoesBackHalfway() {
	l.awaitStatus("is not finalized")
	l.Must("n2", "chattr +i "+nodeFile)
	l.Must("n1", "UNUM upgrade finalize >/run/finalize.log 2>&1 </dev/null &")
	l.awaitStatus("still has version 0.5: n2 has not converted its data directory yet\n")
	l.Install("n2", l.old)
	l.Must("n2", "cd / && "+l.Bin+" down && chattr -i "+nodeFile)
	l.Lab("start", "n2")
	l.awaitStatus("still has version 0.5: n2 runs release 0.5\n")
	l.Must("n2", "echo halfway >> /unum/log && sync /unum/log && UNUM record put settings/halfway yes")
	l.wantFormat("9", "n1", "n3", "n4")

	l.Replace("n2", l.Bin)
	harness.Until(l.T, "the finalization completes by itself", time.Minute, func() bool {
		return !strings.Contains(l.Must("n1", "UNUM status --json"), "upgrade-unfinished")
	})
	l.wantFormat("9", "n2")
	l.Must("n2", "UNUM upgrade finalize && UNUM record get settings/halfway")
}

func (l finalizeLab) oldNodeCannotJoin() {
	members := len(l.Members("n1"))
	token := l.token("")
	for _, token := range []string{token, l.token("--witness")} {
		l.mustFail("n5", l.old+" join"+byHand+"n1:7400 "+token, "needs release 0.6", "upgrade Unum on this machine")
	}
	if now := len(l.Members("n1")); now != members {
		l.T.Fatalf("the refused joins have changed the number of members from %d to %d", members, now)
	}
	l.Must("n5", l.old+" join --client"+byHand+"n1:7400 "+token) // the token has not been spent
	l.Must("n5", l.old+" down && "+l.Bin+" up"+byHand+"&& "+l.Bin+" down && "+l.old+" up"+byHand)
	l.wantFormat("7", "n5")
}

func (l finalizeLab) oldBinaryChangesNothing(node string) {
	token := l.token("")
	l.Must(node, "cd / && UNUM down")
	before := l.Must(node, describeData)
	for _, command := range []string{"up" + byHand, "up --config ''", "up --without n4" + byHand, "join --repair" + byHand + "n1:7400 " + token} {
		l.mustFail(node, l.old+" "+command, "written by a later version of unum: format 9")
		if after := l.Must(node, describeData); after != before {
			l.T.Fatalf("%s: unum %s has changed the directory from\n%s\nto\n%s", node, command, before, after)
		}
	}
	l.Lab("start", node)
}
