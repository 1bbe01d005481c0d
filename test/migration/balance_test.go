package migration

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// balanceLab is a queue lab for tests that wait for the balancer's rounds, which is too long for make test.
func balanceLab(t *testing.T) *harness.Cluster {
	t.Helper()
	testenv.CRIU(t, criu.Find)
	return harness.UpForQueue(t)
}

func wantWhy(c *harness.Cluster, job string, words ...string) {
	c.T.Helper()
	why := c.Q("n1", "unum why "+job)
	for _, w := range words {
		if !strings.Contains(why, w) {
			c.T.Errorf("unum why lacks %q:\n%s", w, why)
		}
	}
	c.T.Log(why)
}

// TestBalanceDrawsJobToItsData has a job read the disk of n2 from another node, on an otherwise idle cluster.
func TestBalanceDrawsJobToItsData(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := balanceLab(t)
	c.Q("n2", "head -c 8M /dev/urandom > /var/lib/unum/input; unum drain n2")
	sum := c.Q("n2", "cksum < /var/lib/unum/input")
	job := c.Q("n1", `unum run -d sh -c 'exec 2>&1; until [ -e enough ]; do cksum < /unum/@/nodes/n2/fs/var/lib/unum/input; done'`)
	c.Q("n1", "unum undrain n2; unum balance on")
	c.QUntil("n1", "unum why "+job+" | grep -c 'the job moves from n[13] to n2'", "1")
	wantWhy(c, job, "from the disk of n2", "READS")
	c.QWant("n1", "touch enough; unum wait "+job+"; unum logs "+job+" | sort -u", sum)

	// A move keeps the position in such a file, and is refused if the name now leads to another file.
	c.Q("n2", "unum balance off; seq 2 | tee /var/lib/unum/kept > /var/lib/unum/swapped")
	reader := func(name string) string {
		id := c.Q("n1", "unum run -d --on n1 sh -c 'exec < /unum/@/nodes/n2/fs/var/lib/unum/"+name+"; read a; echo $a; until [ -e read ]; do sleep 0.1; done; cat'")
		c.QUntil("n1", "unum logs "+id, "1")
		return id
	}
	kept, swapped := reader("kept"), reader("swapped")
	c.Q("n2", "cd /var/lib/unum; seq 3 4 > new; mv new swapped")
	c.Q("n1", "unum migrate "+kept+" n3 2>&1")
	c.QFails("n1", "unum migrate "+swapped+" n3", 1)
	c.QWant("n1", "touch read; unum wait "+kept+" "+swapped+"; echo $(unum logs "+kept+"; unum logs "+swapped+")", "1 2 1 2")
}

// TestBalanceJoinsJobsThatShareAFile has two jobs on different nodes take turns at a counter. It has one digit,
// because the shell reads it byte by byte.
func TestBalanceJoinsJobsThatShareAFile(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := balanceLab(t)
	c.Q("n1", `echo 0 > counter; cat > turns <<'END'
exec 2>&1
until [ -e enough ]; do
	read -r n < counter
	if [ $((n % 2)) = "$1" ]; then echo $(((n + 1) % 10)) 1<> counter; echo "$n"; fi
done
END`)
	free := c.Q("n1", "unum drain n2 >/dev/null; unum run -d sh turns 1")
	c.Q("n1", "unum undrain n2")
	fixed := c.Q("n1", "unum run -d --on n2 sh turns 0")
	c.Lab("delay", "n2", "20ms")
	c.Q("n1", "unum balance on")
	c.QUntil("n1", "unum why "+free+" | grep -c 'shares written files with n2'", "1")
	wantWhy(c, free, "TALK", "to n2")
	c.Q("n1", "touch enough; unum wait "+fixed+" "+free)
	for first, job := range []string{fixed, free} {
		c.QWant("n1", fmt.Sprintf("unum logs %s | awk '$1 != (2 * NR - 2 + %d) %% 10 { wrong++ } END { print (NR > 0), wrong + 0 }'", job, first), "1 0")
	}
}

// TestBalanceJoinsJobsThatTalk has a job send requests over one connection to a server on another node.
func TestBalanceJoinsJobsThatTalk(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upLAN(t)
	c.Must("n1", "UNUM drain n2")
	client := strings.TrimSpace(c.Must("n1", `cd / && UNUM run -d --net bash -c 'until exec 3<> /dev/tcp/`+c.host(222)+`/7000; do sleep 0.1; done
		until [ -e /unum/enough ]; do echo $((++n)) >&3; read -r back <&3; [ "$back" = $n ] || exit 1; done'`))
	c.Must("n1", "UNUM undrain n2")
	c.Lab("delay", "n2", "20ms") // first, because a connection remembers its shortest round trip
	c.serve("n2", "--on n2 --net="+c.host(222))
	c.Must("n1", "UNUM balance on")
	c.AwaitReport("n1", "UNUM why "+client, "/s with n2")
	c.Must("n1", "touch /unum/enough && UNUM wait "+client)
}

// TestBalanceSubmitted crowds n1 with two submitted jobs. One moves as soon as somebody allows that, and unum why says
// how until then. The move stays on record after the job has ended.
func TestBalanceSubmitted(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := balanceLab(t)
	c.Q("n1", "unum drain n3; scontrol create PartitionName=all Nodes=ALL Default=YES")
	const script = ` 'until [ -e enough ]; do i=0; while [ $((i+=1)) -lt 10000 ]; do :; done; done; hostname'`
	for _, way := range []struct{ submit, allow, undo string }{
		{"unum submit --out slurm-%j.out sh -c", "unum balance submitted", "unum balance movable"},
		{submit: "sbatch --parsable --movable --wrap"},
		{"sbatch --parsable --wrap", "scontrol update PartitionName=all Movable=YES", "scontrol update PartitionName=all Movable=NO"},
		{"sbatch --parsable --wrap", "unum balance on", "unum balance movable"},
	} {
		c.Q("n1", "unum drain n2; rm -f enough slurm-*.out")
		jobs := []string{c.Q("n1", way.submit+script), c.Q("n1", way.submit+script)}
		c.QUntil("n1", "echo $(squeue -h -t R -o %N)", "n1 n1")
		c.Q("n1", "unum undrain n2")
		if way.allow != "" {
			c.QUntil("n1", "unum why "+jobs[0]+" | grep -c 'leaves it alone.*--movable'", "1")
			c.Q("n1", way.allow)
		}
		c.QUntil("n1", "echo $(squeue -h -o %N | sort)", "n1 n2")
		moved := c.Q("n1", "squeue -h -w n2 -o %i")
		wantWhy(c, moved, "the balancer found it cheaper")
		c.QWant("n1", "touch enough; unum wait "+jobs[0]+"; unum wait "+jobs[1]+"; echo $(cat slurm-*.out | sort); "+way.undo, "n1 n2")
		wantWhy(c, moved, "has ended", "has moved to n2", "came from node n1: the balancer found it cheaper")
		c.QWant("n1", "sacct -nXP -o Moves,SystemComment -j "+moved+" | grep -c '^1|.* moved from n1 to n2 (the balancer'", "1")
		c.QUntil("n1", "unum events --json | grep job-moved | grep the.balancer | grep -cF '\"jobs\":["+moved+"]'", "1")
	}
}

// TestJobAsksToStay has a drain meet jobs with --movable=no, which only unum migrate moves.
func TestJobAsksToStay(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := balanceLab(t)
	c.Q("n1", `unum drain n2; unum drain n3; unum balance on; printf '#!/bin/sh\n#SBATCH --movable=no\nexec sleep 3600\n' > stay.sh`)
	jobs := []string{c.Q("n1", "unum run -d --movable=no sleep 3600"), c.Q("n1", "sbatch --parsable -o /dev/null stay.sh")}
	c.QUntil("n1", "squeue -h -t R -o %N", "n1")
	c.Q("n1", "unum undrain n2")
	c.QWant("n1", "unum drain n1 --timeout 5s 2>&1 | grep -c 'stays: .*--movable=no'", "2")
	for _, job := range jobs {
		wantWhy(c, job, "--movable=no")
		c.Q("n1", "unum migrate "+job+" n2 2>&1")
		wantWhy(c, job, "--movable=no", "came from node n1: requested by root")
		c.QWant("n1", "unum why --json "+job+` | grep -c '"from": "n1"'`, "1")
	}
}

// TestQueueMovesTaskToMakeRoom leaves one CPU free on each of two nodes, and submits a job that needs two on one node.
func TestQueueMovesTaskToMakeRoom(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := balanceLab(t)
	c.Q("n1", "unum balance off; unum drain n2; unum drain n3")
	counter := c.Q("n1", `unum submit --movable --out count sh -c 'i=0; until [ -e enough ]; do echo $((i+=1)); sleep 0.05; done; hostname > where'`)
	c.QUntil("n1", "sed -n 3p count", "3")
	c.Q("n1", "unum undrain n2")
	c.QUntil("n1", harness.CountStates(c.Q("n1", "unum submit --on n2 sleep 3600")), "1 R")

	wide := c.Q("n1", "unum submit --cpus 2 --out wide sh -c 'hostname; exec sleep 3600'")
	c.QUntil("n1", "cat wide", "n1")
	c.QWant("n1", "squeue -h -o '%t %N' -j "+counter, "R n2")
	wantWhy(c, counter, wide+", which needs its node")
	c.QUntil("n1", "awk 'END {print (NR > "+c.Q("n1", "wc -l < count")+")}' count", "1")
	// A restart would count from 1 again.
	c.QWant("n1", "touch enough; unum wait "+counter+"; seq $(wc -l < count) | cmp - count; cat where", "n2")
}
