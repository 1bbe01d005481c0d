package queue

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// stepsOf is a script that prints the state and exit code of a job and of each of its steps.
func stepsOf(id string) string {
	return "sacct -nP -j " + id + " -o JobID,State,ExitCode | sed 's/^[0-9]*//; s/ by [0-9]*//' | xargs"
}

// inTerminal is a Python program that runs its arguments on a terminal. It types each line of its input after a prompt,
// and prints the words between < and > that appear. The line "hang up" closes the terminal.
const inTerminal = `import os, pty, re, sys
pid, fd = pty.fork()
if pid == 0:
    os.execvpe(sys.argv[1], sys.argv[1:], dict(os.environ, PS1="ready> ", SHELL="/bin/dash"))
def read(until):
    seen = b""
    try:
        while until not in seen:
            seen += os.read(fd, 4096)
    except OSError:
        pass
    print(*(w.decode() for w in re.findall(rb"<([\w/ ]+)>", seen)), end=" ")
for line in sys.stdin:
    read(b"ready> ")
    if line == "hang up\n":
        os.close(fd)
        break
    os.write(fd, line.encode())
else:
    read(b"the end")
print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
`

func TestSteps(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	c.Q("n1", `printf '#!/bin/bash\ntrap "echo USR1 >>heard$1" USR1; touch up$1; while :; do sleep 1000 & wait $!; done\n' >task; chmod +x task`)
	t.Run("signals and records", func(t *testing.T) {
		c := c.In(t)
		id := c.Q("n1", `sbatch --parsable -N2 --wrap 'trap "echo USR1 >>heard" USR1; srun false; srun sh -c "exec ./task \$SLURM_PROCID" & until wait; do :; done'`)
		c.QUntil("n3", stepsOf(id)+"; ls up*", "|RUNNING|0:0 .batch|RUNNING|0:0 .0|FAILED|1:0 .1|RUNNING|0:0\nup0\nup1")
		c.Q("n3", "scancel -s USR1 "+id)
		c.QUntil("n3", "grep . heard*", "heard0:USR1\nheard1:USR1")
		c.Q("n3", "scancel -b -s USR1 "+id)
		c.QUntil("n3", "grep . heard*", "heard:USR1\nheard0:USR1\nheard1:USR1")
		c.QFails("n3", "scancel "+id+".7", 1, "no step 7")
		c.QWant("n3", "scancel "+id+".1; unum wait "+id+"; "+stepsOf(id), "|COMPLETED|0:0 .batch|COMPLETED|0:0 .0|FAILED|1:0 .1|CANCELLED|0:9")
	})
	t.Run("sbcast", func(t *testing.T) {
		c.In(t).QWant("n1", `head -c 3000000 /dev/urandom >blob; salloc -Q -N3 sh -c 'sbcast blob /run/blob && srun -l cmp blob /run/blob && echo same' </dev/null`, "same")
	})
	t.Run("a step moves with its job", func(t *testing.T) {
		testenv.CRIU(t, criu.Find)
		c := c.In(t)
		id := c.Q("n1", `sbatch --parsable -n2 --wrap 'srun sh -c "exec ./task m\$SLURM_PROCID"; srun -w $(hostname) test $(scontrol show hostnames $SLURM_JOB_NODELIST) = $(hostname)'`)
		c.QUntil("n1", "ls upm*", "upm0\nupm1")
		c.Q("n1", "unum migrate "+id+" --to $(echo n1 n2 | sed \"s/$(squeue -h -j "+id+" -o %N)//\" | awk '{print $1}'); scancel -s USR1 "+id)
		c.QUntil("n1", "cat heardm*", "USR1\nUSR1")
		c.QWant("n1", "scancel "+id+".0; unum wait "+id+"; "+stepsOf(id), "|COMPLETED|0:0 .batch|COMPLETED|0:0 .0|CANCELLED|0:9 .1|COMPLETED|0:0")
	})
	t.Run("uneven nodes", func(t *testing.T) {
		c := c.In(t)
		others := c.Q("n1", "sbatch --parsable -w n1 --wrap 'sleep 1000'; sbatch --parsable -w n3 --wrap 'sleep 1000'")
		defer c.Q("n1", "scancel $(echo '"+others+"')")
		c.QUntil("n1", "squeue -h -o %t | xargs", "R R")
		id := c.Q("n1", harness.AsUser(1001)+`sbatch --parsable -n4 --mem-per-cpu 100M -o uneven --wrap 'echo $SLURM_TASKS_PER_NODE $SLURM_JOB_CPUS_PER_NODE
			srun -l sh -c "echo \$(hostname) \$SLURM_CPUS_ON_NODE" | sort'`)
		c.QWant("n1", "timeout 90 unum wait "+id+"; xargs <uneven; sacct -nPX -o AllocCPUS -j "+id, "1,2,1 1,2,1 0: n1 1 1: n2 2 2: n2 2 3: n3 1\n4")
	})
	t.Run("interactive", func(t *testing.T) {
		c, user := c.In(t), harness.AsUser(1001)
		c.QWant("n2", "echo x | "+user+"srun -Q -N2 -l cat | sort; "+user+"salloc -Q -N3 srun hostname | sort | xargs", "0: x\n1: x\nn1 n2 n3")
		c.QFails("n2", "srun -J big --mem 60M dd if=/dev/zero of=/dev/null bs=300M count=1", 137, "out of memory")
		c.QUntil("n2", "sacct -nPX --name big -o State", "OUT_OF_MEMORY")
		c.QFails("n2", "srun -t 0:02 sleep 100", 124, "time limit")

		c.Q("n1", "cat >terminal.py <<'EOF'\n"+inTerminal+"EOF")
		c.QWant("n1", `python3 terminal.py salloc -J shell -N2 -w n1,n2 <<'EOF' | xargs
echo "<$(srun hostname | sort | xargs)>"; first=$(hostname)
srun -n1 -x $first --pty dash
test -t 0 && echo "<$SLURM_STEP_ID>"; exit 2
echo "<$?>"; exit 3
EOF`, "n1 n2 1 2 3")
		c.QUntil("n1", stepsOf("$(sacct -nPX --name shell -o JobID)"), "|FAILED|3:0 .0|COMPLETED|0:0 .1|FAILED|2:0")
		c.Q("n1", `printf 'trap "" HUP; sleep 1000 &\nhang up\n' | python3 terminal.py srun -J closed --pty dash`)
		c.QUntil("n1", "sacct -nPX --name closed -o State; squeue -h", "FAILED")
	})
}

func TestStepsUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	// No front end forwards XCPU, so only the daemon can deliver it.
	c.Q("n1", `printf '#!/bin/bash\ntrap "echo XCPU >>heard$1$SLURM_PROCID" XCPU; echo up; until [ -e go$1 ]; do sleep .1 & wait $!; done; echo back; while :; do sleep 1000 & wait $!; done\n' >task; chmod +x task`)
	t.Run("the daemon restarts", func(t *testing.T) {
		c := c.In(t)
		id := c.Q("n1", `sbatch --parsable -N2 -w n2,n3 -o restarted --wrap 'srun ./task r; srun true'`)
		c.QUntil("n1", "cat restarted", "up\nup")
		c.Lab("restart", "n2")
		c.QUntil("n1", "touch gor; grep -c back restarted", "2")
		c.Q("n1", "scancel -s XCPU "+id)
		c.QUntil("n1", "grep . heardr?", "heardr0:XCPU\nheardr1:XCPU")
		c.QWant("n1", "scancel "+id+".0; unum wait "+id+"; "+stepsOf(id), "|COMPLETED|0:0 .batch|COMPLETED|0:0 .0|CANCELLED|0:9 .1|COMPLETED|0:0")
	})
	t.Run("a checkpoint resumes", func(t *testing.T) {
		testenv.CRIU(t, criu.Find)
		c := c.In(t)
		bin := t.TempDir() // /run/bin is empty when the job resumes on the restarted node
		c.Must("n1", "UNUM slurm install "+bin)
		id := c.Q("n1", "PATH="+bin+`:$PATH unum submit --on n2 --cpus 2 --checkpoint-every 1h --out resumed sh -c 'srun true; srun -n2 ./task c; srun true'`)
		c.QUntil("n1", "cat resumed", "up\nup")
		c.Q("n1", "unum checkpoint "+id)
		c.Lab("kill", "n2")
		c.Lab("start", "n2")
		c.QUntil("n1", "unum why "+id+" | grep -c 'resumed from its checkpoint 1'", "1")
		c.QUntil("n1", "touch goc; cat resumed", "up\nup\nback\nback")
		c.Q("n1", "scancel -s XCPU "+id)
		c.QUntil("n1", "grep . heardc?", "heardc0:XCPU\nheardc1:XCPU")
		c.QWant("n1", "scancel "+id+".1; unum wait "+id+" 2>/dev/null; "+stepsOf(id), "|COMPLETED|0:0 .batch|COMPLETED|0:0 .0|COMPLETED|0:0 .1|CANCELLED|0:9 .2|COMPLETED|0:0")
	})
}

func TestMPIUnderSrun(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	t.Parallel()
	c := harness.UpForQueue(t)
	dir, _ := filepath.Abs("testdata/drivers")
	const hostsInOrder = ` | sort | awk '!($(NF-1) in seen) { seen[$(NF-1)] = ++n } { $(NF-1) = "host" seen[$(NF-1)]; print }'`
	t.Run("mpi4py", func(t *testing.T) {
		const python = "/usr/bin/python3" // Debian's package uses Open MPI
		if exec.Command(python, "-c", "import mpi4py").Run() != nil {
			testenv.Missing(t, "needs the package python3-mpi4py")
		}
		c := c.In(t)
		c.Q("n1", `printf '#!`+python+`\nfrom mpi4py import MPI\nprint(str(MPI.COMM_WORLD.allreduce(1)) + chr(10), end="")\n' >count.py; chmod +x count.py`)
		c.QWant("n1", "mkdir planted && cd planted && echo 'open(\"ran\", \"w\")' >importlib.py && srun -Q -N2 ../count.py </dev/null | xargs; ls", "2 2\nimportlib.py")
		c.QWant("n1", "srun -Q -N2 "+python+" count.py </dev/null | xargs; srun -Q -N2 ./count.py </dev/null | xargs", "2 2\n2 2")
		const hidden = "srun -Q -N2 env ./count.py </dev/null"
		c.QWant("n1", "{ "+hidden+" || true; } 2>&1 | tail -1", "try: srun --mpi=pmix")
		c.Q("n1", "unum record put settings/mpi-default pmix")
		defer c.Q("n1", "unum record rm settings/mpi-default")
		c.QWant("n1", "scontrol show config | grep -c 'MpiDefault *= pmix'; "+hidden+" | xargs", "1\n2 2")
	})
	for _, mpi := range []string{"openmpi", "mpich"} {
		t.Run(mpi, func(t *testing.T) {
			testenv.Program(t, "mpicc."+mpi)
			c, program := c.In(t), " ./"+mpi
			c.Q("n1", "mpicc."+mpi+" -o "+mpi+" "+dir+"/ranks.c")
			c.QWant("n1", "srun -Q -N2 -n3"+program+" </dev/null"+hostsInOrder, "0 0 host1 3\n1 1 host1 3\n2 2 host2 3")
			c.QWant("n1", "srun -Q -l"+program+" : </dev/null"+hostsInOrder, "0: 0 0 host1 0")
			c.QWant("n1", "printf '0 env"+program+"\\n1-2"+program+"\\n' >"+mpi+".conf; srun -Q -N2 --multi-prog "+mpi+".conf </dev/null"+hostsInOrder, "0 0 host1 3\n1 1 host1 3\n2 2 host2 3")
			c.QFails("n1", "srun -Q -N2"+program+" abort </dev/null", 7)
			c.QWant("n1", "srun -Q -N2"+program+" crash </dev/null >/dev/null 2>&1 || echo failed", "failed") // UCX reports a lost peer on stdout
			id := c.Q("n1", "sbatch --parsable -N2 --wrap 'srun -o "+mpi+".%t"+program+" signal'")
			c.QUntil("n1", "cat "+mpi+".?", "ready\nready")
			c.QWant("n1", "scancel -s USR1 "+id+"; scancel -s USR2 "+id+"; unum wait "+id+"; grep -h heard "+mpi+".?", "heard 1\nheard 1")

			c.QWant("n1", "srun -Q --mpi=pmix -N2 -n3 env"+program+" </dev/null"+hostsInOrder, "0 0 host1 3\n1 1 host1 3\n2 2 host2 3")
			c.QFails("n1", "srun -Q --mpi=pmix -N2 env"+program+" abort </dev/null", 7)
			id = c.Q("n1", "rm "+mpi+".?; sbatch --parsable -N2 -n3 --wrap 'srun -o "+mpi+".%t"+program+" save & until [ -e "+mpi+"-hup ]; do sleep .1; done; kill -HUP $!; wait'")
			c.QUntil("n1", "cat "+mpi+".? | grep -c ready", "3")
			c.QUntil("n1", "touch "+mpi+"-hup; cat "+mpi+".? | grep -c hung", "3")
			c.QWant("n1", "scancel "+id+"; unum wait "+id+" 2>/dev/null || grep -h saved "+mpi+".?", "saved after 2 signals\nsaved after 2 signals")
		})
	}
	t.Run("a part is killed", func(t *testing.T) {
		testenv.Program(t, "mpicc.mpich")
		c := c.In(t)
		c.Q("n1", "mpicc.mpich -o waiter "+dir+`/ranks.c; echo '[ $SLURM_PROCID = 1 ] && { until [ -e die ]; do sleep .1; done; kill -9 $PPID; } & exec ./waiter signal' >wrapper`)
		id := c.Q("n1", "sbatch --parsable -N2 -o waiters --wrap 'srun sh wrapper'")
		c.QUntil("n1", "cat waiters", "ready\nready")
		c.QFails("n1", "touch die; timeout 90 unum wait "+id, 137)
	})
	t.Run("Open MPI behind a script", func(t *testing.T) {
		testenv.Program(t, "mpicc.openmpi")
		c.In(t).QWant("n1", "mpicc.openmpi -o hidden "+dir+"/ranks.c; srun -Q -n2 env ./hidden </dev/null >/dev/null 2>&1 || echo refused", "refused")
	})
	t.Run("PMI-2", func(t *testing.T) {
		if _, err := os.Stat("/usr/include/slurm/pmi2.h"); err != nil {
			testenv.Missing(t, "needs libpmi2-0-dev")
		}
		c.In(t).QWant("n1", "cc -o pmi2 "+dir+"/pmi2.c -lpmi2; srun -Q --mpi=pmi2 -N2 -n3 ./pmi2 </dev/null | sort", "0 3 3\n1 3 3\n2 3 3")
	})
}
