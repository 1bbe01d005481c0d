package queue

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

func TestQueue(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	for _, s := range []struct {
		name string
		run  func(*harness.Cluster)
	}{
		{"one job", queueOneJob}, {"arrays and order", queueOrder}, {"refusals", queueRefusals},
		{"waiting jobs", queueWaiting}, {"limits", queueLimits}, {"fairness", queueFairness},
		{"slurm", queueSlurm}, {"accounts", queueAccounts}, {"node loss", queueNodeLoss},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(c.In(t)) })
	}
}

func queueOneJob(c *harness.Cluster) {
	id := c.Q("n1", `printf '#!/bin/sh\necho "$1 in $PWD, $V"; echo bad >&2; exit 7\n' > s.sh; V=v unum submit --hold ./s.sh 'a b'; rm s.sh`)
	c.QFails("n2", "unum release "+id+" && unum wait "+id, 7)
	c.QWant("n3", "unum logs "+id+" 2>&1 | sort", "a b in /unum/q, v\nbad")
	c.QFails("n1", "unum wait $(unum submit no-such-program)", 125, "no-such-program")
	c.QWant("n2", `id=$(unum submit --retries 2 sh -c 'echo run >> runs; test $(wc -l < runs) = 2'); unum wait $id 2>/dev/null; wc -l < runs`, "2")
	c.QWant("n2", `unum wait $(unum submit --resource gpu=1 --out gpu sh -c 'echo $CUDA_VISIBLE_DEVICES'); cat gpu`, "0")
}

func queueOrder(c *harness.Cluster) {
	// mkdir fails if two tasks of the first array overlap.
	c.QWant("n1", `a=$(unum submit --array 1-7:2%1 --out 'logs/%a' sh -c 'mkdir lock && echo $UNUM_TASK | tee -a order && rmdir lock')
		b=$(unum submit --after $a sh -c 'echo last >> order'); unum wait $b; unum wait $a; cat order logs/5`, "1\n3\n5\n7\nlast\n5")
	bad := c.Q("n2", `unum submit --array 1-3 sh -c 'exit $((UNUM_TASK == 2 ? 9 : 0))'`)
	c.QFails("n3", "unum wait "+bad, 9, "1 of its 3 tasks", bad+"_2")
	c.QFails("n3", "unum wait "+bad+"_2 "+bad+"_1", 9, bad+"_2 failed")
	c.Q("n3", "unum wait $(unum run --detach false) "+bad+"_1")
	c.QFails("n3", "unum wait $(unum submit --after "+bad+" touch ran)", 125, "never started", bad)
	c.QWant("n1", "unum wait $(unum submit --after "+bad+"_1 --after-failure "+bad+" echo); test ! -e ran", "")
}

func queueRefusals(c *harness.Cluster) {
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
		c.QFails("n1", "unum submit "+flags+" true", 125, words...)
	}
	c.QFails("n2", harness.AsUser(4001)+"unum submit --priority 1 true", 125, "administrator")
}

func queueWaiting(c *harness.Cluster) {
	full := c.Q("n1", "unum submit --array 1-3 --cpus 2 --time 1h sleep 3600")
	c.QUntil("n2", harness.CountStates(full), "3 R")
	id := c.Q("n2", "unum submit --array 1-100000 true")
	c.QFails("n3", "unum why "+id, 0, "CPU", "probably start")
	c.QFails("n3", "unum queue", 0, id+"_[1-100000]")
	c.QFails("n3", harness.AsUser(4001)+"unum kill "+id, 1, "another user")
	c.QFails("n3", "unum hold "+id+" && unum why "+id, 0, "held")
	c.QFails("n3", "unum kill "+id+" && unum wait "+id, 125, "cancelled by root")
	c.QFails("n1", "unum kill "+full+" && unum wait "+full, 143)
}

func queueLimits(c *harness.Cluster) {
	deaf := c.Q("n1", `unum submit sh -c 'trap "" TERM; touch deaf; sleep 3600'`)
	c.QUntil("n1", "ls deaf", "deaf")
	c.Q("n1", "unum kill "+deaf)
	late := c.Q("n1", "unum submit --time 1s sleep 3600")
	c.QFails("n1", `unum wait $(unum submit --mem 64MiB sh -c 'dd if=/dev/zero of=/dev/null bs=200M count=1; exit 0')`, 137, "64 MiB it asked for")
	c.QFails("n1", "unum wait "+late, 124, "time limit")
	c.QFails("n1", "unum wait "+deaf, 143, "cancelled")
}

// queueFairness shows that a light user overtakes a flood, and that the job which makes room keeps its work.
func queueFairness(c *harness.Cluster) {
	flood := c.Q("n1", harness.AsUser(4001)+`unum submit --array 1-5000 sh -c 'echo $UNUM_TASK >> started; exec sleep 3600'`)
	c.QUntil("n2", harness.CountStates(flood), "6 R 1 PD")
	light := c.Q("n2", harness.AsUser(4002)+"unum submit sleep 3600")
	c.QUntil("n3", harness.CountStates(light), "1 R")
	c.QUntil("n3", harness.CountStates(flood), "1 S 5 R 1 PD")
	c.QUntil("n3", "unum ps | grep -c stopped", "1")
	c.Q("n2", harness.AsUser(4002)+"unum kill "+light)
	c.QUntil("n3", harness.CountStates(flood), "6 R 1 PD")
	c.QUntil("n3", "unum ps | grep -c stopped", "0")
	c.QWant("n1", "echo $(sort started)", "1 2 3 4 5 6")
	c.QFails("n1", "unum kill "+flood+" && unum wait "+flood, 143)
}

func queueSlurm(c *harness.Cluster) {
	id := c.Q("n2", `printf '#!/bin/sh\r\n#SBATCH -N 2 --ntasks-per-node=2 -J ring\r\nsrun -l sh -c "echo \\$SLURM_NODEID \\$SLURMD_NODENAME \\$(hostname)"\r\n' | sbatch --parsable --wait`)
	nodes := strings.Fields(c.Q("n3", "scontrol show hostnames $(sacct -X -n -P -j "+id+" -o NodeList)"))
	if len(nodes) != 2 || nodes[0] == nodes[1] {
		c.T.Fatalf("the gang's nodes are %q", nodes)
	}
	c.QWant("n1", "sort slurm-"+id+".out", fmt.Sprintf("0: 0 %s %[1]s\n1: 0 %[1]s %[1]s\n2: 1 %s %[2]s\n3: 1 %[2]s %[2]s", nodes[0], nodes[1]))
	c.QWant("n1", "sacct -X -n -P -j "+id+" -o JobName,State,ExitCode", "ring|COMPLETED|0:0")
}

func queueAccounts(c *harness.Cluster) {
	c.Q("n1", "unum wait $(unum submit --name '=1+1' --deadline +10m --time 1m true)")
	c.QFails("n2", "unum usage --since yesterday --by job --csv", 0, "'=1+1")
	c.QFails("n2", "unum usage --since yesterday --by user --csv", 0, "4001", "4002")
}

// queueNodeLoss cuts the power of the node that leads, has submitted the jobs, runs one of them and holds part of a gang.
func queueNodeLoss(c *harness.Cluster) {
	victim := c.StateLeader("n1")
	other := map[bool]string{true: "n2", false: "n1"}[victim == "n1"]
	gang := c.Q(victim, "unum submit --nodes 3 --no-restart --patience 0 sleep 3600")
	c.QUntil(other, harness.CountStates(gang), "1 R")
	array := c.Q(victim, `printf '#!/bin/sh\nuntil test -e go; do sleep 0.2; done; touch done-$UNUM_TASK\n' > loss.sh; unum submit --array 1-12 ./loss.sh`)
	c.QUntil(other, harness.CountStates(array), "3 R 1 PD")
	c.Lab("kill", victim)
	c.QFails(other, "unum wait "+gang, 125, victim)
	c.QWant(other, "touch go; unum wait "+array+"; ls done-* | wc -l", "12")
}
