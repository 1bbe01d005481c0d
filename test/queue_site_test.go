package test

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// TestQueueSite uses what administrators define for the queue, and changes jobs, through the Slurm commands.
func TestQueueSite(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := queueLab(t)
	for _, s := range []struct {
		name string
		run  func(*cluster)
	}{
		{"updates", (*cluster).siteUpdates}, {"dependencies", (*cluster).siteDependencies},
		{"partitions", (*cluster).sitePartitions},
		{"drain of a gang", (*cluster).siteDrain}, {"migration needs room", (*cluster).siteMigration},
		{"bad node", (*cluster).siteBadNode}, {"limits", (*cluster).siteLimits}, {"mail and GPU types", (*cluster).siteMail},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(c.in(t)) })
	}
}

const (
	// sbatchID submits a job and prints its ID.
	sbatchID = "sbatch --parsable "
	// awaitGo is a script that runs until the file go exists.
	awaitGo = "until [ -e go ]; do sleep 0.1; done"
)

func reasonOf(job string) string { return "squeue -h -o %r -j " + job }

// emptyQueue cancels all jobs and waits for their end.
func (c *cluster) emptyQueue() {
	c.t.Helper()
	c.q("n1", "rm -f go; for j in $(squeue -h -o %F | sort -u); do unum kill $j || :; done")
	c.qUntil("n1", "squeue -h", "")
}

func (c *cluster) siteUpdates() {
	defer c.emptyQueue()
	ana := asUser(4001)
	job := c.q("n1", ana+sbatchID+"--begin now+1hour -t 60 -o renamed --wrap 'echo $SLURM_JOB_NAME; sleep 3600'")
	update := "scontrol update JobId=" + job + " "
	c.qFails("n2", ana+update+"TimeLimit=90", 1, "administrator")
	c.qFails("n2", asUser(4002)+update+"Name=mine", 1, "another user")
	next := c.q("n1", ana+sbatchID+"-d afterany:"+job+" --wrap true")
	c.qFails("n2", ana+update+"Dependency=afterany:"+next, 1, "circular")
	c.q("n2", ana+update+"Name='a $b' StartTime=now")
	c.qUntil("n3", "cat renamed", "a $b")
	c.qWant("n3", update+"TimeLimit=90; squeue -h -o %l -j "+job, "1:30:00")

	// A running job outlives its first limit, and keeps to the next.
	short := c.q("n1", "unum submit --time 6s sh -c 'touch began; sleep 8; touch survived; sleep 3600'")
	c.qUntil("n1", "ls began", "began")
	c.q("n2", "scontrol update JobId="+short+" TimeLimit=UNLIMITED")
	c.qUntil("n1", "ls survived", "survived")
	c.qFails("n2", "scontrol update JobId="+short+" TimeLimit=0:01 && timeout 90 unum wait "+short, 124, "time limit")
}

func (c *cluster) siteDependencies() {
	defer c.emptyQueue()
	first := c.q("n1", sbatchID+"-a 1-3 --wrap 'case $SLURM_ARRAY_TASK_ID in 1) exit 1;; 2) "+awaitGo+";; esac'")
	second := c.q("n1", sbatchID+"-a 1-3 -d aftercorr:"+first+" --wrap 'touch corr$SLURM_ARRAY_TASK_ID'")
	c.qUntil("n2", "echo corr*", "corr3")
	c.q("n2", sbatchID+"--wait -d 'afterok:"+second+"?after:"+first+"' --wrap true")
	c.qFails("n2", "touch go; unum wait "+second, 125, "same index")
	c.qWant("n2", "echo corr*", "corr2 corr3")
}

func (c *cluster) sitePartitions() {
	c.qFails("n1", sbatchID+"--wait -p anything --wrap true 2>&1", 0, "no partitions")
	c.q("n1", "scontrol create PartitionName=short Nodes=n1 MaxTime=60 DefaultTime=5 Default=YES; scontrol create PartitionName=ml Nodes=n3 AllowGroups=4001")
	defer c.q("n1", "scontrol delete PartitionName=short")
	defer c.emptyQueue()
	c.qFails("n2", sbatchID+"-p anything --wrap true", 1, "invalid partition", "ml, short")
	c.qFails("n2", sbatchID+"-t 61 --wrap true", 1, "at most 1h")
	c.qFails("n2", asUser(4002)+sbatchID+"-p ml --wrap true", 1, "only for the groups")
	const where = " --wrap 'echo $SLURM_JOB_PARTITION $(hostname)'"
	job := c.q("n2", sbatchID+"--wait -o default"+where)
	c.qWant("n2", "cat default; sacct -XnP -o Partition,Timelimit -j "+job, "short n1\nshort|00:05:00")
	c.qWant("n2", asUser(4001)+sbatchID+"--wait -p ml -o ml"+where+" >/dev/null; cat ml", "ml n3")

	c.q("n1", "scontrol update PartitionName=ml State=DOWN")
	job = c.q("n2", sbatchID+"-p ml -t 1 -o moved"+where)
	c.qUntil("n3", reasonOf(job), "PartitionDown")
	c.qFails("n1", "scontrol delete PartitionName=ml", 1, "in use", job)
	c.qWant("n1", "scontrol update JobId="+job+" Partition=short; scontrol delete PartitionName=ml; unum wait "+job+"; cat moved", "short n1")
}

func (c *cluster) siteDrain() {
	defer c.emptyQueue()
	gang := c.q("n1", asUser(4001)+sbatchID+"-N 2 -w n2,n3 --wrap 'hostname > head; "+awaitGo+"; srun true && touch stepped; sleep 3600'")
	c.qUntil("n1", "wc -l < head", "1")
	other := map[string]string{"n2": "n3", "n3": "n2"}[c.q("n1", "cat head")]
	defer c.q("n1", "unum undrain "+other)
	c.qFails("n1", "unum drain "+other+" --timeout 1s", 1, "job "+gang, "allocation")
	c.qUntil("n1", "touch go; ls stepped", "stepped")
	c.qFails("n1", "unum drain "+other+" --kill", 0, "runs again")
	c.qUntil("n1", states(gang), "1 PD")
}

func (c *cluster) siteMigration() {
	testenv.CRIU(c.t, criu.Find)
	defer c.emptyQueue()
	c.q("n1", "unum balance off")
	others := c.q("n1", "unum submit --array 1-2 --on n2,n3 --mem 1200M sleep 3600")
	c.qUntil("n1", states(others), "2 R")
	job := c.q("n1", "unum submit --mem 1200M sleep 3600")
	c.qUntil("n1", "squeue -h -o '%t %N' -j "+job, "R n1")
	c.qFails("n2", "unum migrate "+job+" n2", 1, "no room")
	c.qFails("n2", "unum drain n1 --timeout 2s; rc=$?; unum undrain n1; exit $rc", 1, "no other node")
	c.qFails("n1", "unum kill "+others+"; unum wait "+others, 143)
	c.qWant("n3", "unum migrate "+job+" n2 >/dev/null; squeue -h -o %N -j "+job, "n2")
	c.qWant("n3", "unum drain n2 >/dev/null; unum undrain n2 >/dev/null; squeue -h -o %N -j "+job+" | grep -c 'n[13]'", "1")
}

func (c *cluster) siteBadNode() {
	job := c.q("n1", asUser(4003)+"unum submit --array 1-12 --retries 1 sh -c 'test $(hostname) != n2 && sleep 1'")
	c.qWant("n1", "unum wait "+job+"; sacct -XnP -o NodeList -j "+job+" | sort -u | xargs", "n1 n3")
}

func (c *cluster) siteLimits() {
	c.qFails("n1", asUser(4004)+"unum submit --nodes 3 --cpus 2 --time 720h --deadline +721h true", 125, "fair share")
	c.q("n1", "unum usage limit 4004 mem=64MiB")
	c.qFails("n1", asUser(4004)+"unum submit --wait dd if=/dev/zero of=/dev/null bs=300M count=1", 137, "64 MiB")
}

// siteMail cuts the leader's power while mail waits.
func (c *cluster) siteMail() {
	c.qFails("n1", sbatchID+"--mail-type END --wrap true 2>&1", 0, "no mail is sent")
	c.q("n1", `mkdir mail; echo 'cd /unum/q; test -e go || exit 75; cat > $(mktemp mail/XXXXXX); sync mail/*' > sendmail`)
	for _, n := range []string{"n2", "n3"} {
		c.must(n, "UNUM down && UNUM up -d --config '' --share 0.34 --resources cpus=2,mem=2GiB,gpu:"+n+"=2 --mail-command '/bin/sh /unum/q/sendmail' >/dev/null 2>&1 </dev/null")
		c.qUntil("n1", "unum queue --nodes | grep -c gpu:"+n, "1")
	}
	c.qWant("n1", sbatchID+"--wait --gres gpu:n3:2 -o gpus --wrap 'echo $(hostname) $CUDA_VISIBLE_DEVICES' >/dev/null; cat gpus", "n3 0,1")
	c.qFails("n1", sbatchID+"--mail-type END --mail-user '|touch ran' --wrap true 2>&1", 0, "no mail is sent")
	c.q("n1", sbatchID+"--wait -a 1-3 -J '$(touch ran)' --mail-type BEGIN,END --mail-user ana@example.org --wrap true")
	victim := c.stateLeader("n1")
	other := map[bool]string{true: "n2", false: "n1"}[victim == "n1"]
	c.lab("kill", victim)
	c.qUntil(other, "touch go; cat mail/* 2>/dev/null | sed -n 's/^Subject: Unum job [0-9]* //p' | sort -u", "($(touch ran)) began\n($(touch ran)) ended: completed")
	c.q(other, "ls mail; test $(ls mail | wc -l) -le 3") // the mail that the old leader was sending may be repeated
}
