package queue

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// TestQueueSite uses what administrators define for the queue, and changes jobs, through the Slurm commands.
func TestQueueSite(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	for _, s := range []struct {
		name string
		run  func(*harness.Cluster)
	}{
		{"updates", siteUpdates}, {"dependencies", siteDependencies},
		{"partitions", sitePartitions},
		{"drain of a gang", siteDrain}, {"migration needs room", siteMigration},
		{"bad node", siteBadNode}, {"limits", siteLimits}, {"mail and GPU types", siteMail},
	} {
		t.Run(s.name, func(t *testing.T) { s.run(c.In(t)) })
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
func emptyQueue(c *harness.Cluster) {
	c.T.Helper()
	c.Q("n1", "rm -f go; for j in $(squeue -h -o %F | sort -u); do unum kill $j || :; done")
	c.QUntil("n1", "squeue -h", "")
}

func siteUpdates(c *harness.Cluster) {
	defer emptyQueue(c)
	ana := harness.AsUser(4001)
	job := c.Q("n1", ana+sbatchID+"--begin now+1hour -t 60 -o renamed --wrap 'echo $SLURM_JOB_NAME; sleep 3600'")
	update := "scontrol update JobId=" + job + " "
	c.QFails("n2", ana+update+"TimeLimit=90", 1, "administrator")
	c.QFails("n2", harness.AsUser(4002)+update+"Name=mine", 1, "another user")
	next := c.Q("n1", ana+sbatchID+"-d afterany:"+job+" --wrap true")
	c.QFails("n2", ana+update+"Dependency=afterany:"+next, 1, "circular")
	c.Q("n2", ana+update+"Name='a $b' StartTime=now")
	c.QUntil("n3", "cat renamed", "a $b")
	c.QWant("n3", update+"TimeLimit=90; squeue -h -o %l -j "+job, "1:30:00")

	// A running job outlives its first limit, and keeps to the next.
	short := c.Q("n1", "unum submit --time 6s sh -c 'touch began; sleep 8; touch survived; sleep 3600'")
	c.QUntil("n1", "ls began", "began")
	c.Q("n2", "scontrol update JobId="+short+" TimeLimit=UNLIMITED")
	c.QUntil("n1", "ls survived", "survived")
	c.QFails("n2", "scontrol update JobId="+short+" TimeLimit=0:01 && timeout 90 unum wait "+short, 124, "time limit")
}

func siteDependencies(c *harness.Cluster) {
	defer emptyQueue(c)
	first := c.Q("n1", sbatchID+"-a 1-3 --wrap 'case $SLURM_ARRAY_TASK_ID in 1) exit 1;; 2) "+awaitGo+";; esac'")
	second := c.Q("n1", sbatchID+"-a 1-3 -d aftercorr:"+first+" --wrap 'touch corr$SLURM_ARRAY_TASK_ID'")
	c.QUntil("n2", "echo corr*", "corr3")
	c.Q("n2", sbatchID+"--wait -d 'afterok:"+second+"?after:"+first+"' --wrap true")
	c.QFails("n2", "touch go; unum wait "+second, 125, "same index")
	c.QWant("n2", "echo corr*", "corr2 corr3")
}

func sitePartitions(c *harness.Cluster) {
	c.QFails("n1", sbatchID+"--wait -p anything --wrap true 2>&1", 0, "no partitions")
	c.Q("n1", "scontrol create PartitionName=short Nodes=n1 MaxTime=60 DefaultTime=5 Default=YES; scontrol create PartitionName=ml Nodes=n3 AllowGroups=4001")
	defer c.Q("n1", "scontrol delete PartitionName=short")
	defer emptyQueue(c)
	c.QFails("n2", sbatchID+"-p anything --wrap true", 1, "invalid partition", "ml, short")
	c.QFails("n2", sbatchID+"-t 61 --wrap true", 1, "at most 1h")
	c.QFails("n2", harness.AsUser(4002)+sbatchID+"-p ml --wrap true", 1, "only for the groups")
	const where = " --wrap 'echo $SLURM_JOB_PARTITION $(hostname)'"
	job := c.Q("n2", sbatchID+"--wait -o default"+where)
	c.QWant("n2", "cat default; sacct -XnP -o Partition,Timelimit -j "+job, "short n1\nshort|00:05:00")
	c.QWant("n2", harness.AsUser(4001)+sbatchID+"--wait -p ml -o ml"+where+" >/dev/null; cat ml", "ml n3")

	c.Q("n1", "scontrol update PartitionName=ml State=DOWN")
	job = c.Q("n2", sbatchID+"-p ml -t 1 -o moved"+where)
	c.QUntil("n3", reasonOf(job), "PartitionDown")
	c.QFails("n1", "scontrol delete PartitionName=ml", 1, "in use", job)
	c.QWant("n1", "scontrol update JobId="+job+" Partition=short; scontrol delete PartitionName=ml; unum wait "+job+"; cat moved", "short n1")
}

func siteDrain(c *harness.Cluster) {
	defer emptyQueue(c)
	gang := c.Q("n1", harness.AsUser(4001)+sbatchID+"-N 2 -w n2,n3 --wrap 'hostname > head; "+awaitGo+"; srun true && touch stepped; sleep 3600'")
	c.QUntil("n1", "wc -l < head", "1")
	other := map[string]string{"n2": "n3", "n3": "n2"}[c.Q("n1", "cat head")]
	defer c.Q("n1", "unum undrain "+other)
	c.QFails("n1", "unum drain "+other+" --timeout 1s", 1, "job "+gang, "allocation")
	c.QUntil("n1", "touch go; ls stepped", "stepped")
	c.QFails("n1", "unum drain "+other+" --kill", 0, "runs again")
	c.QUntil("n1", harness.CountStates(gang), "1 PD")
}

func siteMigration(c *harness.Cluster) {
	testenv.CRIU(c.T, criu.Find)
	defer emptyQueue(c)
	c.Q("n1", "unum balance off")
	others := c.Q("n1", "unum submit --array 1-2 --on n2,n3 --mem 1200M sleep 3600")
	c.QUntil("n1", harness.CountStates(others), "2 R")
	job := c.Q("n1", "unum submit --mem 1200M sleep 3600")
	c.QUntil("n1", "squeue -h -o '%t %N' -j "+job, "R n1")
	c.QFails("n2", "unum migrate "+job+" n2", 1, "no room")
	c.QFails("n2", "unum drain n1 --timeout 2s; rc=$?; unum undrain n1; exit $rc", 1, "no other node")
	c.QFails("n1", "unum kill "+others+"; unum wait "+others, 143)
	c.QWant("n3", "unum migrate "+job+" n2 >/dev/null; squeue -h -o %N -j "+job, "n2")
	c.QWant("n3", "unum drain n2 >/dev/null; unum undrain n2 >/dev/null; squeue -h -o %N -j "+job+" | grep -c 'n[13]'", "1")
}

func siteBadNode(c *harness.Cluster) {
	job := c.Q("n1", harness.AsUser(4003)+"unum submit --array 1-12 --retries 1 sh -c 'test $(hostname) != n2 && sleep 1'")
	c.QWant("n1", "unum wait "+job+"; sacct -XnP -o NodeList -j "+job+" | sort -u | xargs", "n1 n3")
}

func siteLimits(c *harness.Cluster) {
	c.QFails("n1", harness.AsUser(4004)+"unum submit --nodes 3 --cpus 2 --time 720h --deadline +721h true", 125, "fair share")
	c.Q("n1", "unum usage limit 4004 mem=64MiB")
	c.QFails("n1", harness.AsUser(4004)+"unum submit --wait dd if=/dev/zero of=/dev/null bs=300M count=1", 137, "64 MiB")
}

// siteMail cuts the leader's power while mail waits.
func siteMail(c *harness.Cluster) {
	c.QFails("n1", sbatchID+"--mail-type END --wrap true 2>&1", 0, "no mail is sent")
	c.Q("n1", `mkdir mail; echo 'cd /unum/q; test -e go || exit 75; cat > $(mktemp mail/XXXXXX); sync mail/*' > sendmail`)
	for _, n := range []string{"n2", "n3"} {
		c.Must(n, "UNUM down && UNUM up -d --config '' --share 0.34 --resources cpus=2,mem=2GiB,gpu:"+n+"=2 --mail-command '/bin/sh /unum/q/sendmail' >/dev/null 2>&1 </dev/null")
		c.QUntil("n1", "unum queue --nodes | grep -c gpu:"+n, "1")
	}
	c.QWant("n1", sbatchID+"--wait --gres gpu:n3:2 -o gpus --wrap 'echo $(hostname) $CUDA_VISIBLE_DEVICES' >/dev/null; cat gpus", "n3 0,1")
	c.QFails("n1", sbatchID+"--mail-type END --mail-user '|touch ran' --wrap true 2>&1", 0, "no mail is sent")
	c.Q("n1", sbatchID+"--wait -a 1-3 -J '$(touch ran)' --mail-type BEGIN,END --mail-user ana@example.org --wrap true")
	victim := c.StateLeader("n1")
	other := map[bool]string{true: "n2", false: "n1"}[victim == "n1"]
	c.Lab("kill", victim)
	c.QUntil(other, "touch go; cat mail/* 2>/dev/null | sed -n 's/^Subject: Unum job [0-9]* //p' | sort -u", "($(touch ran)) began\n($(touch ran)) ended: completed")
	c.Q(other, "ls mail; test $(ls mail | wc -l) -le 3") // the mail that the old leader was sending may be repeated
}
