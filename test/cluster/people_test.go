package cluster

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestPeople has two members that disagree about everybody: ana and bob have each other's numbers, so have the
// groups lab and ops, and 1003 is eve on one and max on the other.
func TestPeople(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	harness.NeedRoot(t)
	t.Parallel()
	one := harness.RootWith(t, "groupadd -g 2001 lab; groupadd -g 2002 ops; useradd -u 1001 -G lab ana; useradd -u 1002 -G ops bob; useradd -u 1003 eve; useradd -u 1005 ida")
	two := harness.RootWith(t, "groupadd -g 2002 lab; groupadd -g 2001 ops; useradd -u 1002 -G lab ana; useradd -u 1001 -G ops bob; useradd -u 1003 max; useradd -u 1006 ida")
	c := harness.UserLab{Cluster: harness.Up(t, 2, "--root", "n1="+one, "--root", "n2="+two)}
	c.MustAs("n1", "chmod 1777 .")
	for _, who := range []string{"ana@n1", "bob@n2", "eve@n1", "max@n2"} {
		c.MustAs(who, "umask 077; me=$(id -un); mkdir $me; echo of $me > $me/f; echo of $me > /tmp/$me")
	}
	part := func(name string, f func(harness.UserLab)) {
		t.Run(name, func(t *testing.T) { f(harness.UserLab{Cluster: &harness.Cluster{T: t, Bin: c.Bin, Name: c.Name}}) })
	}
	part("it is said", peopleAreSaid)
	part("files", peopleHaveFiles)
	part("commands", peopleRunCommands)
	part("disks", peopleOnDisks)
	part("accounts change", peopleChange)
}

func peopleAreSaid(c harness.UserLab) {
	c.AwaitAs("n1", "unum status", "user or group IDs differ: on n2 user ida is 1006 (on n1: 1005), user 1003 is max (on n1: eve)")
	c.ContainsAs("n2", "unum doctor || true", "people: user or group IDs differ: on n2")
	c.ContainsAs("bob@n2", "unum user map", "user ana 1001 1002 n1=1001 n2=1002")
	harness.Until(c.T, "join says it", time.Minute, func() bool {
		log, _ := os.ReadFile("/var/lib/unum-lab/" + c.Name + "/logs/n2.log")
		return strings.Contains(string(log), "unum: user or group IDs differ: on n2")
	})
	// An administrator of the record is a person too.
	c.MustAs("n1", "unum user add ana --uid 1001 --admin")
	c.MustAs("ana@n2", "unum record put settings/x 1")
	c.FailsAs("bob@n2", "unum record put settings/x 2", "may not")
	c.MustAs("n1", "unum user rm ana")
}

func peopleHaveFiles(c harness.UserLab) {
	for _, n := range []string{"n1", "n2"} {
		c.PrintsAs(n, "ls -l . > /dev/null; stat -c %U:%G ana ana/f bob/f", "ana:ana ana:ana bob:bob")
		c.PrintsAs("ana@"+n, "cat ana/f", "of ana")
		c.PrintsAs("bob@"+n, "cat bob/f", "of bob")
		c.FailsAs("bob@"+n, "cat ana/f", harness.Denied)
		c.FailsAs("ana@"+n, "echo > bob/f", harness.Denied)
		c.FailsAs("ana@"+n, "chmod 777 bob", "not permitted")
		c.FailsAs("bob@"+n, "mv ana his", "not permitted")
		c.ContainsAs("ana@"+n, "unum du ana", "ana")
		c.FailsAs("bob@"+n, "unum du ana", "not permitted")
	}
	c.FailsAs("max@n2", "cat eve/f", harness.Denied)
	c.FailsAs("eve@n1", "cat max/f", harness.Denied)

	c.MustAs("n2", "echo ours > shared; chown ida:lab shared; chmod 640 shared; mkdir -m 700 listed; setfacl -m u:bob:rx,d:u:bob:r,d:g:ops:w listed; echo listed > listed/f")
	c.MustAs("n2", "echo > nameless; chown 4711:1005 nameless") // 1005 is ida's on n1
	c.PrintsAs("n2", "stat -c %u:%g nameless", "4711:1005")
	c.PrintsAs("n1", "stat -c %U:%G shared; stat -c %u:%G nameless", "ida:lab 4711:UNKNOWN")
	for _, n := range []string{"n1", "n2"} {
		c.ContainsAs(n, "getfacl -cE listed/f", "user:bob:r-- group::--- group:ops:-w-")
		c.PrintsAs("ana@"+n, "cat shared", "ours")
		c.FailsAs("bob@"+n, "cat shared", harness.Denied)
		c.PrintsAs("bob@"+n, "cat listed/f", "listed")
		c.FailsAs("ana@"+n, "cat listed/f", harness.Denied)
	}

	// Snapshots and backups have the tree's numbers.
	c.MustAs("n1", "unum volume snapshot root s")
	c.MustAs("n2", "unum volume send root > /tmp/all.tar; unum volume receive copy < /tmp/all.tar")
	for _, n := range []string{"n1", "n2"} {
		c.PrintsAs(n, "stat -c %U .snapshot/s/ana/f copy/ana/f copy/bob/f", "ana ana bob")
		c.ContainsAs(n, "getfacl -cE copy/listed", "user:bob:r-x")
		c.FailsAs("bob@"+n, "cat .snapshot/s/ana/f", harness.Denied)
	}
}

func peopleRunCommands(c harness.UserLab) {
	c.PrintsAs("ana@n1", "unum run --on n2 sh -c 'id -un; id -Gn; cat ana/f; unum run --on n1 id -un'", "ana ana lab of ana ana")
	c.FailsAs("ana@n1", "unum run --on n2 cat bob/f", harness.Denied)
	c.FailsAs("ana@n1", "unum run --on n2 cat /tmp/bob", harness.Denied)
	c.MustAs("n1", "mkdir -m 1777 /home/all")
	c.MustAs("bob@n1", "umask 077; echo his > /home/all/bob")
	c.PrintsAs("ana@n1", "unum run --on n2 --root home sh -c 'umask 077; echo hers > /home/all/ana; cat /home/all/ana'; stat -c %U /home/all/ana", "hers ana")
	c.FailsAs("ana@n1", "unum run --on n2 --root home cat /home/all/bob", harness.Denied)
	// Names there lead to the same people.
	c.PrintsAs("ana@n1", "unum run --on n2 --root home sh -c 'id -un; stat -c %U /home/all/bob ana/f; echo > ana/h; chown :lab ana/h && setfacl -m u:ida:r ana/h'; stat -c %G ana/h", "ana bob ana lab")
	c.ContainsAs("ana@n1", "getfacl -c ana/h", "user:ida:r--")
	c.ContainsAs("ana@n1", "unum run --on n2 --root home setfacl -m u:ida:r,g:ops:w /home/all/ana; getfacl -cE /home/all/ana", "user:ida:r-- group::--- group:ops:-w-")
	c.PrintsAs("bob@n1", "setfacl -m u:ana:r /home/all/bob", "")
	c.PrintsAs("ana@n1", "unum run --on n2 --root home cat /home/all/bob", "his")
	c.MustAs("n1", "mkdir -m 770 /home/ops; chown :ops /home/ops")
	c.PrintsAs("n1", "unum run --on n2 --root home setpriv --reuid bob --regid bob --init-groups sh -c 'cd /home/ops; echo > f; chmod 4755 f; echo >> f'; stat -c '%U:%G %a' /home/ops/f", "bob:bob 755")
	// Who has no account there is not who has her number.
	c.PrintsAs("eve@n1", "unum run --on n2 sh -c 'cat eve/f; echo > eve/g'; stat -c %U eve/g", "of eve eve")
	c.FailsAs("eve@n1", "unum run --on n2 cat /tmp/max", harness.Denied)
	c.FailsAs("max@n2", "unum run --on n1 cat eve/f", harness.Denied)
	c.FailsAs("max@n2", "unum run --on n1 cat /tmp/eve", harness.Denied)

	job := c.MustAs("ana@n1", "unum run --detach --on n2 sh -c 'echo secret; exec sleep 1000'")
	for _, n := range []string{"n1", "n2"} {
		c.AwaitAs("ana@"+n, "unum logs "+job, "secret")
		c.ContainsAs("bob@"+n, "unum ps", " ana ")
		c.PrintsAs(n, "stat -c %U @/jobs/"+job+"/ctl", "ana")
		for _, verb := range []string{"logs", "attach", "kill", "migrate --to n1", "checkpoint"} {
			c.FailsAs("bob@"+n, "unum "+verb+" "+job, "another user")
		}
		c.FailsAs("bob@"+n, "cat @/jobs/"+job+"/output", harness.Denied)
	}
	c.FailsAs("n1", "unum user map bob 1001", "job "+job+" has that number")
	c.MustAs("ana@n2", "echo kill > @/jobs/"+job+"/ctl")
	c.PrintsAs("ana@n2", "unum wait "+job+" || echo code $?", "code 137")
}

func peopleOnDisks(c harness.UserLab) {
	const disk = "@/nodes/n2/fs"
	c.MustAs("n1", "chmod 755 "+disk+"; echo > "+disk+"/tmp/given; chown ana:ops "+disk+"/tmp/given")
	c.PrintsAs("n2", "stat -c %U:%G /tmp/given", "ana:ops")
	for _, n := range []string{"n1", "n2"} {
		c.PrintsAs("bob@"+n, "stat -c %U "+disk+"/tmp/bob; cat "+disk+"/tmp/bob", "bob of bob")
		c.FailsAs("ana@"+n, "cat "+disk+"/tmp/bob", harness.Denied)
	}
	c.FailsAs("eve@n1", "cat "+disk+"/tmp/max", harness.Denied)
}

func peopleChange(c harness.UserLab) {
	// ida is removed while her job runs: it goes on as hers.
	c.MustAs("ida@n1", "mkdir -m 700 ida; echo of ida > ida/f")
	job := c.MustAs("ida@n1", "unum run --detach --on n2 sh -c 'until [ -e go ]; do sleep 0.1; done; echo late > ida/late; exec sleep 1000'")
	c.MustAs("n2", "userdel -f ida")
	c.AwaitAs("n1", "unum user map --json", `"accounts": { "n1": 1005 }`)
	c.MustAs("n1", "echo > go")
	c.AwaitAs("ida@n1", "stat -c %U ida/late", "ida")

	// Her number is given anew while the kernel has her files under it, and used at once.
	c.FailsAs("n2", "cat ida/f; useradd -u 1006 zoe; setpriv --reuid zoe --regid zoe --clear-groups cat ida/f", harness.Denied)
	c.FailsAs("ida@n1", "unum wait "+job, "the local ID 1006, which the job used as user ida, now belongs to zoe")
	c.PrintsAs("ida@n1", "unum run --on n2 cat ida/f", "of ida")
	c.MustAs("n2", "useradd -u 1007 kim; mkdir kim; chown kim kim")
	c.PrintsAs("n1", "useradd -u 1008 kim; setpriv --reuid kim --regid kim --clear-groups sh -c 'echo > hers'; stat -c %U hers", "kim")
	c.AwaitAs("n2", "stat -c %U hers", "kim")
	c.AwaitAs("kim@n1", "echo > kim/f; stat -c %U kim/f", "kim")

	// So with the number that a job has among the files of its home.
	job = c.MustAs("kim@n1", "unum run --detach --on n2 --root home sleep 1000")
	c.MustAs("n1", "userdel -f kim; useradd -u 1008 lea")
	c.FailsAs("kim@n2", "unum wait "+job, "on node n1 the local ID 1008, which the job used as user kim, now belongs to lea")
	job = c.MustAs("bob@n1", "unum run --detach --on n2 --root home sleep 1000")
	c.FailsAs("n1", "unum user map --group lab 2002", "job "+job+" has that number")
	c.MustAs("n1", "groupdel ops; groupadd -g 2002 staff")
	c.FailsAs("bob@n2", "unum wait "+job, "on node n1 the local ID 2002, which the job used as group ops, now belongs to staff")

	// What is stored under 1003 is max's after all.
	job = c.MustAs("eve@n1", "unum run --detach sh -c 'echo printed'")
	c.MustAs("eve@n1", "unum wait "+job)
	c.FailsAs("max@n2", "unum logs "+job, "another user")
	c.FailsAs("max@n2", "unum user map max 1003", "administrator")
	c.FailsAs("n2", "unum user map nemo 1003", "no member has had")
	c.ContainsAs("n2", "unum user map max 1003", "was eve's, and is max's now")
	c.AwaitAs("max@n2", "cat eve/f max/f", "of eve of max")
	c.ContainsAs("max@n2", "unum du eve", "eve")
	c.PrintsAs("max@n2", "unum logs "+job, "printed")
	c.AwaitAs("eve@n1", "cat eve/f", harness.Denied)
	c.FailsAs("eve@n1", "unum logs "+job, "another user")
	c.ContainsAs("n1", "unum audit", "1003 to user max")
}
