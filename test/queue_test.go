package test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// queueLab is a lab whose nodes each offer two CPUs to the queue, whatever the machine has. /run/bin holds unum and the
// Slurm commands for every user.
func queueLab(t *testing.T) *cluster {
	t.Helper()
	c := up(t, 3, "--resources", "cpus=2,mem=2GiB,gpu=1")
	for _, n := range []string{"n1", "n2", "n3"} {
		c.installCommands(n)
	}
	c.must("n1", "mkdir -m 1777 /unum/q")
	return c
}

func (c *cluster) installCommands(node string) {
	c.t.Helper()
	c.must(node, "mkdir -p /run/bin && touch /run/bin/unum && mount --bind UNUM /run/bin/unum && /run/bin/unum slurm install /run/bin")
}

// inQueue prefixes a script so that it runs in /unum/q with those commands.
const inQueue = "PATH=/run/bin:$PATH; cd /unum/q; "

// asUser returns a command prefix that runs as another user.
func asUser(uid int) string {
	return fmt.Sprintf("setpriv --reuid %d --regid %[1]d --clear-groups ", uid)
}

// q runs a script that must succeed, and returns its output without the last newline.
func (c *cluster) q(node, script string) string {
	c.t.Helper()
	return strings.TrimSuffix(c.must(node, inQueue+"set -e; "+script), "\n")
}

func (c *cluster) qWant(node, script, want string) {
	c.t.Helper()
	if got := c.q(node, script); got != want {
		c.t.Errorf("%s: %s printed %q, want %q", node, script, got, want)
	}
}

// qFails runs a script that must end with an exit code and mention some words.
func (c *cluster) qFails(node, script string, code int, words ...string) {
	c.t.Helper()
	out, got := c.sh(node, inQueue+script)
	if got != code || slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(out, w) }) {
		c.t.Errorf("%s: %s: exit code %d and %q, want %d and %q", node, script, got, out, code, words)
	}
}

// qUntil waits until a script prints something.
func (c *cluster) qUntil(node, script, want string) {
	c.t.Helper()
	var got string
	if !holds(hangLimit, func() bool { got, _ = c.sh(node, inQueue+script); return strings.TrimSuffix(got, "\n") == want }) {
		queue, _ := c.sh(node, "UNUM queue | head -30")
		c.t.Fatalf("%s: %s prints %q, want %q\n%s", node, script, got, want, queue)
	}
}

// states is a script that counts a job's tasks by their state, as in "6 R 1 PD".
func states(id string) string {
	return "echo $(squeue -h -j " + id + " -o %t | sort -r | uniq -c)"
}

func TestQueue(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Queue)
	t.Parallel()
	c := queueLab(t)
	for _, s := range []struct {
		name string
		run  func(*cluster)
	}{
		{"one job", (*cluster).queueOneJob}, {"arrays and order", (*cluster).queueOrder}, {"refusals", (*cluster).queueRefusals},
		{"waiting jobs", (*cluster).queueWaiting}, {"limits", (*cluster).queueLimits}, {"fairness", (*cluster).queueFairness},
		{"slurm", (*cluster).queueSlurm}, {"accounts", (*cluster).queueAccounts}, {"node loss", (*cluster).queueNodeLoss},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(c.in(t)) })
	}
}

func (c *cluster) queueOneJob() {
	id := c.q("n1", `printf '#!/bin/sh\necho "$1 in $PWD, $V"; echo bad >&2; exit 7\n' > s.sh; V=v unum submit --hold ./s.sh 'a b'; rm s.sh`)
	c.qFails("n2", "unum release "+id+" && unum wait "+id, 7)
	c.qWant("n3", "unum logs "+id+" 2>&1 | sort", "a b in /unum/q, v\nbad")
	c.qFails("n1", "unum wait $(unum submit no-such-program)", 125, "no-such-program")
	c.qWant("n2", `id=$(unum submit --retries 2 sh -c 'echo run >> runs; test $(wc -l < runs) = 2'); unum wait $id 2>/dev/null; wc -l < runs`, "2")
	c.qWant("n2", `unum wait $(unum submit --resource gpu=1 --out gpu sh -c 'echo $CUDA_VISIBLE_DEVICES'); cat gpu`, "0")
}

func (c *cluster) queueOrder() {
	// mkdir fails if two tasks of the first array overlap.
	c.qWant("n1", `a=$(unum submit --array 1-7:2%1 --out 'logs/%a' sh -c 'mkdir lock && echo $UNUM_TASK | tee -a order && rmdir lock')
		b=$(unum submit --after $a sh -c 'echo last >> order'); unum wait $b; unum wait $a; cat order logs/5`, "1\n3\n5\n7\nlast\n5")
	bad := c.q("n2", `unum submit --array 1-3 sh -c 'exit $((UNUM_TASK == 2 ? 9 : 0))'`)
	c.qFails("n3", "unum wait "+bad, 9, "1 of its 3 tasks", bad+"_2")
	c.qFails("n3", "unum wait "+bad+"_2 "+bad+"_1", 9, bad+"_2 failed")
	c.q("n3", "unum wait $(unum run --detach false) "+bad+"_1")
	c.qFails("n3", "unum wait $(unum submit --after "+bad+" touch ran)", 125, "never started", bad)
	c.qWant("n1", "unum wait $(unum submit --after "+bad+"_1 --after-failure "+bad+" echo); test ! -e ran", "")
}

func (c *cluster) queueRefusals() {
	for flags, words := range map[string][]string{
		"--cpus 500":                  {"500", "largest", "has 2"},
		"--mem 1TiB":                  {"largest", "2 GiB"},
		"--cpus -1":                   {"cpus"},
		"--nodes 4":                   {"4 nodes"},
		"--resource matlab=1":         {"matlab"},
		"--after 999999999":           {"999999999", "unknown"},
		"--array 0-9999999":           {"500"},
		"--deadline +1m --time 1h":    {"earliest"},
		"--out /proc/no/such/dir/out": {"/proc/no"},
	} {
		c.qFails("n1", "unum submit "+flags+" true", 125, words...)
	}
	c.qFails("n2", asUser(4001)+"unum submit --priority 1 true", 125, "administrator")
}

func (c *cluster) queueWaiting() {
	full := c.q("n1", "unum submit --array 1-3 --cpus 2 --time 1h sleep 3600")
	c.qUntil("n2", states(full), "3 R")
	id := c.q("n2", "unum submit --array 1-100000 true")
	c.qFails("n3", "unum why "+id, 0, "CPU", "probably start")
	c.qFails("n3", "unum queue", 0, id+"_[1-100000]")
	c.qFails("n3", asUser(4001)+"unum kill "+id, 1, "another user")
	c.qFails("n3", "unum hold "+id+" && unum why "+id, 0, "held")
	c.qFails("n3", "unum kill "+id+" && unum wait "+id, 125, "cancelled by root")
	c.qFails("n1", "unum kill "+full+" && unum wait "+full, 143)
}

func (c *cluster) queueLimits() {
	deaf := c.q("n1", `unum submit sh -c 'trap "" TERM; touch deaf; sleep 3600'`)
	c.qUntil("n1", "ls deaf", "deaf")
	c.q("n1", "unum kill "+deaf)
	late := c.q("n1", "unum submit --time 1s sleep 3600")
	c.qFails("n1", `unum wait $(unum submit --mem 64MiB sh -c 'dd if=/dev/zero of=/dev/null bs=200M count=1; exit 0')`, 137, "64 MiB it asked for")
	c.qFails("n1", "unum wait "+late, 124, "time limit")
	c.qFails("n1", "unum wait "+deaf, 143, "cancelled")
}

// queueFairness shows that a light user overtakes a flood, and that the job which makes room keeps its work.
func (c *cluster) queueFairness() {
	flood := c.q("n1", asUser(4001)+`unum submit --array 1-5000 sh -c 'echo $UNUM_TASK >> started; exec sleep 3600'`)
	c.qUntil("n2", states(flood), "6 R 1 PD")
	light := c.q("n2", asUser(4002)+"unum submit sleep 3600")
	c.qUntil("n3", states(light), "1 R")
	c.qUntil("n3", states(flood), "1 S 5 R 1 PD")
	c.qUntil("n3", "unum ps | grep -c stopped", "1")
	c.q("n2", asUser(4002)+"unum kill "+light)
	c.qUntil("n3", states(flood), "6 R 1 PD")
	c.qUntil("n3", "unum ps | grep -c stopped", "0")
	c.qWant("n1", "echo $(sort started)", "1 2 3 4 5 6")
	c.qFails("n1", "unum kill "+flood+" && unum wait "+flood, 143)
}

func (c *cluster) queueSlurm() {
	id := c.q("n2", `printf '#!/bin/sh\r\n#SBATCH -N 2 --ntasks-per-node=2 -J ring\r\nsrun -l sh -c "echo \\$SLURM_NODEID \\$SLURMD_NODENAME \\$(hostname)"\r\n' | sbatch --parsable --wait`)
	nodes := strings.Fields(c.q("n3", "scontrol show hostnames $(sacct -X -n -P -j "+id+" -o NodeList)"))
	if len(nodes) != 2 || nodes[0] == nodes[1] {
		c.t.Fatalf("the gang's nodes are %q", nodes)
	}
	c.qWant("n1", "sort slurm-"+id+".out", fmt.Sprintf("0: 0 %s %[1]s\n1: 0 %[1]s %[1]s\n2: 1 %s %[2]s\n3: 1 %[2]s %[2]s", nodes[0], nodes[1]))
	c.qWant("n1", "sacct -X -n -P -j "+id+" -o JobName,State,ExitCode", "ring|COMPLETED|0:0")
}

func (c *cluster) queueAccounts() {
	c.q("n1", "unum wait $(unum submit --name '=1+1' --deadline +10m --time 1m true)")
	c.qFails("n2", "unum usage --since yesterday --by job --csv", 0, "'=1+1")
	c.qFails("n2", "unum usage --since yesterday --by user --csv", 0, "4001", "4002")
}

// queueNodeLoss cuts the power of the node that leads, has submitted the jobs, runs one of them and holds part of a gang.
func (c *cluster) queueNodeLoss() {
	victim := c.stateLeader("n1")
	other := map[bool]string{true: "n2", false: "n1"}[victim == "n1"]
	gang := c.q(victim, "unum submit --nodes 3 --no-restart --patience 0 sleep 3600")
	c.qUntil(other, states(gang), "1 R")
	array := c.q(victim, `printf '#!/bin/sh\nuntil test -e go; do sleep 0.2; done; touch done-$UNUM_TASK\n' > loss.sh; unum submit --array 1-12 ./loss.sh`)
	c.qUntil(other, states(array), "3 R 1 PD")
	c.lab("kill", victim)
	c.qFails(other, "unum wait "+gang, 125, victim)
	c.qWant(other, "touch go; unum wait "+array+"; ls done-* | wc -l", "12")
}

// stateLeader returns the node that leads the cluster state.
func (c *cluster) stateLeader(asked string) (leader string) {
	c.t.Helper()
	until(c.t, "a node leads the cluster state", time.Minute, func() bool {
		for _, m := range c.members(asked) {
			if m.Alive && slices.Contains(m.Leads, 1) {
				leader = m.Hostname
			}
		}
		return leader != ""
	})
	return leader
}
