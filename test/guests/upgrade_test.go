package guests

import (
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/unum-os/unum/test/harness"
)

// TestRollFromRelease upgrades two nodes of the real release, which systemd runs, with commands on one of them. It
// needs guests of its own, because the release cannot join a cluster that this version has created.
func TestRollFromRelease(t *testing.T) {
	if image == "" {
		t.Skip("boots emulated machines: make test-guests")
	}
	old, err := exec.Command("../../scripts/build-release", harness.LatestRelease).Output()
	if err != nil {
		t.Fatalf("scripts/build-release %s: %v; run it by hand first, because the tests have no network", harness.LatestRelease, err)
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
		g.put(t, strings.TrimSpace(string(old)), "unum-release")
		g.must(t, "dpkg --force-unsafe-io -i unum.deb; install unum-release /usr/bin/unum")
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
	job := beta.local(t, "exec > /unum/job; echo before; touch /tmp/hold; while test -e /tmp/hold; do sleep 2; done; echo after")
	beta.until(t, "test -e /tmp/hold")
	alpha.must(t, roll+"beta", "restarting from 0.5.", "[1/1] n2 (beta): healthy")
	alpha.must(t, roll, "restarting from 0.5.", "[1/1] n1 (alpha): healthy")
	beta.must(t, "rm /tmp/hold; unum wait "+job+"; cat /unum/job", "before\nafter")
	onBoth("check", func(t *testing.T, g *guest) { g.expect(t, underUnit, 0) })
	alpha.must(t, "unum upgrade finalize", "the cluster version is 0.6")
}
