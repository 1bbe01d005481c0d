package queue

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestJobScripts runs job scripts as people write them for Slurm and PBS.
func TestJobScripts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	dir, _ := filepath.Abs("../../internal/cli/submit/testdata")
	c.Q("n1", "cp "+dir+"/*.sh .")
	run := func(script string) string {
		return "id=$(sbatch --parsable " + script + " 2>remarks); unum wait $id 2>/dev/null; "
	}
	for _, s := range []struct{ script, show, want string }{
		{"01.sh", `sed "s/$id/ID/" count-words.out count-words.err`, "job ID is called count-words"},
		{"02.sh", "cat sieve.$id.out", "threads: 2"},
		{"03.sh", `ls draw_${id}_* | wc -l; sed "s/$id/ID/" draw_${id}_12.out`, "12\ndraw 12 of array ID"},
		{"05.sh", "wc -l < remarks; cat slurm-$id.out", "2\n/unum/q"},
		{"06.sh a b", "cat logs/fit/$id.out", "devices: 0; arguments: a b"},
		{"07.sh", "sed 's/n[123]$/N/' slurm-$id.out | sort", "rank 0 meets the others at N\nrank 1 meets the others at N"},
		{"09.sh", "sed 's/n[123]$/N/' slurm-$id.out", "all 2 processors of N"},
		{"11.sh", `cat "tide model-$id.txt" tide.n?.root.err; sacct -X -n -P -j $id -o JobName,Timelimit`, "quotes, shortened names, a tab, two disabled lines; the later time holds\ntide model|00:35:00"},
		{"13.sh", "cat anneal.log", "start 0\nstart 1"},
		{"14.sh", "unum wait $((id+2)); cat slurm-$((id+1)).out slurm-$((id+2)).out", "first\nsecond"},
		{"15.sh", "sort slurm-$id.out", "step a\nstep b\nstep c\nstep d"},
		{"17.sh", `sed "s/$id/ID/" slurm-$id.out`, "ID 1024"},
		{"20.sh", "cat slurm-$id.out", "a byte-order mark, DOS line ends, no last line end"},
		{"21.sh", `sed "s/$id/ID/" lattice.o$id`, "ID lattice"},
		{"22.sh", "sort -u 22.sh.o$id | wc -l", "2"},
		{"24.sh", "cat part.*.out | sort -V | sed -n '1p;$p'", "index 2, seed 17, mode quick\nindex 10, seed 17, mode quick"},
		{"25.sh", "cat slurm-$id.out", "1 nodes"},
	} {
		t.Run(s.script, func(t *testing.T) { c.In(t).QWant("n2", run(s.script)+s.show, s.want) })
	}
	c.QFails("n2", "sbatch 10.sh", 3)
	c.QWant("n2", "sacct -XnP --name 10.sh -o State,ExitCode,AllocCPUS,ReqMem,Timelimit", "FAILED|3:0|2|250M|02:00:00")
	c.QFails("n2", "sbatch 18.sh", 1, "18.sh:3", "lines 5, 6")
	c.QFails("n2", "sbatch 19.sh", 1, "19.sh:2", "19.sh:3", "19.sh:4", "19.sh:5", "19.sh:6", "19.sh:7")
	c.QWant("n2", "sacct -n --name late-lines,19.sh", "")
}

// TestSubmissionRunsOnce withholds the daemon's answer until sbatch times out and repeats its request.
func TestSubmissionRunsOnce(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	proxy, _ := filepath.Abs("testdata/lose_answer.py")
	out := c.Q("n2", "python3 "+proxy+" sbatch --parsable --wait -J lose-this-answer --wrap 'echo $SLURM_JOB_ID >> runs'")
	id, attempts, _ := strings.Cut(out, "\n")
	if attempts != "2" {
		t.Fatalf("sbatch and the proxy printed %q, want an ID and 2 attempts", out)
	}
	c.QWant("n1", "cat runs; sacct -X -nP -o JobID,State", id+"\n"+id+"|COMPLETED")
}

// TestSlurmCommands uses the forms that workflow tools use, on jobs in each state.
func TestSlurmCommands(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	id := c.Q("n1", `printf '#!/bin/sh\ntrap "echo USR1" USR1\necho run ${SLURM_RESTART_COUNT:-0} $A $PWD\nwhile :; do sleep 1; done\n' |
		sbatch --parsable -J fit --array=0-4%2 --comment c --wckey k --export=ALL,A=a --open-mode=append -D /unum -o q/fit-%a`)
	for _, step := range []struct{ script, want string }{
		{"squeue --noheader --format='%i %t %T' --name fit --user root", "ID_[2-4%2] PD PENDING\nID_0 R RUNNING\nID_1 R RUNNING"},
		{"squeue --states=R,S,CG,RF,SE --noheader --format=%i -r --job ID", "ID_0\nID_1"},
		{"cat fit-0 fit-1", "run 0 a /unum\nrun 0 a /unum"},
	} {
		c.QUntil("n2", strings.ReplaceAll(step.script, "ID", id), strings.ReplaceAll(step.want, "ID", id))
	}
	c.Q("n3", "scancel --full --signal USR1 "+id+"_0; scontrol requeue "+id+"_1")
	c.QUntil("n2", "grep -hxE 'USR1|run.*' fit-0 fit-1", "run 0 a /unum\nUSR1\nrun 0 a /unum\nrun 1 a /unum")
	c.Q("n3", "scancel --name fit --clusters=")
	c.QUntil("n2", "sacct -X --parsable2 --noheader --clusters all --starttime now-2days --name fit -o State,Comment,WCKey | uniq", "CANCELLED|c|k")

	for _, end := range []struct{ options, want string }{
		{"--wrap 'exit 7'", "FAILED"},
		{"-t 0:01 --wrap 'sleep 100'", "TIMEOUT"},
		{`--mem 30M --wrap 'python3 -c "bytearray(200<<20)"; true'`, "OUT_OF_MEMORY"},
		{"-d afterok:" + id + " --wrap true", "CANCELLED"},
	} {
		c.QWant("n1", "if id=$(sbatch --parsable --wait "+end.options+" 2>/dev/null); then exit 1; fi; sacct -X -n -o state%20 -j $id | xargs", end.want)
	}
	c.QWant("n1", `sbatch --wait -N2 -n3 -o steps --wrap 'srun --unbuffered --cpu-bind=q --output task-%t sh -c "echo \$SLURM_PROCID \$SLURM_NODEID \$SLURM_LOCALID \$SLURM_NTASKS"
		srun -l -n2 -N2 hostname' >/dev/null; cat task-*; cut -d' ' -f2 steps | sort -u | wc -l`, "0 0 0 3\n1 0 1 3\n2 1 0 3\n2")
	c.QWant("n2", "srun -Q -N3 hostname </dev/null | sort | xargs; sinfo -o %P", "n1 n2 n3\nPARTITION\nunum*")
	c.QFails("n2", "srun sh -c 'exit 7'", 7)
}

// driversEnv is where scripts/deps installs the workflow tools for Python.
const driversEnv = "/opt/unum-drivers"

// TestSlurmDrivers runs workflow tools and Open MPI as they would run on Slurm.
func TestSlurmDrivers(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	dir, _ := filepath.Abs("testdata/drivers")
	c.Q("n1", "cp "+dir+"/* .")
	t.Run("Open MPI", func(t *testing.T) {
		testenv.Program(t, "mpicc")
		c := c.In(t)
		c.Q("n1", "mpicc -o allreduce allreduce.c")
		for submit, want := range map[string]string{ // the ranks on each node, and the sum that each computed
			"sbatch --wait -N 3 --ntasks-per-node 2 -o mpi.out -e mpi.err --wrap 'mpirun ./allreduce'": "2 15 2 15 2 15",
			"sbatch --wait -n 3 -o mpi.out -e mpi.err --wrap 'mpirun ./allreduce'":                     "1 3 2 3",
			"unum submit --wait --nodes 2 --cpus 2 --out mpi.out --err mpi.err mpirun ./allreduce":     "2 6 2 6",
			"sbatch --wait -N 2 --exclusive -o mpi.out -e mpi.err --wrap 'mpirun ./allreduce'":         "2 6 2 6",
		} {
			c.QWant("n1", "OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1 "+submit+` >/dev/null || cat mpi.err
				sort mpi.out | uniq -c | awk '{print $1, $3}' | sort | xargs`, want)
		}
	})
	if !testenv.Runs(testenv.Torture) { // the others need R and packages from conda-forge
		return
	}
	const python = "PATH=$PATH:" + driversEnv + "/bin " + driversEnv + "/bin/python "
	for _, d := range []struct{ name, needs, command, want string }{
		{"submitit", driversEnv, python + "use_submitit.py",
			"12\n[10, 20, 30, 40]\n[(0, 0, 0, 4, 2), (1, 0, 1, 4, 2), (2, 1, 0, 4, 2), (3, 1, 1, 4, 2)]\n1\nCANCELLED"},
		{"dask-jobqueue", driversEnv, python + "use_dask.py", "55"},
		{"Parsl", driversEnv, python + "use_parsl.py", "285"},
		{"batchtools", "/usr/lib/R/site-library/batchtools", "USER=root Rscript use_batchtools.R", "30"},
		{"Snakemake", "/usr/bin/snakemake", `sacctmgr add account lab; sacctmgr add user root account=lab
			USER=root HOME=$PWD /usr/bin/snakemake --slurm -j2 --default-resources slurm_account=lab mem_mb=600 >snakemake.log 2>&1 || cat snakemake.log; cat sum.txt`, "25 lab"},
	} {
		t.Run(d.name, func(t *testing.T) {
			if _, err := os.Stat(d.needs); err != nil {
				testenv.Missing(t, "needs %s, which scripts/deps torture installs", d.needs)
			}
			c := c.In(t)
			c.QWant("n1", d.command, d.want)
			c.QUntil("n1", "squeue -h", "")
		})
	}
}

// TestSlurmAdministration sets up a site with scontrol as an administrator would, and then uses it as a user.
func TestSlurmAdministration(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	user := harness.AsUser(61001)
	submit := func(options string) string {
		return c.Q("n2", user+"sbatch -Q --parsable "+options+" --wrap 'sleep 600'")
	}
	shows := func(id, want string) { t.Helper(); c.QUntil("n2", "squeue -h -j "+id+" -o '%P %t %R'", want) }
	c.QUntil("n1", "sinfo -h -o '%D %t'", "3 idle")

	// sbatch, which here waits for its script, is the small program and not the core.
	c.Q("n2", "mkfifo /run/script; "+user+"sbatch <>/run/script >/dev/null 2>&1 & echo $! >/run/sbatch.pid")
	c.QUntil("n2", "readlink /proc/$(cat /run/sbatch.pid)/exe", "/memfd:unum-slurm (deleted)")
	c.Q("n2", "kill $(cat /run/sbatch.pid)")

	c.QFails("n2", user+"scontrol create PartitionName=mine Nodes=ALL", 1, "administrator")
	c.Q("n1", `scontrol create PartitionName=short Nodes=n[1-2] Default=YES MaxTime=30
		scontrol create PartitionName=staff Nodes=n3 AllowGroups=61002
		scontrol create LicenseName=matlab Total=1
		sacctmgr add account lab; sacctmgr add user ada account=lab`)
	c.QWant("n2", user+"sinfo -h -o '%P %l %N'", "short* 30:00 n[1-2]\nstaff infinite n3")
	c.QWant("n2", user+"sacctmgr -nP -s list user ada format=account", "lab")
	c.QFails("n2", user+"sacctmgr add account mine", 1)
	c.QFails("n2", user+"sbatch -p staff --wrap true", 1, "staff")
	c.QFails("n2", user+"sbatch -t 31 --wrap true", 1, "short")

	// One licence serves one job at a time.
	first := submit("-L matlab -w n1")
	shows(first, "short R n1")
	second := submit("-L matlab -w n2")
	shows(second, "short PD (Licenses)")
	c.QWant("n2", "scontrol -o show lic", "LicenseName=matlab Total=1 Used=1 Free=0 Remote=no")
	c.Q("n1", "scontrol update LicenseName=matlab Total=2")
	shows(second, "short R n2")

	// Each node has one free CPU now, so two tasks must spread.
	c.QWant("n2", user+"sbatch -Q -W -n2 -o spread.out --wrap 'echo $SLURM_TASKS_PER_NODE; srun hostname | sort'; cat spread.out", "1(x2)\nn1\nn2")

	c.QFails("n2", user+"scontrol update JobId="+first+" TimeLimit+=1", 1, "administrator")
	c.QWant("n2", user+"scontrol update JobId="+first+" TimeLimit-=10 Name='a; $(b)'; squeue -h -j "+first+" -o '%l %j'", "20:00 a; $(b)")

	// A drained node keeps its job, and takes no other.
	c.QFails("n2", user+"scontrol update NodeName=n1 State=DRAIN Reason=mine", 1)
	c.Q("n1", "scontrol update NodeName=n1 State=DRAIN Reason='new disk'")
	c.QUntil("n2", "sinfo -hR -o '%E %t %N'", "new disk drng n1")
	third := submit("-w n1")
	shows(third, "short PD (ReqNodeNotAvail)")
	shows(first, "short R n1")
	c.Q("n1", "scontrol update NodeName=n1 State=RESUME")
	shows(third, "short R n1")

	// A reservation keeps n3 for the jobs that name it.
	c.QWant("n1", "scontrol update PartitionName=staff AllowGroups=ALL; scontrol create res=course StartTime=now Duration=60 Nodes=n3 Users=61001", "Reservation created: course")
	fourth := submit("-p staff -t 5")
	shows(fourth, "staff PD (Reservation)")
	c.Q("n2", user+"scontrol update JobId="+fourth+" Reservation=course")
	shows(fourth, "staff R n3")

	c.QFails("n1", "scontrol delete PartitionName=staff", 1, fourth)
	c.Q("n2", user+"scancel --me")
	c.QUntil("n1", "squeue -h", "")
	c.QWant("n1", "scontrol delete res=course; scontrol delete partition=staff; scontrol delete partition=short; sinfo -h -o '%P %D'", "unum* 3")
}
