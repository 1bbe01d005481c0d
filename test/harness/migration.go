package harness

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// Restore runs unum restore on n1, and returns the new job's ID.
func (c MigrationLab) Restore(args string) (job string) {
	c.T.Helper()
	return strings.TrimSpace(c.Must("n1", "UNUM restore "+args))
}

// MigrationLimit is how long any step of a migration, or the recovery from one, may take on a slow machine.
const MigrationLimit = 90 * time.Second

// AsWorker begins a command that runs the test's binary as a worker. The quotes keep UNUM from being replaced.
const AsWorker = `env UNU""M_TEST_WORKER=`

// MigrationLab is a lab in which jobs migrate.
type MigrationLab struct{ *Cluster }

// In returns the same lab for a subtest.
func (c MigrationLab) In(t *testing.T) MigrationLab { return MigrationLab{c.Cluster.In(t)} }

// MigrationResult is what unum migrate --json prints.
type MigrationResult struct {
	From, To, Method string
	Incarnation      uint64
	Bytes            int64
	Freeze           float64 `json:"freeze_ms"`
}

// Migrate moves a job to a node, which must succeed.
func (c MigrationLab) Migrate(job, to string, flags ...string) (m MigrationResult) {
	c.T.Helper()
	// The daemon limits the dump and the restore separately, and both limits grow with the job.
	out, errOut, code := c.Unum(3*MigrationLimit, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c",
		fmt.Sprintf("%s migrate --json %s %s %s", c.Bin, strings.Join(flags, " "), job, to))
	if code != 0 {
		c.T.Fatalf("migrate job %s to %s: exit code %d: %s", job, to, code, errOut)
	}
	if err := json.Unmarshal([]byte(out), &m); err != nil || m.To != to && to != "" || m.From == m.To || m.Freeze <= 0 || m.Bytes <= 0 {
		c.T.Fatalf("job %s to %s: %s (%v)", job, to, out, err)
	}
	return m
}

// AwaitFile waits until a file exists below /unum.
func (c MigrationLab) AwaitFile(name string) {
	c.T.Helper()
	Until(c.T, "there is "+name, MigrationLimit, func() bool { _, code := c.Sh("n1", "test -e /unum/"+name); return code == 0 })
}

// Hops returns how often a test migrates each program: many times in the torture tier, and otherwise few.
func Hops(few, many int) int {
	if testenv.Runs(testenv.Torture) {
		return many
	}
	return few
}

// StartCaller starts a command on n1 whose streams are the test's.
func (c MigrationLab) StartCaller(script string) (cmd *exec.Cmd, in io.WriteCloser, out io.Reader, errOut *bytes.Buffer) {
	cmd = exec.Command(c.Bin, "lab", "exec", "--name", c.Name, "n1", "--", "sh", "-c", strings.ReplaceAll(script, "UNUM", c.Bin))
	in, _ = cmd.StdinPipe()
	out, _ = cmd.StdoutPipe()
	errOut = &bytes.Buffer{}
	cmd.Stderr = errOut
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	late := time.AfterFunc(HopsLimit(), func() { cmd.Process.Kill() })
	c.T.Cleanup(func() {
		late.Stop()
		cmd.Process.Kill()
		cmd.Wait()
	})
	return cmd, in, out, errOut
}

// HopsLimit is the time limit of a command that runs during a series of moves.
func HopsLimit() time.Duration { return time.Duration(Hops(10, 40)) * MigrationLimit }

// MigrationFault is a fault of the source or the destination of a migration. What is criu, daemon, cut, power or memory.
type MigrationFault struct {
	What, Node string
}

// Answer is the output and the exit code of unum migrate.
type Answer struct {
	Text string
	Code int
}

// Hold calls begin, which starts a migration or a checkpoint, and returns when the node has paused that at a step.
func (c MigrationLab) Hold(node, step string, begin func()) (release func()) {
	c.T.Helper()
	clock := fmt.Sprintf("/var/lib/unum-lab/%s/%s/clock", c.Name, node)
	os.Remove(clock + ".held")
	if err := os.WriteFile(clock+".hold", []byte(step), 0o644); err != nil {
		c.T.Fatal(err)
	}
	release = func() { os.Remove(clock + ".hold") }
	c.T.Cleanup(release)
	begin()
	Until(c.T, "it is held", MigrationLimit, func() bool { _, err := os.Stat(clock + ".held"); return err == nil })
	return release
}

// HoldMigration is Hold for unum migrate.
func (c MigrationLab) HoldMigration(node, step, method, job, to string) (said <-chan Answer, release func()) {
	c.T.Helper()
	ended := make(chan Answer, 1)
	return ended, c.Hold(node, step, func() {
		go func() {
			out, code := c.Sh("n1", fmt.Sprintf("UNUM migrate --method %s %s %s", method, job, to))
			ended <- Answer{out, code}
		}()
	})
}

// Inject causes a fault. mend ends the fault, and returns when all nodes are healthy.
func (c MigrationLab) Inject(f MigrationFault, hog bool) (mend func()) {
	end := func() {}
	switch f.What {
	case "criu":
		// The move must not go on while CRIU is still dying: a death just as it releases the processes loses the job.
		if pid, code := c.Sh(f.Node, "pgrep -o -f 'cri[u]'"); code == 0 {
			c.Sh(f.Node, "kill -KILL "+pid)
			Until(c.T, "CRIU is dead", MigrationLimit, func() bool {
				state, _ := c.Sh(f.Node, "ps -o stat= -p "+pid)
				return state == "" || state[0] == 'Z'
			})
		}
	case "daemon":
		c.Lab("restart", f.Node)
	case "cut":
		c.Lab("cut", f.Node, map[string]string{"n2": "n1,n3", "n3": "n1,n2"}[f.Node])
		end = func() { c.Lab("heal") }
	case "power":
		c.Lab("kill", f.Node)
		end = func() {
			c.Lab("start", f.Node)
		}
	case "memory":
		end = c.squeeze(hog)
	}
	return func() {
		end()
		c.AwaitHealthy(c.T, "after the fault", ThreeNodes...)
	}
}

// MemoryGroup holds shell commands for the memory controller of one version of control groups.
type MemoryGroup struct {
	dir     string // of all jobs of n3, as that node sees it
	reclaim string // frees what can be freed
	usage   string // the file with the bytes in use
	limit   string // the file with their limit
	hits    string // prints how often the limit was reached
}

var memoryGroups = []MemoryGroup{
	{"/sys/fs/cgroup/memory/unum/*-n3", "echo 0 > memory.force_empty", "memory.usage_in_bytes", "memory.limit_in_bytes", "cat memory.failcnt"},
	{"/sys/fs/cgroup/unum/*-n3", "{ cat memory.current > memory.reclaim || true; }", "memory.current", "memory.max", "grep '^max ' memory.events"},
}

// JobsMemory returns the memory controller of n3, or nil if that node has none.
func (c MigrationLab) JobsMemory() *MemoryGroup {
	for _, g := range memoryGroups {
		if _, code := c.Sh("n3", "test -w "+g.dir+"/"+g.limit); code == 0 {
			return &g
		}
	}
	return nil
}

// squeeze leaves the jobs of n3 8 MiB more than they have. With hog another takes more than that, for which
// the kernel kills the largest process. relieve ends it, and sees that memory has run out.
func (c MigrationLab) squeeze(hog bool) (relieve func()) {
	g := c.JobsMemory()
	in := "cd " + g.dir + " && "
	limit, hits := strings.TrimSpace(c.Must("n3", in+"cat "+g.limit)), c.Must("n3", in+g.hits)
	// What can be reclaimed would be room too.
	c.Must("n3", in+g.reclaim+" && echo $(($(cat "+g.usage+") + (8 << 20))) > "+g.limit)
	if hog {
		c.Sh("n3", in+"mkdir -p hog && echo $$ > hog/cgroup.procs && exec head -c 24M /dev/zero > /dev/shm/hog")
	}
	return func() {
		if c.Must("n3", in+"echo "+limit+" > "+g.limit+" && rm -f /dev/shm/hog && "+g.hits) == hits {
			c.T.Error("memory has not run out")
		}
	}
}
