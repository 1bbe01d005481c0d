package migration

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/test/harness"
)

// scratchLab has three nodes, each with its own /tmp and its own scratch disk at /srv. An ordinary user submits the jobs.
type scratchLab struct {
	*harness.Cluster
	cpus int // of each node
}

var scratchUser = harness.AsUser(4001) + "env -u TMPDIR HOME=/unum/q "

func upScratchLab(t *testing.T, cpus int) scratchLab {
	testenv.CRIU(t, criu.Find)
	c := scratchLab{harness.Up(t, 3, "--resources", fmt.Sprintf("cpus=%d,mem=4GiB", cpus)), cpus}
	for _, n := range harness.ThreeNodes {
		c.equip(n)
	}
	programs, err := filepath.Abs("testdata/kept")
	if err != nil {
		t.Fatal(err)
	}
	c.Must("n1", "cp -r "+programs+" /unum/q && chmod -R a+rX /unum/q && chmod 1777 /unum/q && UNUM balance off")
	t.Cleanup(c.logJobsIfFailed)
	return c
}

func (c scratchLab) logJobsIfFailed() {
	if c.T.Failed() {
		out, _ := c.Sh("n3", `for job in $(UNUM ps | awk 'NR > 1 {print $1}'); do UNUM why $job; UNUM logs $job; done 2>&1; ps -u 4001 -o pid,stat,wchan:24,args`)
		c.T.Log(out)
	}
}

// equip gives a node what it loses in a reboot.
func (c scratchLab) equip(node string) {
	c.InstallCommands(node)
	c.Must(node, "mount -t tmpfs -o mode=1777 scratch /srv")
}

// in returns the lab for a subtest, whose jobs end with it.
func (c scratchLab) in(t *testing.T) scratchLab {
	t.Cleanup(func() {
		c.Sh("n1", harness.InQueue+"for job in $(unum ps | awk 'NR > 1 {print $1}'); do unum kill $job; done")
	})
	return scratchLab{c.In(t), c.cpus}
}

// openOnly closes the other nodes to the queue. Their jobs stay.
func (c scratchLab) openOnly(nodes ...string) {
	c.T.Helper()
	script := ""
	for _, n := range harness.ThreeNodes {
		state := "DRAIN Reason=test"
		if slices.Contains(nodes, n) {
			state = "RESUME"
		}
		script += "scontrol update NodeName=" + n + " State=" + state + "; "
	}
	c.Q("n1", script)
}

// submit starts a job on a node without tying it to that node.
func (c scratchLab) submit(node, command string) (job string) {
	c.T.Helper()
	c.openOnly(node)
	job = c.Q("n1", scratchUser+command)
	c.QUntil("n1", "squeue -h -o '%t %N' -j "+job, "R "+node)
	return job
}

// displace has the queue move a job, by submitting another that needs the whole node. Another user's job would only
// suspend it.
func (c scratchLab) displace(job, from, to string) {
	c.T.Helper()
	c.openOnly(from, to)
	needy := c.Q("n1", scratchUser+fmt.Sprintf("unum submit --on %s --cpus %d true", from, c.cpus))
	if !harness.Holds(harness.MigrationLimit, func() bool { return c.Q("n1", "sleep 0.3; squeue -h -o '%t %N' -j "+job) == "R "+to }) {
		c.T.Fatalf("job %s has not moved to %s:\n%s", job, to, c.Q("n1", "unum kill "+needy+" || :; unum why "+job+"; unum logs "+job+" 2>&1"))
	}
	c.Q("n1", "unum wait "+needy)
}

// writesOn waits until parts.sh has written a whole part on a node.
func (c scratchLab) writesOn(name, node string) {
	c.T.Helper()
	for range 2 {
		c.Q("n1", "rm -f "+name+".where")
		c.QUntil("n1", "cat "+name+".where", node)
	}
}

const allParts = "/srv lacks 0\n/tmp lacks 0\n/dev/shm lacks 0\nthe log lacks 0"

func TestAutomaticMovesKeepFiles(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 2)
	t.Run("away", func(t *testing.T) { c.in(t).filesFollowAway() })
	t.Run("back", func(t *testing.T) { c.in(t).filesAreLocalAgain() })
	t.Run("steps", func(t *testing.T) { c.in(t).stepsShareTheFiles() })
	t.Run("fails", func(t *testing.T) { c.in(t).whatCannotWorkFails() })
	t.Run("stays", func(t *testing.T) { c.in(t).whatCannotBeKeptStays() })
	t.Run("drain", func(t *testing.T) { c.in(t).drainKeepsDependents() })
	t.Run("kill", func(t *testing.T) { c.in(t).drainRestartsBorrower() })
}

func (c scratchLab) filesFollowAway() {
	c.Q("n2", scratchUser+"sh -c 'echo early > /tmp/away.early'")
	job := c.submit("n2", "unum submit --movable sh parts.sh away")
	c.writesOn("away", "n2")
	c.displace(job, "n2", "n3")
	c.writesOn("away", "n3")
	c.QFails("n1", "unum why "+job, 0, "still uses the files of node n2")
	c.QFails("n1", "unum checkpoint "+job, 1, "unum migrate "+job+" n2")
	c.QFails("n1", "unum drain n2 --timeout 1s", 1, "job "+job+" (sh) stays: it runs on n3 with the files of n2")
	c.Q("n1", "unum undrain n2")
	c.displace(job, "n3", "n1")
	c.writesOn("away", "n1")
	c.Q("n2", "echo late | tee /tmp/away.late > /dev/shm/away.late")
	c.writesOn("away", "n1")
	c.QWant("n1", "touch away.stop; unum wait "+job+"; unum logs "+job+"; cat away.runs", allParts+"\nearly\nlate\nlate\nrun")
	const count = "ls /srv /tmp /dev/shm | grep -c '^away\\.[0-9]' || :"
	c.QWant("n2", count, c.Q("n2", "echo $((3 * $(wc -l < /tmp/away.log)))"))
	c.QWant("n1", count, "0")
	c.QWant("n3", count, "0")
}

func (c scratchLab) filesAreLocalAgain() {
	job := c.submit("n2", "unum submit --movable sh -c 'sh parts.sh back; stat -f -c %T /srv /tmp'")
	c.writesOn("back", "n2")
	c.displace(job, "n2", "n3")
	c.writesOn("back", "n3")
	c.displace(job, "n3", "n2")
	c.writesOn("back", "n2")
	c.Q("n1", "unum checkpoint "+job)
	c.QWant("n1", "touch back.stop; unum wait "+job+"; unum logs "+job+"; cat back.runs", allParts+"\ntmpfs\ntmpfs\nrun")
}

// moved starts a Slurm script on n2 that runs a command when it has been moved to n3 and the file NAME.go exists.
func (c scratchLab) moved(name, command string) (job string) {
	c.T.Helper()
	job = c.submit("n2", "sbatch --parsable --movable --no-requeue -o "+name+".out --wrap 'until [ -e "+name+".go ]; do sleep 0.1; done; "+command+"'")
	c.displace(job, "n2", "n3")
	return job
}

func (c scratchLab) stepsShareTheFiles() {
	job := c.moved("steps", `echo a > /srv/a; echo b > /tmp/b; srun sh -c "cat /srv/a /tmp/b > /dev/shm/ab; hostname"; cat /dev/shm/ab`)
	c.QWant("n1", "touch steps.go; unum wait "+job+"; cat steps.out", "n3\na\nb")
}

// whatCannotWorkFails has scripts that ignore errors.
func (c scratchLab) whatCannotWorkFails() {
	c.Q("n2", "install -m 4755 /usr/bin/id /srv/id; mkdir /srv/later /unum/q/data; echo input > /unum/q/data/input")
	job := c.moved("setid", "/srv/id -u; exit 0")
	c.QFails("n1", "touch setid.go; unum wait "+job, 125, `the set-ID program "/srv/id"`)

	job = c.moved("mount", "ls /srv/later; touch mount.ready; until ls /srv/later | grep input; do sleep 0.1; done")
	c.QUntil("n1", "touch mount.go; ls mount.ready", "mount.ready")
	c.Q("n2", "mount --bind /unum/q/data /srv/later")
	defer c.Q("n2", "umount /srv/later")
	c.QFails("n1", "unum wait "+job, 125, `cannot serve the mount at "/srv/later"`)
}

func (c scratchLab) whatCannotBeKeptStays() {
	c.Q("n2", "mkdir -m 1777 /run/spool")
	const listens = `python3 -c 'import os, socket; s = socket.create_server(("", 0)); s.set_inheritable(True); os.execvp("sleep", ["sleep", "1000"])'`
	for command, reason := range map[string]string{
		"flock /srv/lock sleep 1000":                       "a lock on a local file would be lost",
		"--checkpoint-every 1h sleep 1000":                 "it has automatic checkpoints",
		"sh -c 'echo x > /run/spool/x; exec sleep 1000'":   "it may use /run/spool/x",
		"sh -c 'touch /srv/log; exec tail -f /srv/log'":    "inotify does not work between nodes",
		"sh -c 'mkfifo /tmp/p; exec sleep 1000 <> /tmp/p'": "a named pipe",
		"/usr/bin/" + listens:                              "if it is waiting for clients outside the job",
	} {
		job := c.submit("n2", "unum submit --movable "+command)
		c.QUntil("n1", "unum why "+job+" | grep -o -m 1 '"+reason+"' | head -1", reason)
		c.QFails("n1", "unum kill "+job+"; unum wait "+job, 143)
		c.Q("n2", "rm -f /run/spool/x")
	}
}

// drainKeepsDependents has jobs whose local files are closed.
func (c scratchLab) drainKeepsDependents() {
	const idle = " > $0.ready; exec sleep 1000' "
	c.Q("n2", "echo input | tee /srv/input > /tmp/input; "+scratchUser+"cp /srv/input /srv/owned")
	newcomer := harness.AsUser(4002) + "env -u TMPDIR " // who has no local file
	reasons := map[string]string{
		c.Q("n1", scratchUser+"unum run -d --on n2 sh -c 'echo 1 > /srv/closed; :"+idle+"writer"): "it depends on this node's files: it has used /srv/closed",
		c.Q("n1", scratchUser+"unum run -d --on n2 sh -c 'cat /srv/input"+idle+"reader"):          "it depends on this node's files: it has used /srv/input",
		c.Q("n1", newcomer+"unum run -d --on n2 sh -c 'cat /tmp/input"+idle+"early"):              "it depends on this node's files: it has used /tmp/input",
		c.submit("n2", "sbatch --parsable --wrap 'exec sleep 1000'"):                              "Slurm or PBS script",
	}
	owner := c.Q("n1", scratchUser+"unum run -d --on n2 sleep 1000")
	free := c.Q("n1", newcomer+"unum run -d --on n2 sh -c 'echo 1 > /tmp/copied; :"+idle+"free")
	c.QUntil("n1", "ls writer.ready reader.ready early.ready free.ready | wc -l", "4")
	c.openOnly(harness.ThreeNodes...)
	c.Q("n1", "unum drain n2 > gentle 2>&1 & echo $! > gentle.pid")
	c.QUntil("n1", "grep -c 'job "+owner+" .* stays: .*because its user owns /' gentle", "1")
	c.QUntil("n1", "grep -c 'job "+free+" (sh) moved to' gentle", "1")
	// With --kill, a drain moves as many jobs as a shutdown does.
	said := c.Q("n1", "kill $(cat gentle.pid); unum drain n2 --kill; unum undrain n2")
	for job, reason := range reasons {
		_, line, _ := strings.Cut(said, "job "+job+" (")
		if line, _, _ = strings.Cut(line, "\n"); !strings.Contains(line, "stays: ") || !strings.Contains(line, reason) {
			c.T.Errorf("job %s: no %q in:\n%s", job, reason, said)
		}
	}
	if !strings.Contains(said, "job "+owner+" (sleep) moved to") {
		c.T.Errorf("job %s has not moved:\n%s", owner, said)
	}
	c.QWant("n1", "unum why "+owner+" | grep -q 'no longer sees its user' && echo warned; unum kill "+owner, "warned")
}

// drainRestartsBorrower has a job that runs elsewhere with the files of the drained node.
func (c scratchLab) drainRestartsBorrower() {
	job := c.submit("n2", "unum submit --movable sh parts.sh evicted")
	c.writesOn("evicted", "n2")
	c.displace(job, "n2", "n3")
	c.QFails("n1", "unum drain n2 --kill", 0, "job "+job+" (sh) is killed, and restarts")
	c.QUntil("n1", "wc -l < evicted.runs", "2")
	c.writesOn("evicted", "n3")
	c.QWant("n1", "unum undrain n2 > /dev/null; touch evicted.stop; unum wait "+job+"; unum logs "+job, allParts)
}

// TestPrivatePortsAndFilesDoNotPin moves programs that listen on ports or map temporary files, for themselves only.
func TestPrivatePortsAndFilesDoNotPin(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	for _, program := range []string{"mpicc.openmpi", "lmp", "java"} {
		testenv.Program(t, program)
	}
	c := upScratchLab(t, 2)
	for name, p := range map[string]struct{ command, result string }{
		"mpi":     {"mpicc.openmpi -o ranks ranks.c && mpirun.openmpi --oversubscribe --bind-to none -n 2 ./ranks", "0 wrong"},
		"lammps":  {"lmp -in melt.lmp -log none -screen none && cat lammps.result", "40 steps of 108 atoms"},
		"jupyter": {"/usr/bin/python3 kernel.py", "42"},
		"joblib":  {"/usr/bin/python3 workers.py", "(True, 124999750000) (True, 124999750000)"},
		"java":    {"java Waits.java", "done"},
	} {
		t.Run(name, func(t *testing.T) {
			c := c.in(t)
			job := c.submit("n2", "unum submit --movable sh -c 'echo run >> "+name+".runs; "+p.command+"'")
			c.QUntil("n1", "sleep 0.3; ls "+name+".ready", name+".ready")
			c.displace(job, "n2", "n3")
			c.displace(job, "n3", "n1")
			c.QWant("n1", "touch "+name+".stop; unum wait "+job+"; unum logs "+job+" 2>/dev/null; cat "+name+".runs", p.result+"\nrun")
			c.QWant("n2", "find /dev/shm -type f", "")
		})
	}
}

// TestFirstNodeFails has a script that ignores errors and exits with 0. It must not complete without its files.
func TestFirstNodeFails(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 2)
	moveAway := func(name, options string) string {
		job := c.submit("n2", "sbatch --parsable --movable -o "+name+".out "+options+" --wrap 'exec sh parts.sh "+name+"'")
		c.writesOn(name, "n2")
		c.displace(job, "n2", "n3")
		c.writesOn(name, "n3")
		return job
	}

	// The node returns within the patience, but its scratch disk is empty.
	job := moveAway("reboot", "--no-requeue")
	c.Lab("kill", "n2")
	c.Lab("start", "n2")
	c.equip("n2")
	c.QFails("n1", "touch reboot.stop; unum wait "+job, 125, "it used the files of node n2, which has been rebooted")
	c.QWant("n1", "grep -c lacks reboot.out || :", "0")
	c.AwaitHealthy(t, "after the reboot", harness.ThreeNodes...)

	// The node stays away. The job runs again from its beginning.
	job = moveAway("death", "--requeue")
	c.Q("n1", "unum patience 10s")
	c.Lab("kill", "n2")
	c.QUntil("n1", "sleep 0.3; wc -l < death.runs", "2")
	c.writesOn("death", "n3")
	c.QWant("n1", "touch death.stop; unum wait "+job+"; grep lacks death.out", allParts)
}

// TestMovedJobSurvivesDaemonRestarts stops the job's writes meanwhile, because one that a dying daemon leaves
// unanswered fails the job.
func TestMovedJobSurvivesDaemonRestarts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 2)
	const script = `exec 3>> /tmp/log; for step in 1 2 3; do echo $step >&3; touch did$step; until [ -e go$step ]; do sleep 0.1; done; done; cat /tmp/log`
	job := c.submit("n2", "unum submit --movable sh -c '"+script+"'")
	c.QUntil("n1", "ls did1", "did1")
	c.displace(job, "n2", "n3")
	for i, node := range []string{"n2", "n3"} {
		c.Lab("restart", node)
		c.QUntil("n1", fmt.Sprintf("touch go%d; ls did%d", i+1, i+2), fmt.Sprint("did", i+2))
	}
	c.QWant("n1", "touch go3; unum wait "+job+"; unum logs "+job, "1\n2\n3")
	c.QWant("n3", "ls /tmp/log 2>/dev/null || echo none", "none")
}

// TestBusyMovedJobSurvivesPlannedRestarts has a job that is nearly always in the middle of a change.
func TestBusyMovedJobSurvivesPlannedRestarts(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 2)
	c.Q("n1", `cat > busy.py <<'END'
import os
log, n = os.open("/tmp/log", os.O_RDWR | os.O_APPEND | os.O_CREAT), 0
open("busy.ready", "w").close()
while not os.path.exists("busy.stop"):
    os.mkdir("/srv/d"); os.write(log, b"x"); os.rmdir("/srv/d"); n += 1
print(os.stat("/tmp/log").st_size - n)
END`)
	job := c.moved("busy", "python3 busy.py")
	c.QUntil("n1", "touch busy.go; ls busy.ready", "busy.ready")
	for _, node := range []string{"n2", "n3", "n2", "n3"} {
		c.Lab("restart", "--planned", node)
	}
	c.QWant("n1", "touch busy.stop; unum wait "+job+"; cat busy.out", "0")
}

// A restart of either daemon would release the lock, or destroy the deleted file.
func TestRestartThatWouldEndAMovedJobIsRefused(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upScratchLab(t, 2)
	c.Q("n1", `cat > fragile.sh <<'END'
await() { touch $1.ready; until [ -e $1.stop ]; do sleep 0.1; done; }
exec 3> /tmp/lock; flock 3; await locked; exec 3>&-
exec 3> /tmp/gone 4< /tmp/gone; rm /tmp/gone; echo kept >&3; await deleted; cat <&4
END`)
	job := c.moved("fragile", "sh fragile.sh")
	for _, state := range []string{"locked", "deleted"} {
		c.QUntil("n1", "touch fragile.go; ls "+state+".ready", state+".ready")
		for _, node := range []string{"n2", "n3"} {
			c.QWant(node, "unum down --keep 2>&1 | grep -c 'a restart would end'", "1")
		}
		c.Q("n1", "touch "+state+".stop")
	}
	c.QWant("n1", "unum wait "+job+"; cat fragile.out", "kept")
}
