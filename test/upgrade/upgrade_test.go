package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// tell prints all of a tree as programs see it, a line each.
const tell = `
import hashlib, os, stat
for d, ds, fs in os.walk("/unum"):
    if d == "/unum": fs = [f for f in fs if not f.startswith("log")]
    ds.sort()
    for n in sorted(ds + fs):
        p = os.path.join(d, n); s = os.lstat(p)
        x = [(k, os.getxattr(p, k, follow_symlinks=False)) for k in sorted(os.listxattr(p, follow_symlinks=False))]
        c = os.readlink(p) if stat.S_ISLNK(s.st_mode) else hashlib.sha256(open(p, "rb").read()).hexdigest() if stat.S_ISREG(s.st_mode) else ""
        print(p, oct(s.st_mode), s.st_uid, s.st_gid, s.st_nlink, s.st_size, s.st_mtime_ns, c, x)
`

// write appends lines for so many seconds, syncs each, and prints how many it was told are
// safe, and how long it waited at most.
const write = `
import os, sys, time
f = os.open("/unum/log" + sys.argv[1], os.O_CREAT | os.O_WRONLY | os.O_APPEND); n = 0; worst = 0
end = time.time() + float(sys.argv[2])
while time.time() < end:
    t = time.time()
    os.write(f, b"%d\n" % n); os.fsync(f); n += 1
    worst = max(worst, time.time() - t); time.sleep(0.02)
print(n, round(worst, 1))
`

// TestUpgrade has a cluster of the first release, with files of all kinds, volumes and
// jobs, and replaces its daemons by this version one after the other, while programs write.
// The majority moves over: nothing is lost and nothing differs, and the disks shrink. Of one file only the
// last node of the old release has a good copy: it cannot be read until that node follows, and is whole then.
func TestUpgrade(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	old, lab := release(t, firstRelease), fmt.Sprintf("u%d", os.Getpid())
	testenv.ParallelAfterSetup(t)
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Minute)
	defer cancel()
	run := func(name string, arg ...string) string {
		t.Helper()
		c := exec.CommandContext(ctx, name, arg...)
		var errors strings.Builder
		c.Stderr = &errors
		out, err := c.Output()
		if err != nil {
			t.Fatalf("%s %s: %v\n%s%s", filepath.Base(name), strings.Join(arg, " "), err, out, errors.String())
		}
		return strings.TrimSpace(string(out))
	}
	now, err := filepath.Abs("../../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { exec.Command(old, "lab", "down", "--name", lab).Run() })
	run(old, "lab", "up", "--name", lab, "--nodes", "3", "--timeout", "5m")
	on := func(node string, arg ...string) string {
		t.Helper()
		return run(old, append([]string{"lab", "exec", "--name", lab, node, "--"}, arg...)...)
	}
	on("n1", "sh", "-c", `cd /unum && mkdir d && cd d && for i in $(seq 200); do echo file $i > f$i; done && ln f1 hard && ln -s f2 soft &&
		setfacl -m u:12:r f3 && chmod 4711 f4 && chown 7:8 f5 && head -c 5000000 /dev/urandom > big && truncate -s 1G sparse && mkfifo fifo && sync`)
	on("n1", "sh", "-c", "head -c 200000000 /dev/urandom > /unum/gone && sync && rm /unum/gone")
	on("n2", "unum", "volume", "create", "vol")
	on("n2", "sh", "-c", "cp -a /unum/d /unum/vol/ && rm /unum/vol/d/sparse /unum/d/sparse && sync")
	job := on("n1", "sh", "-c", "cd /unum && unum run --detach --restart sh -c 'while :; do date >> /unum/log-job; sleep 1; done'")
	before := on("n1", "python3", "-c", tell)

	// replace starts this version on a node, and returns when it is healthy: not the first,
	// which has to wait for a majority.
	replace := func(node string, healthy bool, meanwhile string) {
		t.Helper()
		on(node, "unum", "down")
		on(node, "sh", "-c", meanwhile)
		up := fmt.Sprintf("%s up -d --config '' --share 0.34 --wait 1m", now)
		if !healthy {
			up = strings.Replace(up, "1m", "1s || [ $? = 1 ]", 1)
		}
		on(node, "sh", "-c", up)
	}
	wrote := make(chan string, 1)
	go func() { wrote <- on("n1", "python3", "-c", write, "1", "20") }() // with the old majority
	replace("n3", false, "")
	t.Logf("beside the first: %s lines and the longest wait in s", <-wrote)
	// n3 does not get this file, and n2's copy is damaged.
	alone := on("n1", "sh", "-c", "{ echo only on n1; head -c 3000000 /dev/urandom; } | tee /unum/log-alone | sha256sum && sync /unum/log-alone")
	replace("n2", true, `cd /var/lib/unum/blocks && grep -Hboa 'only on n1' *.seg | { IFS=: read seg at _ && printf X | dd of=$seg bs=1 seek=$at conv=notrunc; }`)
	on("n3", now, "patience", "0") // or the read would wait for n1
	if got := on("n3", "sh", "-c", "timeout 60 head -c 10 /unum/log-alone 2>&1 || true"); !strings.Contains(got, "Input/output error") {
		t.Errorf("what only the old release has reads as %q", got)
	}
	go func() { wrote <- on("n2", "python3", "-c", write, "2", "20") }() // with the new one
	if s := on("n2", now, "nodes"); !strings.Contains(s, "n1") {
		t.Errorf("the node that is still to come is not told:\n%s", s)
	}
	replace("n1", true, "")
	second := <-wrote
	t.Logf("beside the last: %s", second)
	for _, n := range []string{"n1", "n2", "n3"} {
		if after := on(n, "python3", "-c", tell); after != before {
			t.Errorf("%s has another tree:\n%s\nwas\n%s", n, after, before)
		}
		if got := on(n, "sh", "-c", "sha256sum < /unum/log-alone"); got != alone {
			t.Errorf("%s reads what only n1 had as %s, was %s", n, got, alone)
		}
		if lines := on(n, "sh", "-c", "wc -l < /unum/log2"); lines != strings.Fields(second)[0] {
			t.Errorf("%s has %s lines of %s", n, lines, second)
		}
	}
	// What was removed before the upgrade, and never given back, is now.
	for _, n := range []string{"n1", "n2", "n3"} {
		harness.Until(t, n+" gives back what was removed under the old release", 3*time.Minute, func() bool {
			return on(n, "sh", "-c", "[ $(du -sm /var/lib/unum/blocks | cut -f1) -gt 100 ] || echo small") == "small"
		})
	}
	on("n2", now, "fsck", "--read")
	size := on("n1", "sh", "-c", "wc -l < /unum/log-job")
	for end := time.Now().Add(time.Minute); on("n1", "sh", "-c", "wc -l < /unum/log-job") == size; time.Sleep(time.Second) {
		if time.Now().After(end) {
			t.Fatalf("job %s goes on no more: %s", job, on("n1", now, "ps", "--all"))
		}
	}
}

// submit starts detached jobs and puts keys until its standard input ends, and prints those that
// were acknowledged. Its argument names the node.
const submit = `
{ cat >/dev/null; touch /run/enough; } <&0 &
exec </dev/null
cd /
i=0
until [ -e /run/enough ]; do
	i=$((i+1))
	id=$(timeout 20 $unum run --detach --on . true $0-$i) && echo job $id $0-$i
	timeout 20 $unum record put settings/load-$0-$i $i >/dev/null && echo key settings/load-$0-$i $i
	sleep 1
done`

// remembers writes a random number, waits for a file, and writes the number again from its memory.
const remembers = `n=$(od -An -N8 -tx8 /dev/urandom); exec 3>>remembered; echo $n >&3; touch ready
until [ -e resume ]; do sleep 0.2; done; echo $n >&3; exit 9`

// TestUpgradeFromLatestRelease adds to TestMixedVersions a daemon that stops without keeping its mount, and commands that start
// while daemons restart.
func TestUpgradeFromLatestRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	upgradeUnderLoad(t, latestRelease)
}

func TestUpgradeFromThirdRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	upgradeUnderLoad(t, thirdRelease)
}

func TestUpgradeUnderLoad(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	upgradeUnderLoad(t, secondRelease)
}

// upgradeUnderLoad upgrades a cluster of a release node by node, while every node appends to a file, starts
// jobs and puts keys. Nothing that was acknowledged is lost, and a checkpoint of that release can be restored.
func upgradeUnderLoad(t *testing.T, commit string) {
	testenv.CRIU(t, criu.Find)
	now, old := harness.BuiltBinary(t), release(t, commit)
	testenv.ParallelAfterSetup(t)
	c := &harness.Cluster{T: t, Bin: old, Name: fmt.Sprintf("v%d-%s", os.Getpid(), commit)}
	t.Cleanup(func() { c.Lab("down") })
	c.Lab("up", "--nodes", "3")
	nodes := []string{"n3", "n2", "n1"}
	// The releases' labs lack --private-tmp, and a checkpoint includes its user's recent files in /tmp.
	for _, n := range nodes {
		c.Must(n, "cp "+now+" /run/unum-new && mount -t tmpfs tmp /tmp")
	}
	now = "/run/unum-new"
	c.Must("n1", `cd /unum && mkdir d && UNUM volume create vol && cd d && for i in $(seq 50); do echo file $i > f$i; done && ln f1 hard && ln -s f2 soft &&
		setfacl -m u:12:r f3 && head -c 5000000 /dev/urandom > big && cp -a . ../vol/d && sync && UNUM volume snapshot vol s && rm ../vol/d/big && sync`)
	state := func(node string) string {
		return c.Must(node, "python3 - <<'END'\n"+strings.Replace(tell, "    ds.sort()", `    ds[:] = sorted(x for x in ds if x != "load")`, 1)+"END\nsha256sum /unum/vol/.snapshot/s/d/big")
	}
	c.Must("n1", "mkdir /unum/load /unum/vol/load") // a writer cannot make these in the bare mount point
	ended := strings.TrimSpace(c.Must("n2", "cd /unum && UNUM run --detach sh -c 'exit 7'"))
	c.Sh("n2", "UNUM wait "+ended)
	restarts := strings.TrimSpace(c.Must("n3", "cd /unum && UNUM run --detach --restart sh -c 'while :; do date >> /unum/load/job; sleep 0.2; done'"))
	c.Must("n1", `cd /unum/load && j=$(UNUM run --detach --on n1 sh -c '`+remembers+`') && `+harness.UntilThere("ready")+` &&
		UNUM checkpoint $j /unum/load/saved && UNUM kill -KILL $j && { UNUM wait $j; [ $? = 137 ]; }`)
	before := state("n1")

	var ledgers []*harness.Ledger
	var stops []func() string
	for i, n := range nodes {
		l := c.StartLedger(n, []string{"/unum/load/", "/unum/vol/load/"}[i%2]+n)
		ledgers = append(ledgers, l)
		// The link says which release's commands the node uses.
		c.Must(n, "ln -s "+old+" /run/unum-now")
		cmd := exec.Command(old, "lab", "exec", "--name", c.Name, n, "--", "env", "unum=/run/unum-now", "bash", "-c", submit, n)
		var out strings.Builder
		cmd.Stdout = &out
		in, err := cmd.StdinPipe()
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			t.Fatal(err)
		}
		stops = append(stops, func() string { in.Close(); cmd.Wait(); return out.String() })
	}
	progress := func(what string, ls ...*harness.Ledger) {
		for _, l := range ls {
			l.AwaitMore(t, what, 100)
		}
	}
	progress("before the upgrade", ledgers...)
	for i, n := range nodes {
		stop := "UNUM down --keep || UNUM down" // the first needs a majority, and Linux 6.9 up to release 0.4
		if i == 1 {
			stop = "UNUM down"
		}
		c.Must(n, fmt.Sprintf("cd /; { %s; } && ln -sf %s /run/unum-now && { %[2]s up -d --config '' --share 0.34 --wait 1s || [ $? = 1 ]; }", stop, now))
		if i == 0 { // the old release has the majority
			progress(n+" is upgraded", ledgers[1:]...)
		} else {
			progress(n+" is upgraded", ledgers[:i+1]...)
		}
	}
	var acked []string
	for i := range nodes {
		ledgers[i].Stop()
		acked = append(acked, strings.Split(strings.TrimSpace(stops[i]()), "\n")...)
	}

	for _, n := range nodes {
		for _, l := range ledgers {
			l.CheckComplete(t, "after the upgrade", n)
		}
		if after := state(n); after != before {
			t.Errorf("%s has other files:\n%s\nwere\n%s", n, after, before)
		}
	}
	type job struct {
		ID       uint64
		Command  string
		ExitCode *int `json:"exit_code"`
	}
	jobs := map[string]job{}
	// A daemon reports the jobs of its predecessor a few seconds after its start.
	for end, missing := time.Now().Add(30*time.Second), true; missing && time.Now().Before(end); {
		var list []job
		if err := json.Unmarshal([]byte(c.Must("n2", now+" ps --all --json")), &list); err != nil {
			t.Fatal(err)
		}
		for _, j := range list {
			jobs[fmt.Sprint(j.ID)] = j
		}
		missing = slices.ContainsFunc(acked, func(line string) bool {
			f := strings.Fields(line)
			return len(f) == 3 && f[0] == "job" && jobs[f[1]].ID == 0
		})
	}
	count := map[string]int{}
	for _, line := range acked {
		f := strings.Fields(line)
		if len(f) != 3 {
			t.Fatalf("a node has had nothing acknowledged: %q", line)
		}
		if count[f[0]]++; f[0] == "job" && jobs[f[1]].Command != "true "+f[2] {
			t.Errorf("%s is now %+v", line, jobs[f[1]])
		}
		if f[0] == "key" {
			if got, _ := c.Sh("n1", now+" record get "+f[1]); strings.TrimSpace(got) != f[2] {
				t.Errorf("%s is now %q", line, got)
			}
		}
	}
	if count["job"] == 0 || count["key"] == 0 {
		t.Errorf("too little load: %v", count)
	}
	if j := jobs[ended]; j.ExitCode == nil || *j.ExitCode != 7 {
		t.Errorf("job %s, which had ended with 7, is now %+v", ended, j)
	}
	size := c.Must("n1", "wc -l < /unum/load/job")
	harness.Until(t, "job "+restarts+" continues", time.Minute, func() bool { return c.Must("n1", "wc -l < /unum/load/job") != size })
	if out, code := c.Sh("n2", fmt.Sprintf("cd /unum/load && j=$(%s restore --on n2 saved) && touch resume && %[1]s wait $j", now)); code != 9 {
		t.Errorf("the restored job: exit code %d: %s", code, out)
	}
	if got := strings.Fields(c.Must("n3", "cat /unum/load/remembered")); len(got) != 2 || got[0] != got[1] {
		t.Errorf("the restored job wrote %q, want one number twice", got)
	}
	c.Must("n2", now+" fsck --read")
	t.Logf("acknowledged and kept: %d, %d and %d lines; %v", ledgers[0].Count(), ledgers[1].Count(), ledgers[2].Count(), count)
}
