package images

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

func TestSameWorld(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Images)
	harness.NeedRoot(t)
	t.Parallel()
	root := harness.SmallRoot(t)
	harness.OnMachine(t, `test ! -e "$2" || { mkdir -p "$1$2"; cp -a "$2/." "$1$2"; }`, root, criu.Private)
	home, err := os.MkdirTemp("/var/tmp", "unum-home") // /tmp is each node's own
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(home) })
	c := harness.HomeLab{Cluster: harness.Up(t, 3, "--root", "n2="+root, "--root", "n3="+root), Home: home}
	harness.OnMachine(t, `cd "$1"; mkdir bin; cp "$2" bin/unum; printf '#!/usr/bin/env python3\nimport os, sys\nprint(os.environ["UNUM_NODE"], *sys.argv[1:])\n' > bin/tool
		chmod 755 . bin bin/tool; chown 4711:4711 .`, home, c.Bin)
	c.Must("n1", "mkdir -m 777 /unum/w")
	for _, part := range []struct {
		name string
		run  func(harness.HomeLab)
	}{{"chosen", rootIsChosen}, {"fresh", homeIsFresh}, {"rights", rightsAtHome}, {"locks", locksAtHome}, {"replaced", programIsReplaced},
		{"tree", func(c harness.HomeLab) { rootsInTree(c, root) }}, {"moves", movesWithFiles}, {"restarts", daemonsRestart}, {"dies", homeDies}} {
		t.Run(part.name, func(t *testing.T) { part.run(harness.HomeLab{Cluster: c.In(t), Home: home}) })
	}
}

func rootIsChosen(c harness.HomeLab) {
	c.Says("$away tool a", "n2 a\n")
	c.Says("cd /unum/w; $away sh -c 'cd . && tool b; echo $TMPDIR > /tmp/which'; cat /unum/@/nodes/n2/fs/tmp/which", "n2 b\n\n")
	c.Says("TMPDIR=/tmp/none-such $away mktemp -u | cut -c1-9", "/tmp/tmp.\n")
	c.Says("seq 12 | unum each --not-on n1 tool | cut -c4- | sort -n | xargs", "1 2 3 4 5 6 7 8 9 10 11 12\n")
	c.Says("$away unum run --not-on n1,n2 tool nested", "n3 nested\n")
	c.Says(`cd /unum/w; j=$($away --detach tool); unum wait $j; unum why $j | grep -c "are those of node n1, .*bin/tool.* is not the same"`, "1\n")
	c.Says("cd /unum/w; unum run --on n2 only-there; unum run --on n2 --root home tool; env UNU\"\"M_ROOT=home $away sh -c 'test ! -e /bin/only-there'", "n2\nn2\n")
	c.Fails("cd /unum/w; unum run --on n2 tool", 127, "not found")
	c.Fails("cd /unum/w; $away --root here tool", 127, "not found")
	c.Fails("unum run --root home --detach --restart true", 125, "ends with its home")
	c.Fails("unum run --on n2 cat bin/tool", 125, "try: --root home")
	c.Fails("unum run --root hom true", 125, "want here, home")
	// Where the machines are alike a command has its node's files.
	if got := c.Must("n2", `cd /unum/w; echo n2 > /home/old; PATH=$PATH:/bin unum run --not-on n1,n2 cat /home/old`); got != "old\n" {
		c.T.Errorf("between like machines: %q", got)
	}
	if got := c.Must("n2", `cd /unum/w; export HOME=/home PATH=$PATH:/bin; unum run --not-on n1,n2 cat ~/old`); got != "n2\n" {
		c.T.Errorf("between like machines, in the home directory: %q", got)
	}
}

// What was done at home before a command is typed is seen by it, whatever its node has cached; and the other way round.
func homeIsFresh(c harness.HomeLab) {
	c.Says(`look='cat d/f d/link; ls d; stat -c %a d/f; cat d/new'
		change() { "$@"; here=$(sh -c "$look" 2>&1); there=$($away sh -c "$look" 2>&1); [ "$here" = "$there" ] || echo "after $*: $there"; }
		mkdir d e; echo one > d/f; echo other > d/g; ln d/f hard; ln -s f d/link; echo e > e/f
		change true; change true
		touch -r d/f time; change sh -c 'echo two > d/f; touch -r time d/f'
		change sh -c 'echo more >> hard'
		change chmod 600 d/f
		change sh -c 'echo new > d/new'
		change ln -sf g d/link
		change mv d/g d/f
		change rm d/new
		change sh -c 'mv d d2; mv e d'
		change $away sh -c 'test ! -e d/new && echo made > d/x && mv d/x d/new && cat d/new > /dev/null'
		change rm d/new; change sh -c 'rm -r d; mkdir d; echo anew > d/new'
		change mount -t tmpfs none d
		change umount d`, "")
	c.Says(`$away sh -c 'echo one > own; exec 3>> own; cat own; echo two >&3; cat own; echo ONE | dd of=own conv=notrunc status=none; cat own'`, "one\none\ntwo\nONE\ntwo\n")
	c.Says("echo a > grows; $away sh -c 'cat grows; touch looked; until grep b grows && ls later 2>/dev/null; do sleep 0.02; done | tail -2' & "+
		harness.UntilThere("looked")+"; echo b >> grows; touch later; wait $!", "a\nb\nlater\n")
}

func rightsAtHome(c harness.HomeLab) {
	c.Says("mkdir -m 700 closed; echo secret > closed/f; echo secret > private; chmod 600 private; cp /usr/bin/id bin/rootid; chmod 4755 bin/rootid; "+
		"cp -p bin/rootid /unum/w; $away cat private closed/f", "secret\nsecret\n")
	for _, denied := range []string{"cat private", "cat closed/f", "touch bin/x", "chmod 666 private"} {
		if out, code := c.At(harness.AsZora + "$away " + denied); code != 1 || strings.Contains(out, "secret") {
			c.T.Errorf("%s: code %d: %s", denied, code, out)
		}
	}
	c.Says(harness.AsZora+"$away sh -c 'umask 027; echo hers > hers; mkdir dir; rootid -u; /unum/w/rootid -u'; stat -c '%u %g %a' hers dir", "4711\n4711\n4711 4711 640\n4711 4711 750\n")
	c.Says("truncate -s 1M sparse; chmod 444 sparse; touch -d 2001-01-01 all; chmod 666 all; "+harness.AsZora+"$away sh -c 'cp sparse copy; touch all'; cmp sparse copy; find all -mmin -9", "all\n")
	c.Fails(harness.AsZora+"$away ls /run/unum/unum.sock.views/", 2, "")
}

func locksAtHome(c harness.HomeLab) {
	const record = `python3 -c 'import fcntl, os, sys; fcntl.lockf(f := open("lock", "r+"), fcntl.LOCK_EX | fcntl.LOCK_NB, 1, 5); sys.exit(os.system(sys.argv[1]) != 0)'`
	c.Says("touch lock; flock lock $away flock -n lock true || echo held; $away flock -n lock echo free", "held\nfree\n")
	c.Says("$away flock lock sh -c 'touch has; "+harness.UntilThere("enough")+"' & "+harness.UntilThere("has")+"; flock -n lock true || echo held; touch enough; flock lock echo free; wait $!", "held\nfree\n")
	c.Says("$away "+record+" 'touch has2; "+harness.UntilThere("enough2")+"' & "+harness.UntilThere("has2")+"; "+record+" true 2>/dev/null || echo held; touch enough2; wait $!; "+record+" 'echo free'", "held\nfree\n")
	// A write lock by another descriptor than the read lock before it.
	c.Says(`$away python3 -c 'from fcntl import *; lockf(r := open("lock"), LOCK_SH); lockf(r, LOCK_UN); lockf(open("lock", "r+"), LOCK_EX)'`, "")
	// Who has a lock reads what the last one has written: by flock and in place, and as git does it.
	c.Says(`cat > add <<'END'
import fcntl, os
for _ in range(100):
    with open("a", "r+") as f:
        fcntl.flock(f, fcntl.LOCK_EX); n = int(f.read()); f.seek(0); f.write(str(n + 1))
    while True:
        try: f = open("b.lock", "x"); break
        except FileExistsError: os.sched_yield()
    f.write(str(int(open("b").read()) + 1)); f.close(); os.rename("b.lock", "b")
END
		printf 0 | tee a > b; $away python3 add & unum run --not-on n1,n2 python3 add; wait $!; echo $(cat a) $(cat b)`, "200 200\n")
}

func programIsReplaced(c harness.HomeLab) {
	// As a package manager does it: who runs the old one goes on.
	c.Says("cp /bin/bash bin/p; $away p -c 'touch runs; "+harness.UntilThere("replaced")+"; printf \"%(old)T\\n\"' & "+harness.UntilThere("runs")+
		"; cp /bin/echo bin/p.new; mv bin/p.new bin/p; $away p new; touch replaced; wait $!", "new\nold\n")
	// What it has just written itself is no replacement.
	c.Says("$away sh -c 'for i in 1 2 3 4 5; do cp /bin/bash made && cat made > /dev/null && cp /bin/sleep made && ./made 0.02 || exit; done'", "")
	// In place, which only its own machine would refuse: it gets no page of the new one.
	c.Says("cp /bin/sleep bin/q; j=$($away --detach q 1000); cp /bin/echo bin/q; $away q new; unum kill $j; unum wait $j; echo $?", "new\n143\n")
}

func rootsInTree(c harness.HomeLab, root string) {
	c.Says(fmt.Sprintf("cp -a '%s' /unum/w/root; chmod 755 /unum/w/root; rm -rf /unum/w/root/usr/local; tar czf root.tgz -C /unum/w/root .", root), "")
	c.Says("unum run --on n1 --root /unum/w/root sh -c 'pwd; id -u zora; echo changed > /home/new'; cat /unum/w/root/home/new", "/\n4711\nchanged\n")
	c.Says("cd /unum/w; "+harness.AsZora+"$away --root "+filepath.Join(c.Home, "root.tgz")+" sh -c 'pwd; only-there; test ! -e /home/new'", "/unum/w\nn2\n")
	c.Fails(harness.AsZora+"unum run --root root.tgz rm /home/old", 1, "Read-only")
	c.Says("echo /etc/hosts | "+harness.AsZora+"unum each --root root.tgz cat | cmp - /etc/hosts", "")
	c.Says("ls /unum/.roots/4711 | wc -l", "1\n")
	imageEnvironment(c)
	c.Fails("mkdir -m 700 /unum/w/closed; mv /unum/w/root /unum/w/closed; ln -s closed/root /unum/w/root; "+harness.AsZora+"unum run --root /unum/w/root true", 125, "ermission denied")
	c.Fails("unum run --root . true", 125, "has to be in /unum")
	c.Fails("unum run --root bin/tool true", 125, "bin/tool")
}

// imageEnvironment: an image's variables replace inherited ones, and -e replaces both.
func imageEnvironment(c harness.HomeLab) {
	testenv.Program(c.T, "umoci")
	harness.OnMachine(c.T, `cd "$1"; mkdir -p files/opt/app; cp -L --parents /bin/sh $(ldd /bin/sh | grep -o '/[^ ]*') files
		printf '#!/bin/sh\necho "$APP $KEPT"\n' > files/opt/app/app; chmod 755 files/opt/app/app
		umoci init --layout oci; umoci new --image oci:app; umoci insert --image oci:app files /
		umoci config --image oci:app --config.env PATH=/opt/app:/bin --config.env APP=image; tar -C oci -cf app.tar .`, c.Home)
	c.Says("export APP=caller KEPT=kept; $away --root app.tar app; $away --root app.tar -e APP=caller app; echo 1 | unum each --root app.tar app",
		"image kept\ncaller kept\nimage kept\n")
}

// counts writes numbers to a file of its machine until it is told, and then reads one that it has had open.
const counts = `python3 -c '
import os, time
out, old = open("count", "w"), open("bin/tool")
i = 0
while not os.path.exists("stop"):
    i += 1; print(i, file=out, flush=True); time.sleep(0.005)
import sqlite3
print(open("count").read().split() == [str(k + 1) for k in range(i)], old.readline().strip())'`

// goesOn waits until such a job writes.
const goesOn = "n=$(wc -l < count); until [ $(wc -l < count) -gt $n ]; do sleep 0.02; done; "

func movesWithFiles(c harness.HomeLab) {
	testenv.CRIU(c.T, criu.Find)
	c.Says("j=$(unum run --on n1 --detach "+counts+"); "+harness.UntilThere("count")+"; for to in n2 n3 n1 n2; do unum migrate $j $to > /dev/null || exit; "+goesOn+
		"done; unum why $j | grep -c 'those of node n1'; touch stop; unum wait $j; unum logs $j; rm stop count", "1\nTrue #!/usr/bin/env python3\n")
	c.Fails("j=$($away --detach flock lock sh -c 'touch has3; sleep 1000'); "+harness.UntilThere("has3")+"; unum migrate $j n3; code=$?; unum kill $j; exit $code", 1, "locked")
	c.Says("j=$(unum run --on n1 --detach sleep 1000); unum migrate $j n2 | grep -c 'uses the files of n1'; unum drain n1 --timeout 1ms | grep -c 'runs on n2 with the files of n1'; "+
		"unum drain n1 --kill > /dev/null; unum undrain n1 > /dev/null; unum wait $j; echo $?", "1\n1\n143\n")
	refusal := "it needs"
	if has, _ := unix.PrctlRetInt(unix.PR_CAPBSET_READ, unix.CAP_SYS_RESOURCE, 0, 0, 0); has == 0 {
		refusal = "a process runs as user 0" // this refusal comes first; TestMayBorrow covers the other
	}
	// One that has become root would lend root's rights at n1 to all that its owner types within it.
	c.Fails("cp /usr/bin/setpriv bin/sudo; chmod 4755 bin/sudo; j=$("+harness.AsZora+"unum run --on n1 --detach sudo --reuid 0 sh -c 'touch is-root; exec sleep 1000'); "+harness.UntilThere("is-root")+
		"; rm bin/sudo; unum migrate $j n2; code=$?; unum kill $j; exit $code", 1, refusal)
	c.Says(`j=$($away --detach python3 -c 'import socket; s = socket.create_server(("", 0)); open("serves", "w"); s.accept()'); `+harness.UntilThere("serves")+
		"; unum why $j | grep -c 'may depend on its machine'; unum kill $j", "1\n")
}

func daemonsRestart(c harness.HomeLab) {
	out, _ := c.At("$away --detach " + counts + " && " + harness.UntilThere("count"))
	for _, node := range []string{"n2", "n1", "n2"} {
		c.Lab("restart", node)
		c.Says(goesOn, "")
	}
	job := strings.TrimSpace(out)
	c.Says("touch stop; unum wait "+job+"; unum logs "+job+"; $away tool", "True #!/usr/bin/env python3\nn2\n")
}

func homeDies(c harness.HomeLab) {
	const waits = " sh -c 'read word < /tmp/fifo; echo $word'"
	c.Must("n1", "unum patience 0")
	c.Says("$away mkfifo /tmp/fifo /tmp/fifo2", "")
	out, _ := c.At("$away --detach sh -c 'while :; do echo x >> busy; ls > /dev/null; done'; $away --detach --root root.tgz" + waits +
		"; cd /unum/w; $away --detach --restart cat /tmp/fifo2")
	jobs := strings.Fields(out)
	if len(jobs) != 3 {
		c.T.Fatal(out)
	}
	borrows, own, restarts := jobs[0], jobs[1], jobs[2]
	ended, _ := c.At("j=$(unum run --on n1 --detach echo was on n1); unum wait $j && echo $j")
	c.Lab("kill", "n1")
	began := time.Now()
	if out, code := c.Sh("n2", "unum wait "+borrows); code != 125 || !strings.Contains(out, "it used the files of node n1, which became unresponsive") || time.Since(began) > time.Minute {
		c.T.Errorf("after %v: code %d: %s", time.Since(began), code, out)
	}
	if got := c.Must("n2", "unum logs "+ended); got != "was on n1\n" {
		c.T.Errorf("the output of a job on a machine that is off: %q", got)
	}
	if got := c.Must("n2", "echo lives > /tmp/fifo; unum wait "+own+" && unum logs "+own); got != "lives\n" {
		c.T.Errorf("a job with a root in the tree: %q", got)
	}
	if got := c.Must("n2", "echo lives > /tmp/fifo2; unum wait "+restarts+" && unum logs "+restarts); !strings.HasSuffix(got, "lives\n") {
		c.T.Errorf("a job with --restart: %q", got)
	}
}
