package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// restartWith stops a node's daemon, and starts that of bin. It returns a cluster whose scripts use bin.
func restartWith(c *harness.Cluster, node, bin string) *harness.Cluster {
	c.T.Helper()
	c.Must(node, fmt.Sprintf("cd /; %s down && %[1]s up -d --config '' --share 0.34 --wait 2m", bin))
	return &harness.Cluster{T: c.T, Bin: bin, Name: c.Name}
}

// TestLaptopsOfAnotherRelease uses a new laptop with an old cluster, and then an old laptop that joins a finalized one.
func TestLaptopsOfAnotherRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	now, bin := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	old := harness.UpBinary(t, bin, nil, 1, "--clients", "1")
	old.Lab("login")
	current := restartWith(old, "n2", now)
	old.OfflineVolume("v", "echo start > f", "n2")
	useLaptop(current, "n2", "v")

	// The local copy goes back to the old release, with a change that it has not sent yet.
	old.GoOffline("n2", "v")
	current.RunAsAna("n2", "v", "echo unsent > back")
	old.Must("n2", "cd /; UNUM down && { UNUM up -d --config '' --share 0.34 --wait 1s || [ $? = 1 ]; }")
	old.Heal()
	old.AwaitSuccess("n1", "grep unsent /unum/v/back")

	restartWith(old, "n1", now).Must("n1", "UNUM upgrade finalize")
	old.Lab("add", "--client")
	old.Lab("login", "n3")
	old.OfflineVolume("w", "echo start > f", "n3")
	useLaptop(old, "n3", "w")
}

// useLaptop checks a laptop's files, jobs, relayed commands and offline changes, in a volume that it keeps.
func useLaptop(c *harness.Cluster, laptop, volume string) {
	c.T.Helper()
	got := c.RunAsAna(laptop, volume, `UNUM volume list >/dev/null; UNUM status >/dev/null; UNUM nodes >/dev/null; UNUM queue >/dev/null; UNUM events >/dev/null
		echo written >> f; UNUM run sh -c "hostname >> f"; UNUM wait $(UNUM submit sh -c "echo queued >> f") >/dev/null; echo $(cat f)`)
	if want := "start written n1 queued"; got != want {
		c.T.Errorf("%s reads %q, want %q", laptop, got, want)
	}
	c.GoOffline(laptop, volume)
	c.RunAsAna(laptop, volume, "echo offline > g")
	c.Heal()
	c.AwaitSuccess("n1", "grep offline /unum/"+volume+"/g")
	c.AwaitOffline(laptop, volume, "connected")
}

// TestSitesOfAnotherRelease links a finalized cluster with one of the latest release, and has each use the other.
func TestSitesOfAnotherRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	now, bin := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	old := harness.UpBinary(t, bin, nil, 1, "--sites", "2")
	finalized := restartWith(old, "n1", now)
	finalized.Must("n1", "UNUM upgrade finalize")
	a, b := linkedSite{finalized, "n1", "a"}, linkedSite{old, "n2", "b"}
	b.run("UNUM site link a " + a.run("UNUM site invite b"))
	for _, s := range []linkedSite{a, b} {
		s.run("UNUM user add ana --uid 1000; UNUM user add guest --uid 2000")
	}
	a.useOther(b)
	b.useOther(a)

	b.run("mkdir -m 777 /unum/bucket; UNUM share add bucket /unum/bucket --s3")
	credentials := b.run("UNUM key create nobody") + fmt.Sprintf("\nAWS_ENDPOINT_URL=https://%v:7402", old.LabNodes()[1].Addr)
	got := a.run(harness.BackupShell + fmt.Sprintf(`cd /run; echo '%s' > s3.env; echo '%s' > ca.pem; export SSL_CERT_FILE=ca.pem
		{ UNUM backup create s3://bucket/a --credentials s3.env; UNUM backup restore s3://bucket/a --credentials s3.env --path /unum/of-a/f --to got; } >said 2>&1 || cat said
		cat got`, credentials, b.run("UNUM share certificate")))
	if got != "second" {
		t.Errorf("from a backup in the old site's bucket: %q", got)
	}
}

// A linkedSite is a cluster of one node.
type linkedSite struct {
	c          *harness.Cluster
	node, name string
}

func (s linkedSite) run(script string) string {
	s.c.T.Helper()
	return strings.TrimSpace(s.c.Must(s.node, "set -e; "+script))
}

// useOther has the other site mirror a volume of this one, use it remotely, and run a job in it.
func (s linkedSite) useOther(other linkedSite) {
	s.c.T.Helper()
	volume := "of-" + s.name
	dir, remote := "/unum/"+volume, "/unum/@/sites/"+s.name+"/"+volume
	s.run(fmt.Sprintf(`UNUM volume create %s; echo first > %s/f; chown -R 1000:1000 %[2]s
		UNUM site grant %s --volume %[1]s --user guest=ana; UNUM volume create copied-%[4]s; UNUM site grant %[3]s --volume copied-%[4]s --mirror`, volume, dir, other.name, s.name))
	other.run("UNUM site grant " + s.name + " --user ana=guest --jobs 8")

	for _, text := range []string{"full", "incremental"} {
		s.run("echo " + text + " > /unum/copied-" + s.name + "/f")
		other.c.Prints(other.node, fmt.Sprintf("UNUM volume mirror %s:copied-%[1]s --numeric-owners >/dev/null && cat /unum/copied-%[1]s/f", s.name), text)
	}

	other.c.AwaitSuccess(other.node, harness.AsUID(harness.GuestUID, "cd "+remote+" && grep first f && echo second > f"))
	s.c.Prints(s.node, "cat "+dir+"/f", "second")
	s.run("install -o 1000 /bin/echo " + dir) // the latest release cannot say who runs or writes a program
	other.c.Prints(other.node, harness.AsUID(harness.GuestUID, "cd "+remote+" && ./echo runs && cp /bin/true echo"), "runs")

	blocker := s.run("cd /unum; UNUM submit --exclusive --priority 1 sleep 3600")
	s.c.AwaitSuccess(s.node, "UNUM why "+blocker+" | grep 'is running'")
	job := s.run(harness.AsUID(harness.AnaUID, "cd "+dir+"; UNUM submit --sites any --cpus 0.25 --out out --movable hostname"))
	s.c.Prints(s.node, "UNUM wait "+job+" >/dev/null && cat "+dir+"/out", other.node)
	s.run("UNUM kill " + blocker)
}
