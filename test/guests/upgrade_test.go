package guests

import (
	"os/exec"
	"strings"
	"sync"
	"testing"
)

// latestRelease is the commit of release 0.4.
const latestRelease = "ddcf60e5"

// TestRollFromRelease upgrades two nodes of the real release, which systemd runs, with commands on one of them. It
// needs guests of its own, because the release cannot join a cluster that this version has created.
func TestRollFromRelease(t *testing.T) {
	if image == "" {
		t.Skip("boots emulated machines: make test-guests")
	}
	old, err := exec.Command("../../scripts/build-release", latestRelease).Output()
	if err != nil {
		t.Fatalf("scripts/build-release %s: %v; run it by hand first, because the tests have no network", latestRelease, err)
	}
	alpha, beta := newGuest(t, "alpha", 1), newGuest(t, "beta", 2)
	onBoth := func(step string, run func(*testing.T, *guest)) {
		var wg sync.WaitGroup
		for _, g := range []*guest{alpha, beta} {
			wg.Go(func() { t.Run(step+"-"+g.name, func(t *testing.T) { run(t, g) }) })
		}
		if wg.Wait(); t.Failed() {
			t.FailNow()
		}
	}
	onBoth("install", func(t *testing.T, g *guest) {
		g.boot(t)
		g.put(t, deb, "unum.deb")
		g.put(t, strings.TrimSpace(string(old)), "unum-0.4")
		g.must(t, "dpkg --force-unsafe-io -i unum.deb; install unum-0.4 /usr/bin/unum")
	})
	defer func() {
		if t.Failed() {
			alpha.report(t)
			beta.report(t)
		}
	}()
	alpha.must(t, "unum up -d --wait 4m")
	beta.must(t, "unum join -d --wait 4m alpha:7400 "+alpha.must(t, "unum token --quiet"))
	alpha.until(t, "unum status --healthy && ! unum status | grep -E 'few-voters|blocks-missing'")
	onBoth("upgrade", func(t *testing.T, g *guest) {
		g.must(t, "dpkg --force-unsafe-io -i unum.deb", "sudo unum upgrade roll")
	})

	const roll = "unum upgrade roll --wait 4m "
	if debian.kernel == "6.1." { // release 0.4 cannot hand its mount over
		alpha.expect(t, roll, 125, "no daemon was restarted", "add --drain")
		alpha.must(t, roll+"--drain beta", "draining", "restarting from 0.4.", "n2 takes jobs again")
		alpha.must(t, roll+"--drain", "[1/1] n1 (alpha): healthy", "n1 takes jobs again")
	} else {
		job := beta.local(t, "exec > /unum/job; echo before; touch /tmp/hold; while test -e /tmp/hold; do sleep 2; done; echo after")
		beta.until(t, "test -e /tmp/hold")
		alpha.must(t, roll+"beta", "restarting from 0.4.", "[1/1] n2 (beta): healthy")
		alpha.must(t, roll, "restarting from 0.4.", "[1/1] n1 (alpha): healthy")
		beta.must(t, "rm /tmp/hold; unum wait "+job+"; cat /unum/job", "before\nafter")
	}
	onBoth("check", func(t *testing.T, g *guest) { g.expect(t, underUnit+" && ! unum nodes | grep drained", 0) })
	alpha.must(t, "unum upgrade finalize", "the cluster version is 0.5")
}
