package upgrade

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// tell prints the files as programs see them, a line each, except in the directories that keep changing.
const tell = `
import hashlib, os, stat
for d, ds, fs in os.walk("/unum"):
    ds[:] = sorted(x for x in ds if x not in ("load", "work"))
    for n in sorted(ds + fs):
        p = os.path.join(d, n); s = os.lstat(p)
        x = [(k, os.getxattr(p, k, follow_symlinks=False)) for k in sorted(os.listxattr(p, follow_symlinks=False))]
        c = os.readlink(p) if stat.S_ISLNK(s.st_mode) else hashlib.sha256(open(p, "rb").read()).hexdigest() if stat.S_ISREG(s.st_mode) else ""
        print(p, oct(s.st_mode), s.st_uid, s.st_gid, s.st_nlink, s.st_size, s.st_mtime_ns, c, x)
`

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

// takeCheckpoint stores a checkpoint of remembers in /unum/load, and ends the job.
var takeCheckpoint = `cd /unum/load && j=$(UNUM run --detach --on n1 sh -c '` + remembers + `') && ` + harness.UntilThere("ready") + ` &&
	UNUM checkpoint $j /unum/load/saved && UNUM kill -KILL $j && { UNUM wait $j; [ $? = 137 ]; }`

// checkCheckpoint restores what takeCheckpoint has stored, with the commands of bin.
func checkCheckpoint(c *harness.Cluster, bin string) {
	c.T.Helper()
	if out, code := c.Sh("n2", fmt.Sprintf("cd /unum/load && j=$(%s restore --on n2 saved) && touch resume && %[1]s wait $j", bin)); code != 9 {
		c.T.Errorf("the restored job: exit code %d: %s", code, out)
	}
	if got := strings.Fields(c.Must("n3", "cat /unum/load/remembered")); len(got) != 2 || got[0] != got[1] {
		c.T.Errorf("the restored job wrote %q, want one number twice", got)
	}
}

// fillFiles creates files of several kinds, a volume and a snapshot.
const fillFiles = `cd /unum && mkdir d && UNUM volume create vol && cd d && for i in $(seq 50); do echo file $i > f$i; done && ln f1 hard && ln -s f2 soft &&
	setfacl -m u:12:r f3 && head -c 5000000 /dev/urandom > big && cp -a . ../vol/d && sync /unum && UNUM volume snapshot vol s && rm ../vol/d/big && sync /unum`

// describeFiles describes what fillFiles has created, as a node sees it.
func describeFiles(c *harness.Cluster, node string) string {
	c.T.Helper()
	return c.Must(node, "python3 - <<'END'\n"+tell+"END\nsha256sum /unum/vol/.snapshot/s/d/big")
}

// TestUpgradeFromLatestRelease upgrades a cluster node by node, while every node appends to a file, starts jobs and puts
// keys. It adds to TestMixedVersions a daemon that stops without keeping its mount, and commands that start while daemons
// restart. Nothing that was acknowledged is lost.
func TestUpgradeFromLatestRelease(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Upgrade)
	now, old := harness.BuiltBinary(t), release(t, latestRelease)
	testenv.ParallelAfterSetup(t)
	c := harness.UpBinary(t, old, nil, 3)
	nodes := []string{"n3", "n2", "n1"}
	c.Must("n1", fillFiles)
	c.Must("n1", "mkdir /unum/load /unum/vol/load") // a writer cannot make these in the bare mount point
	ended := strings.TrimSpace(c.Must("n2", "cd /unum && UNUM run --detach sh -c 'exit 7'"))
	c.Sh("n2", "UNUM wait "+ended)
	restarts := strings.TrimSpace(c.Must("n3", "cd /unum && UNUM run --detach --restart sh -c 'while :; do date >> /unum/load/job; sleep 0.2; done'"))
	before := describeFiles(c, "n1")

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
		stop := "UNUM down --keep"
		if i == 1 {
			stop = "UNUM down"
		}
		c.Must(n, fmt.Sprintf("cd /; { %s; } && ln -sf %s /run/unum-now && { %[2]s up -d --config '' --share 0.34 --wait 1s || [ $? = 1 ]; }", stop, now))
		progress(n+" is upgraded", ledgers...)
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
		if after := describeFiles(c, n); after != before {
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
	c.Must("n2", now+" fsck --read")
	t.Logf("acknowledged and kept: %d, %d and %d lines; %v", ledgers[0].Count(), ledgers[1].Count(), ledgers[2].Count(), count)
}
