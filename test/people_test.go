package test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// rootWith makes a root with the tools for accounts and owners, and runs a script in it.
func rootWith(t *testing.T, script string) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "root")
	onMachine(t, `umask 022; mkdir "$1"; cd "$1"; mkdir bin etc home; PATH=$PATH:/usr/sbin
		for p in sh cat id rm ls mv stat mkdir chown chmod sleep setpriv setfacl getfacl useradd userdel groupadd groupdel; do
			p=$(which $p); cp $p bin
			cp --parents -nL $(ldd $p | grep -o '/[^ ]*') .
		done
		echo root:x:0:0::/:/bin/sh > etc/passwd; echo root:x:0: > etc/group; echo USERGROUPS_ENAB yes > etc/login.defs
		PATH=$PATH:/bin chroot . sh -ec "$2"`, dir, script)
	return dir
}

// folk is a cluster in which scripts run as users. Each is "NODE" for root, or "NAME@NODE".
type folk struct{ *cluster }

func (c folk) as(who, script string) (string, int) {
	user, node, is := strings.Cut(who, "@")
	if script = "PATH=$PATH:/bin; cd /unum; set -e; " + script; !is {
		return c.sh(who, script)
	}
	return c.sh(node, fmt.Sprintf("PATH=$PATH:/bin; setpriv --reuid %s --regid %[1]s --init-groups sh -c '%s'", user, strings.ReplaceAll(script, "'", `'\''`)))
}

func (c folk) does(who, script string) string {
	c.t.Helper()
	out, code := c.as(who, script)
	if code != 0 {
		c.t.Fatalf("%s: %s: exit code %d: %s", who, script, code, out)
	}
	return strings.Join(strings.Fields(out), " ")
}

func (c folk) gets(who, script, want string) {
	c.t.Helper()
	if got := c.does(who, script); got != want {
		c.t.Errorf("%s: %s: %q, want %q", who, script, got, want)
	}
}

func (c folk) reads(who, script, part string) {
	c.t.Helper()
	if got := c.does(who, script); !strings.Contains(got, part) {
		c.t.Errorf("%s: %s: %q lacks %q", who, script, got, part)
	}
}

func (c folk) fails(who, script, why string) {
	c.t.Helper()
	if out, code := c.as(who, script); code == 0 || !strings.Contains(out, why) {
		c.t.Errorf("%s: %s: code %d, %q; want %q", who, script, code, out, why)
	}
}

// comes waits until a script prints what is wanted.
func (c folk) comes(who, script, want string) {
	c.t.Helper()
	until(c.t, who+": "+script+": "+want, time.Minute, func() bool {
		out, _ := c.as(who, script)
		return strings.Contains(strings.Join(strings.Fields(out), " "), want)
	})
}

const denied = "Permission denied"

// TestPeople has two members that disagree about everybody: ana and bob have each other's numbers, so have the
// groups lab and ops, and 1003 is eve on one and max on the other.
func TestPeople(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Cluster)
	needRoot(t)
	t.Parallel()
	one := rootWith(t, "groupadd -g 2001 lab; groupadd -g 2002 ops; useradd -u 1001 -G lab ana; useradd -u 1002 -G ops bob; useradd -u 1003 eve; useradd -u 1005 ida")
	two := rootWith(t, "groupadd -g 2002 lab; groupadd -g 2001 ops; useradd -u 1002 -G lab ana; useradd -u 1001 -G ops bob; useradd -u 1003 max; useradd -u 1006 ida")
	c := folk{up(t, 2, "--root", "n1="+one, "--root", "n2="+two)}
	c.does("n1", "chmod 1777 .")
	for _, who := range []string{"ana@n1", "bob@n2", "eve@n1", "max@n2"} {
		c.does(who, "umask 077; me=$(id -un); mkdir $me; echo of $me > $me/f; echo of $me > /tmp/$me")
	}
	part := func(name string, f func(folk)) {
		t.Run(name, func(t *testing.T) { f(folk{&cluster{t, c.bin, c.name}}) })
	}
	part("it is said", peopleAreSaid)
	part("files", peopleHaveFiles)
	part("commands", peopleRunCommands)
	part("disks", peopleOnDisks)
	part("accounts change", peopleChange)
}

func peopleAreSaid(c folk) {
	c.comes("n1", "unum status", "user or group IDs differ: on n2 (n2) user ida is 1006 (on n1: 1005), user 1003 is max (on n1: eve)")
	c.reads("n2", "unum doctor || true", "people: user or group IDs differ: on n2")
	c.reads("bob@n2", "unum user map", "user ana 1001 1002 n1=1001 n2=1002")
	until(c.t, "join says it", time.Minute, func() bool {
		log, _ := os.ReadFile("/var/lib/unum-lab/" + c.name + "/logs/n2.log")
		return strings.Contains(string(log), "unum: user or group IDs differ: on n2")
	})
	// An administrator of the record is a person too.
	c.does("n1", "unum user add ana --uid 1001 --admin")
	c.does("ana@n2", "unum record put settings/x 1")
	c.fails("bob@n2", "unum record put settings/x 2", "may not")
	c.does("n1", "unum user rm ana")
}

func peopleHaveFiles(c folk) {
	for _, n := range []string{"n1", "n2"} {
		c.gets(n, "ls -l . > /dev/null; stat -c %U:%G ana ana/f bob/f", "ana:ana ana:ana bob:bob")
		c.gets("ana@"+n, "cat ana/f", "of ana")
		c.gets("bob@"+n, "cat bob/f", "of bob")
		c.fails("bob@"+n, "cat ana/f", denied)
		c.fails("ana@"+n, "echo > bob/f", denied)
		c.fails("ana@"+n, "chmod 777 bob", "not permitted")
		c.fails("bob@"+n, "mv ana his", "not permitted")
		c.reads("ana@"+n, "unum du ana", "ana")
		c.fails("bob@"+n, "unum du ana", "not permitted")
	}
	c.fails("max@n2", "cat eve/f", denied)
	c.fails("eve@n1", "cat max/f", denied)

	c.does("n2", "echo ours > shared; chown ida:lab shared; chmod 640 shared; mkdir -m 700 listed; setfacl -m u:bob:rx,d:u:bob:r,d:g:ops:w listed; echo listed > listed/f")
	c.does("n2", "echo > nameless; chown 4711:1005 nameless") // 1005 is ida's on n1
	c.gets("n2", "stat -c %u:%g nameless", "4711:1005")
	c.gets("n1", "stat -c %U:%G shared; stat -c %u:%G nameless", "ida:lab 4711:UNKNOWN")
	for _, n := range []string{"n1", "n2"} {
		c.reads(n, "getfacl -cE listed/f", "user:bob:r-- group::--- group:ops:-w-")
		c.gets("ana@"+n, "cat shared", "ours")
		c.fails("bob@"+n, "cat shared", denied)
		c.gets("bob@"+n, "cat listed/f", "listed")
		c.fails("ana@"+n, "cat listed/f", denied)
	}

	// Snapshots and backups have the tree's numbers.
	c.does("n1", "unum volume snapshot root s")
	c.does("n2", "unum volume send root > /tmp/all.tar; unum volume receive copy < /tmp/all.tar")
	for _, n := range []string{"n1", "n2"} {
		c.gets(n, "stat -c %U .snapshot/s/ana/f copy/ana/f copy/bob/f", "ana ana bob")
		c.reads(n, "getfacl -cE copy/listed", "user:bob:r-x")
		c.fails("bob@"+n, "cat .snapshot/s/ana/f", denied)
	}
}

func peopleRunCommands(c folk) {
	c.gets("ana@n1", "unum run --on n2 sh -c 'id -un; id -Gn; cat ana/f; unum run --on n1 id -un'", "ana ana lab of ana ana")
	c.fails("ana@n1", "unum run --on n2 cat bob/f", denied)
	c.fails("ana@n1", "unum run --on n2 cat /tmp/bob", denied)
	c.does("n1", "mkdir -m 1777 /home/all")
	c.does("bob@n1", "umask 077; echo his > /home/all/bob")
	c.gets("ana@n1", "unum run --on n2 --root home sh -c 'umask 077; echo hers > /home/all/ana; cat /home/all/ana'; stat -c %U /home/all/ana", "hers ana")
	c.fails("ana@n1", "unum run --on n2 --root home cat /home/all/bob", denied)
	// Names there lead to the same people.
	c.gets("ana@n1", "unum run --on n2 --root home sh -c 'id -un; stat -c %U /home/all/bob ana/f; echo > ana/h; chown :lab ana/h && setfacl -m u:ida:r ana/h'; stat -c %G ana/h", "ana bob ana lab")
	c.reads("ana@n1", "getfacl -c ana/h", "user:ida:r--")
	c.reads("ana@n1", "unum run --on n2 --root home setfacl -m u:ida:r,g:ops:w /home/all/ana; getfacl -cE /home/all/ana", "user:ida:r-- group::--- group:ops:-w-")
	c.gets("bob@n1", "setfacl -m u:ana:r /home/all/bob", "")
	c.gets("ana@n1", "unum run --on n2 --root home cat /home/all/bob", "his")
	c.does("n1", "mkdir -m 770 /home/ops; chown :ops /home/ops")
	c.gets("n1", "unum run --on n2 --root home setpriv --reuid bob --regid bob --init-groups sh -c 'cd /home/ops; echo > f; chmod 4755 f; echo >> f'; stat -c '%U:%G %a' /home/ops/f", "bob:bob 755")
	// Who has no account there is not who has her number.
	c.gets("eve@n1", "unum run --on n2 sh -c 'cat eve/f; echo > eve/g'; stat -c %U eve/g", "of eve eve")
	c.fails("eve@n1", "unum run --on n2 cat /tmp/max", denied)
	c.fails("max@n2", "unum run --on n1 cat eve/f", denied)
	c.fails("max@n2", "unum run --on n1 cat /tmp/eve", denied)

	job := c.does("ana@n1", "unum run --detach --on n2 sh -c 'echo secret; exec sleep 1000'")
	for _, n := range []string{"n1", "n2"} {
		c.comes("ana@"+n, "unum logs "+job, "secret")
		c.reads("bob@"+n, "unum ps", " ana ")
		c.gets(n, "stat -c %U @/jobs/"+job+"/ctl", "ana")
		for _, verb := range []string{"logs", "attach", "kill", "migrate --to n1", "checkpoint"} {
			c.fails("bob@"+n, "unum "+verb+" "+job, "another user")
		}
		c.fails("bob@"+n, "cat @/jobs/"+job+"/output", denied)
	}
	c.fails("n1", "unum user map bob 1001", "job "+job+" has that number")
	c.does("ana@n2", "echo kill > @/jobs/"+job+"/ctl")
	c.gets("ana@n2", "unum wait "+job+" || echo code $?", "code 137")
}

func peopleOnDisks(c folk) {
	const disk = "@/nodes/n2/fs"
	c.does("n1", "chmod 755 "+disk+"; echo > "+disk+"/tmp/given; chown ana:ops "+disk+"/tmp/given")
	c.gets("n2", "stat -c %U:%G /tmp/given", "ana:ops")
	for _, n := range []string{"n1", "n2"} {
		c.gets("bob@"+n, "stat -c %U "+disk+"/tmp/bob; cat "+disk+"/tmp/bob", "bob of bob")
		c.fails("ana@"+n, "cat "+disk+"/tmp/bob", denied)
	}
	c.fails("eve@n1", "cat "+disk+"/tmp/max", denied)
}

func peopleChange(c folk) {
	// ida is removed while her job runs: it goes on as hers.
	c.does("ida@n1", "mkdir -m 700 ida; echo of ida > ida/f")
	job := c.does("ida@n1", "unum run --detach --on n2 sh -c 'until [ -e go ]; do sleep 0.1; done; echo late > ida/late; exec sleep 1000'")
	c.does("n2", "userdel -f ida")
	c.comes("n1", "unum user map --json", `"accounts": { "n1": 1005 }`)
	c.does("n1", "echo > go")
	c.comes("ida@n1", "stat -c %U ida/late", "ida")

	// Her number is given anew while the kernel has her files under it, and used at once.
	c.fails("n2", "cat ida/f; useradd -u 1006 zoe; setpriv --reuid zoe --regid zoe --clear-groups cat ida/f", denied)
	c.fails("ida@n1", "unum wait "+job, "the local ID 1006, which the job used as user ida, now belongs to zoe")
	c.gets("ida@n1", "unum run --on n2 cat ida/f", "of ida")
	c.does("n2", "useradd -u 1007 kim; mkdir kim; chown kim kim")
	c.gets("n1", "useradd -u 1008 kim; setpriv --reuid kim --regid kim --clear-groups sh -c 'echo > hers'; stat -c %U hers", "kim")
	c.comes("n2", "stat -c %U hers", "kim")
	c.comes("kim@n1", "echo > kim/f; stat -c %U kim/f", "kim")

	// So with the number that a job has among the files of its home.
	job = c.does("kim@n1", "unum run --detach --on n2 --root home sleep 1000")
	c.does("n1", "userdel -f kim; useradd -u 1008 lea")
	c.fails("kim@n2", "unum wait "+job, "on node n1 the local ID 1008, which the job used as user kim, now belongs to lea")
	job = c.does("bob@n1", "unum run --detach --on n2 --root home sleep 1000")
	c.fails("n1", "unum user map --group lab 2002", "job "+job+" has that number")
	c.does("n1", "groupdel ops; groupadd -g 2002 staff")
	c.fails("bob@n2", "unum wait "+job, "on node n1 the local ID 2002, which the job used as group ops, now belongs to staff")

	// What is stored under 1003 is max's after all.
	job = c.does("eve@n1", "unum run --detach sh -c 'echo printed'")
	c.does("eve@n1", "unum wait "+job)
	c.fails("max@n2", "unum logs "+job, "another user")
	c.fails("max@n2", "unum user map max 1003", "administrator")
	c.fails("n2", "unum user map nemo 1003", "no member has had")
	c.reads("n2", "unum user map max 1003", "was eve's, and is max's now")
	c.comes("max@n2", "cat eve/f max/f", "of eve of max")
	c.reads("max@n2", "unum du eve", "eve")
	c.gets("max@n2", "unum logs "+job, "printed")
	c.comes("eve@n1", "cat eve/f", denied)
	c.fails("eve@n1", "unum logs "+job, "another user")
	c.reads("n1", "unum audit", "1003 to user max")
}

// account gives a node that has the machine's root a user and a group more, in files of its own.
func (c folk) account(node, name string, number int) {
	c.t.Helper()
	c.must(node, fmt.Sprintf(`set -e; for f in passwd group; do [ -e /run/own-$f ] || { cp /etc/$f /run/own-$f; mount --bind /run/own-$f /etc/$f; }; done
		echo %s:x:%d: >> /run/own-group; echo %[1]s:x:%[2]d:%[2]d::/:/bin/sh >> /run/own-passwd`, name, number))
}

// peopleMove has a user with one number on n1 and another on n2 and n3. Her processes keep theirs; but her group lab
// has on n3 the number that ops has elsewhere.
func peopleMove(m moves) {
	c := folk(m)
	c.account("n1", "ana", 41001)
	c.account("n1", "bob", 41002)
	c.does("bob@n1", "ls") // so the table has them
	for _, n := range []string{"n2", "n3"} {
		c.account(n, "ana", 41002)
		c.account(n, "bob", 41001)
	}
	for n, numbers := range map[string][]any{"n1": {42001, 42002}, "n2": {42001, 42002}, "n3": {42002, 42001}} {
		c.must(n, fmt.Sprintf("echo lab:x:%d:ana >> /run/own-group; echo ops:x:%d: >> /run/own-group", numbers...))
		c.comes(n, "UNUM user map --all", fmt.Sprint(n, "=", numbers[1]))
	}
	// The program may lie where only root can look.
	for _, n := range three {
		c.must(n, "cp UNUM /run/for-all && chmod 755 /run/for-all")
	}
	c.does("n1", "mkdir -m 700 people; chown ana people")
	job := c.does("ana@n1", `cd people; /run/for-all run --detach --on n2 sh -c 'echo mine > /tmp/hers; chgrp lab /tmp/hers; exec < /tmp/hers; echo > ready
		until [ -e stop ]; do echo $(id -Gn; stat -c %G /tmp/hers) on $(cat /proc/sys/kernel/hostname) > groups; sleep 0.1; done; cat > last; id -un'`)
	m.await("people/ready")
	c.fails("ana@n1", "/run/for-all migrate "+job+" n1", "the ID 41002 for user ana, which has the ID 41001 on the destination")
	c.does("ana@n1", "/run/for-all migrate "+job+" n3")
	c.comes("n3", "cat people/groups", "ana lab lab on n3")
	c.does("ana@n2", "/run/for-all checkpoint "+job)
	m.kill(job)
	c.gets("n2", "stat -c %U:%G .checkpoints/41001/"+job, "ana:ana")
	c.fails("bob@n2", "/run/for-all restore /unum/.checkpoints/41001/"+job, denied)
	c.fails("ana@n1", "/run/for-all restore --on n1 "+job, "which has the ID 41001 on the destination")
	job = c.does("ana@n1", "/run/for-all restore --on n2 "+job)
	c.comes("n2", "cat people/groups", "ana lab lab on n2")
	if got := m.end("people", job); !strings.HasSuffix(got, "ana\ncode 0\n") {
		c.t.Errorf("it ends with %q", got)
	}
	c.gets("n1", "stat -c %U people/last; cat people/last", "ana mine")
}

// TestUpgradeKeepsOwners has a cluster of the first release whose machines differ, and upgrades the oldest last.
func TestUpgradeKeepsOwners(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old, now := release(t, firstRelease), builtBinary(t)
	t.Parallel()
	c := folk{&cluster{t, old, fmt.Sprintf("p%d", os.Getpid())}}
	t.Cleanup(func() { c.lab("down") })
	c.lab("up", "--nodes", "3")
	c.account("n1", "ana", 41001)
	c.account("n1", "ida", 41002)
	c.account("n2", "bob", 41001)
	c.account("n2", "ida", 41003)
	c.account("n3", "bob", 41001)
	c.does("n1", "chmod 1777 .; echo > odd; chown 4711:4712 odd; setfacl -m u:ana:r,u:4713:r odd; sync odd")
	for _, who := range []string{"ana@n1", "ida@n1", "bob@n2", "ida@n2"} {
		c.does(who, "umask 077; echo mine > "+who+"; sync "+who)
	}
	c.does("bob@n2", "unum run --detach --restart sleep 1000")
	const owners = "stat -c '%n %U:%G' ana@n1 ida@n1 bob@n2; stat -c %u:%g odd; getfacl -n odd"
	before := c.does("n1", owners)
	for i, n := range []string{"n3", "n2", "n1"} {
		c.must(n, "UNUM down")
		if i == 0 { // it waits for a majority
			c.must(n, now+" up -d --config '' --share 0.34 --wait 1s || [ $? = 1 ]")
		} else {
			c.must(n, now+" up -d --config '' --share 0.34")
		}
	}
	c.gets("n1", owners, before)
	c.comes("n2", "stat -c %U ida@n1 ida@n2", "ida ida")
	c.gets("ida@n1", "cat ida@n1 ida@n2", "mine mine")
	c.comes("bob@n2", "cat ana@n1", denied)
	c.comes("bob@n3", "cat ana@n1", denied)
	c.comes("n1", now+" ps --json", `"user": "bob"`)
	c.comes("n1", now+" ps --json", `"state": "running"`)
}
