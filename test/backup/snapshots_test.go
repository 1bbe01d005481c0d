package backup

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// Snapshots on three nodes: each has what had been done on any of them, and nothing that came
// later; files come back from it by cp; it outlives the leader's death and the loss of power; and its
// room comes back when it is deleted.
func TestSnapshots(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Backup)
	t.Parallel()
	c := harness.Up(t, 3)
	const big = 200 // MiB: some segments of the disks, for the last stays open
	c.Must("n1", "mkdir -p /unum/home/ana && cd /unum/home/ana && head -c 200M /dev/urandom > big && sync big && echo one > thesis.tex && ln thesis.tex same && UNUM volume create v")
	c.Must("n2", "echo old > /unum/v/f; mkdir /unum/.snapshots")
	sum := c.Must("n3", "md5sum < /unum/home/ana/big")

	// What another node has just done is in it; what comes later is not.
	c.Must("n3", "echo unshipped > /unum/home/ana/n3; rm /unum/home/ana/same")
	if got := c.Must("n2", "UNUM volume snapshot root before --alone"); got != "/unum/.snapshot/before\n" {
		t.Fatalf("snapshot says %q", got)
	}
	c.Must("n1", "cd /unum/home/ana && echo two > thesis.tex && rm big && echo new > later && mv n3 gone")
	const listed = "n3\nthesis.tex\n"
	for _, n := range []string{"n1", "n2", "n3"} {
		if got := c.Must(n, "cd /unum/.snapshot/before/home/ana && ls | grep -v big && cat n3 thesis.tex && md5sum < big"); got != listed+"unshipped\none\n"+sum {
			t.Errorf("%s: %q", n, got)
		}
	}
	if got := c.Must("n3", "cd /unum/home/ana && cp /unum/.snapshot/before/home/ana/thesis.tex . && cat thesis.tex && ls -A /unum"); got != "one\n.snapshots\nhome\nv\n" {
		t.Errorf("back, and what is listed: %q", got)
	}
	if out, code := c.Sh("n1", "echo x > /unum/.snapshot/before/home/ana/thesis.tex"); code == 0 || !strings.Contains(out, "Read-only file system") {
		t.Errorf("writing there: %d %s", code, out)
	}

	// A volume has its own; a directory that somebody has made stays his.
	c.Must("n1", "cd /unum/v && UNUM volume snapshot v && echo new > f && cat .snapshot/*/f | grep old && ! UNUM volume delete v 2>/dev/null")
	if got := c.Must("n2", "cd /unum/v && mkdir own && mv -T own .snapshot && touch .snapshot/his && ls -A . .snapshot && rm -r .snapshot && ls .snapshot/ | wc -l"); got != ".:\n.snapshot\nf\n\n.snapshot:\nhis\n1\n" {
		t.Errorf("his own: %q", got)
	}

	// A node that is silent is named, and its session not waited for longer than it lasts.
	c.Lab("pause", "n3")
	if out := c.Must("n1", "UNUM volume snapshot root silent 2>&1"); !strings.Contains(out, "no answer from n3") {
		t.Errorf("with a silent node: %s", out)
	}
	c.Lab("resume", "n3")

	// The leader dies while one is made: it is made by the next.
	var vs []struct{ Leader string }
	if err := json.Unmarshal([]byte(c.Must("n1", "UNUM volume list --json")), &vs); err != nil {
		t.Fatal(err)
	}
	lead, on := vs[0].Leader, "n1"
	if lead == on {
		on = "n2"
	}
	made := make(chan string, 1)
	go func() {
		out, _ := c.Sh(on, "UNUM volume snapshot root during 2>&1")
		made <- out
	}()
	c.Lab("kill", lead)
	if out := <-made; !strings.Contains(out, "/unum/.snapshot/during\n") {
		t.Errorf("when the leader died: %s", out)
	}
	c.Lab("start", lead)
	if got := c.Must(lead, "ls /unum/.snapshot && cat /unum/.snapshot/during/home/ana/thesis.tex && md5sum < /unum/.snapshot/before/home/ana/big"); got != "before\nduring\nsilent\none\n"+sum {
		t.Errorf("%s, after its death: %q", lead, got)
	}

	// The command waits for a restarting daemon, and says so.
	c.Must("n1", "cd /; UNUM down --keep")
	go func() {
		out, _ := c.Sh("n1", "cd /; UNUM volume snapshot root late 2>/run/notice && UNUM volume snapshot --delete root late")
		made <- out
	}()
	testenv.Await(t, "the command to wait", func() bool { _, code := c.Sh("n1", "cd /; grep -q waiting /run/notice"); return code == 0 })
	c.Lab("start", "n1")
	if out := <-made; out != "/unum/.snapshot/late\n" {
		t.Errorf("when the daemon restarted: %s", out)
	}

	// What it holds comes back when it goes.
	held := c.Space("n1", "/unum").Used
	c.Must("n1", "UNUM volume snapshot --delete root before")
	if out, code := c.Sh("n1", "cat /unum/.snapshot/before/home/ana/thesis.tex"); code == 0 {
		t.Errorf("it is still there: %s", out)
	}
	harness.Until(t, "its room is back", 5*time.Minute, func() bool { return c.Space("n1", "/unum").Used < held-big/2 })
}
