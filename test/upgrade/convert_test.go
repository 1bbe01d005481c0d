package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// The releases whose stored data needs a conversion.
const (
	release01 = "091ccdd"
	release02 = "0502f17"
	release03 = "74940c2"
	release04 = "ddcf60e5"
)

const (
	// startByHand starts a daemon that may not become healthy yet.
	startByHand = " up -d --config '' --share 0.34 --log-file /run/unum.log --wait 1s || [ $? = 1 ]"
	// stopForConversion stops the release's daemon, and kills the jobs that it leaves.
	stopForConversion = "UNUM down; NOW down --drain || [ $? = 1 ]"
	// describeData lists a data directory. The lock file holds only the PID of the last process that has looked at it.
	describeData = `cd /var/lib/unum && find . ! -path ./lock -printf '%p %y %m %s %T@ %C@\n' -type f -exec sha256sum {} + | sort`
)

// conversion is a lab that a release has founded. In its scripts, UNUM is that release and NOW is this version.
type conversion struct {
	*harness.Cluster
	now string
}

func newConversion(old *harness.Cluster) conversion {
	c := conversion{old, harness.BuiltBinary(old.T)}
	old.T.Cleanup(func() { old.Bin = c.now }) // an old lab cannot remove the mount point, which this version has protected
	return c
}

func (c conversion) expand(script string) string {
	return "cd /; " + strings.ReplaceAll(script, "NOW", c.now)
}

func (c conversion) run(node, script string) string {
	c.T.Helper()
	return c.Must(node, c.expand(script))
}

func (c conversion) fails(node, script, phrase string) {
	c.T.Helper()
	c.FailsWith(node, c.expand(script), phrase)
}

func (c conversion) await(node, script string) { c.T.Helper(); c.AwaitSuccess(node, c.expand(script)) }

func (c conversion) convertAndStart(nodes ...string) {
	c.T.Helper()
	for _, n := range nodes {
		c.run(n, "NOW upgrade convert --config '' | grep 'is converted'")
	}
	for _, n := range nodes {
		c.run(n, "NOW"+startByHand)
	}
}

// convertAll stops, converts and starts three server nodes.
func (c conversion) convertAll() {
	c.T.Helper()
	for _, n := range harness.ThreeNodes {
		c.run(n, stopForConversion)
	}
	c.convertAndStart(harness.ThreeNodes...)
	for _, n := range harness.ThreeNodes {
		c.await(n, "NOW status --healthy")
	}
}

// refusesToStart checks that this version names both ways on, and changes nothing on a stopped node.
func (c conversion) refusesToStart(node string) {
	c.T.Helper()
	before := c.run(node, describeData)
	c.fails(node, "NOW up --config ''", "sudo unum upgrade convert")
	c.fails(node, "NOW up -d --config '' --log-file /run/unum.log", "sudo unum upgrade finalize")
	if after := c.run(node, describeData); after != before {
		c.T.Fatalf("a refused start has changed the directory from\n%s\nto\n%s", before, after)
	}
}

// TestConvertRelease04 converts a cluster that the real release has filled, with a mistake at each step.
func TestConvertRelease04(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	testenv.CRIU(t, criu.Find)
	testenv.Program(t, "curl")
	bin := release(t, release04)
	testenv.ParallelAfterSetup(t)
	const laptop = "n4"
	c, dir := newConversion(harness.UpBinary(t, bin, nil, 3, "--clients", "1")), t.TempDir()
	c.Lab("login")
	c.OfflineVolume("work", "echo start > f", laptop)
	c.run("n1", `set -e; mkdir /unum/load /unum/site; cd /unum/load; UNUM user add bob --uid 4001; printf sesame | UNUM secret set word
		UNUM submit --name held --hold --out held.out echo released
		cd ../site; echo hello > index.html; UNUM service create web --port 8080:8000 -- python3 -m http.server 8000`)
	c.run("n1", fillFiles)
	c.run("n1", takeCheckpoint)
	c.run("n1", "UNUM backup create "+dir+"/backup")
	files := describeFiles(c.Cluster, "n1")
	c.GoOffline(laptop, "work")
	c.RunAsAna(laptop, "work", "echo unsent > g")

	c.fails("n1", "NOW upgrade convert --config ''", "still run")
	for _, n := range harness.ThreeNodes {
		c.run(n, stopForConversion)
	}
	c.refusesToStart("n1")

	// Only a majority is converted, and the third node returns with the release.
	c.convertAndStart("n1", "n2")
	c.run("n3", "UNUM"+startByHand)
	c.await("n1", "NOW status 2>&1 | grep 'conversion of the cluster is unfinished: n3 does not answer'")
	c.await("n1", "NOW status 2>&1 | grep 'n3.*older version'")
	c.fails("n1", "NOW run true", "conversion of the cluster is unfinished")
	c.fails("n2", "NOW volume create early", "conversion of the cluster is unfinished")
	c.run("n2", "NOW down")
	c.fails("n2", "UNUM up --config ''", "written by a later version")
	c.run("n2", "NOW upgrade convert --config '' | grep 'needs no conversion' && NOW"+startByHand)
	c.run("n3", stopForConversion)
	c.convertAndStart("n3")
	for _, n := range harness.ThreeNodes {
		c.await(n, "NOW status --healthy")
		if now := describeFiles(c.Cluster, n); now != files {
			t.Errorf("%s has other files:\n%s\nwere\n%s", n, now, files)
		}
	}

	c.run("n2", "NOW user list | grep bob && NOW secret list | grep word")
	c.run("n2", "cd /unum/load; NOW release 1 && NOW wait 1 && grep released held.out")
	c.await("n3", "curl -sSf --max-time 10 --noproxy '*' http://n3:8080/ | grep hello")
	checkCheckpoint(c.Cluster, c.now)
	c.run("n1", fmt.Sprintf(`set -e; NOW backup restore %s/backup --path /unum/d/big --to %[1]s/big; cmp /unum/d/big %[1]s/big
		NOW backup create %[1]s/backup | grep incremental; NOW backup verify %[1]s/backup`, dir))

	// The laptop is refused by name, and keeps its changes until it is upgraded.
	c.Lab("heal")
	c.await("n1", "NOW status | grep 'n4 is refused, because it runs a release before 0.5'")
	c.await("n1", "NOW upgrade | grep 'n4.*refuses this client'")
	c.await(laptop, harness.AsUID(harness.AnaUID, "UNUM volume list 2>&1")+" | grep 'the cluster needs release 0.5'")
	c.Prints(laptop, "cat /unum/work/g", "unsent")
	c.run(laptop, "UNUM down && NOW"+startByHand)
	c.await("n1", "grep unsent /unum/work/g")
	c.run("n1", "NOW upgrade finalize && NOW fsck --read")
}

// TestConvertUnfinalizedRelease installs this version over a 0.5 whose upgrade from 0.4 is not finalized.
func TestConvertUnfinalizedRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	founder, latest := release(t, release04), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	lab := harness.UpBinary(t, founder, nil, 3)
	for _, n := range harness.ThreeNodes {
		restartWith(lab, n, latest)
	}
	lab.Bin = latest
	c := newConversion(lab)
	c.run("n1", "echo kept > /unum/f; sync /unum/f; NOW upgrade | grep 'next: .*finalize.*convert'")

	c.run("n3", "UNUM down --keep")
	c.fails("n3", "NOW upgrade convert --config ''", "is still mounted")
	c.refusesToStart("n3")
	c.run("n3", "UNUM up -d --config '' --share 0.34 && grep kept /unum/f && UNUM down")

	// A node that is converted while the others run does not stay beside them.
	c.run("n3", "NOW upgrade convert --config ''")
	c.fails("n3", "timeout 60 NOW up --config ''", "still runs on data that is older than a finalized 0.5")
	c.run("n1", "echo more >> /unum/f; sync /unum/f")

	// That node has declared its version or not. n2 has not, and is lost, so the conversion ends with its removal.
	for _, n := range []string{"n1", "n2"} {
		c.run(n, "UNUM down")
	}
	c.convertAndStart("n1")
	c.run("n3", "NOW"+startByHand)
	c.await("n1", "NOW status 2>&1 | grep 'conversion of the cluster is unfinished: n2 does not answer$'")
	c.await("n1", "NOW remove --force n2")
	c.await("n3", "NOW status --healthy")
	c.Prints("n3", "cat /unum/f", "kept\nmore")
}

// upEarlyRelease makes a lab of three nodes with a release whose lab lacks the options of harness.UpBinary.
func upEarlyRelease(t *testing.T, bin string) *harness.Cluster {
	c := &harness.Cluster{T: t, Bin: bin, Name: testenv.LabName("e")}
	t.Cleanup(func() { c.Lab("down") })
	c.Lab("up", "--nodes", "3")
	return c
}

// TestConvertEarlyCheckpoints restores the checkpoints of the releases that TestStoredCluster has only as samples. A
// checkpoint fits only the machine that has taken it.
func TestConvertEarlyCheckpoints(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Upgrade)
	testenv.CRIU(t, criu.Find)
	for _, commit := range []string{release02, release03} {
		t.Run(commit, func(t *testing.T) {
			c := newConversion(upEarlyRelease(t, release(t, commit)))
			for _, n := range harness.ThreeNodes {
				c.run(n, "mount -t tmpfs tmp /tmp") // a checkpoint includes its user's recent files in /tmp
			}
			c.run("n1", "mkdir /unum/load; "+takeCheckpoint)
			c.convertAll()
			checkCheckpoint(c.Cluster, c.now)
		})
	}
}

// TestConvertKeepsOwners has a cluster of the first release, which mapped no UIDs, on machines whose accounts differ.
func TestConvertKeepsOwners(t *testing.T) {
	testenv.Declare(t, testenv.Torture, testenv.Upgrade)
	c := harness.UserLab{Cluster: upEarlyRelease(t, release(t, release01))}
	c.AddAccount("n1", "ana", 41001)
	c.AddAccount("n1", "ida", 41002)
	c.AddAccount("n2", "bob", 41001)
	c.AddAccount("n2", "ida", 41003)
	c.AddAccount("n3", "bob", 41001)
	c.MustAs("n1", "chmod 1777 .; echo > odd; chown 4711:4712 odd; setfacl -m u:ana:r,u:4713:r odd; sync odd")
	for _, who := range []string{"ana@n1", "ida@n1", "bob@n2", "ida@n2"} {
		c.MustAs(who, "umask 077; echo mine > "+who+"; sync "+who)
	}
	const owners = "stat -c '%n %U:%G' ana@n1 ida@n1 bob@n2; stat -c %u:%g odd; getfacl -n odd"
	before := c.MustAs("n1", owners)
	newConversion(c.Cluster).convertAll()
	c.PrintsAs("n1", owners, before)
	c.AwaitAs("n2", "stat -c %U ida@n1 ida@n2", "ida ida")
	c.PrintsAs("ida@n1", "cat ida@n1 ida@n2", "mine mine")
	c.AwaitAs("bob@n2", "cat ana@n1", harness.Denied)
	c.AwaitAs("bob@n3", "cat ana@n1", harness.Denied)
}
