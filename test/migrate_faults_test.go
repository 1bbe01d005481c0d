package test

import (
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// moveSteps are those of a move from n2 to n3 (migrate.Step), each with the node that can be held there.
var moveSteps = [][2]string{{"fits", "n3"}, {"offered", "n2"}, {"frozen", "n2"}, {"dumped", "n2"}, {"received", "n3"}, {"restored", "n3"},
	{"yielded", "n2"}, {"yours", "n3"}, {"taken", "n3"}, {"complete", "n3"}, {"runs", "n3"}}

// moveFault is something that happens to the old node of a move, or to the new.
type moveFault struct {
	what, node string
}

var moveFaults = []moveFault{{"criu", "n2"}, {"criu", "n3"}, {"daemon", "n2"}, {"daemon", "n3"}, {"cut", "n2"}, {"cut", "n3"}, {"power", "n2"}, {"power", "n3"}, {"memory", "n3"}}

// moveCase is a fault at a step. A lazy move is of an attached job, a straight one of a detached.
type moveCase struct {
	step string
	moveFault
	lazy bool
}

func (k moveCase) String() string {
	return fmt.Sprintf("%s-%s-at-%s-%s", k.what, k.node, k.step, k.method())
}

func (k moveCase) method() string { return map[bool]string{false: "straight", true: "lazy"}[k.lazy] }

func (k moveCase) from(step string) bool {
	at := func(s string) int { return slices.IndexFunc(moveSteps, func(p [2]string) bool { return p[0] == s }) }
	return at(k.step) >= at(step)
}

// mayCost reports whether the job may be lost by it: docs/internals/migration.md has the table.
func (k moveCase) mayCost() bool {
	switch {
	case k.what == "criu":
		return false
	case k.what == "memory":
		return k.lazy || k.from("complete")
	case k.node == "n3": // it is the job's node by then, or may be
		return k.from("taken") || k.from("yours") && k.what == "cut"
	case k.lazy: // its lease is short, and its memory there
		return true
	}
	return k.what != "daemon" && !k.from("yours") // it is the job's node still
}

// TestMovesUnderFaults holds a move at a step, has something happen there, and lets it go on. Then the job
// runs once, with all its output, or it is said to be lost and runs nowhere. Torture tier: each fault at each step.
func TestMovesUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Migration)
	t.Parallel()
	c := upForMoves(t)
	c.must("n1", "UNUM patience 0")
	cases := []moveCase{
		{"frozen", moveFault{"criu", "n2"}, true}, {"yielded", moveFault{"criu", "n2"}, true}, {"taken", moveFault{"criu", "n3"}, true},
		{"yielded", moveFault{"daemon", "n2"}, false}, {"yours", moveFault{"daemon", "n3"}, false}, {"taken", moveFault{"power", "n2"}, false},
		{"runs", moveFault{"power", "n2"}, true}, {"restored", moveFault{"daemon", "n3"}, true},
		{"received", moveFault{"memory", "n3"}, false}, {"restored", moveFault{"memory", "n3"}, false}, {"runs", moveFault{"memory", "n3"}, true},
	}
	if testenv.Runs(testenv.Torture) {
		cases = nil
		for _, s := range moveSteps { // and so a node boots before its daemon has died ten times in a row, which is its mount's limit
			for _, f := range moveFaults {
				cases = append(cases, moveCase{s[0], f, false}, moveCase{s[0], f, true})
			}
		}
	}
	for _, k := range cases {
		t.Run(k.String(), func(t *testing.T) { c.within(t).fault(k) })
	}
	t.Run("full-disk", func(t *testing.T) { c.within(t).fullDisk() })
}

// answer is what a command has said, and its code.
type answer struct {
	text string
	code int
}

// hold calls begin, and returns when a node holds at a step what that has begun.
func (c moves) hold(node, step string, begin func()) (release func()) {
	c.t.Helper()
	clock := fmt.Sprintf("/var/lib/unum-lab/%s/%s/clock", c.name, node)
	os.Remove(clock + ".held")
	if err := os.WriteFile(clock+".hold", []byte(step), 0o644); err != nil {
		c.t.Fatal(err)
	}
	release = func() { os.Remove(clock + ".hold") }
	c.t.Cleanup(release)
	begin()
	until(c.t, "it is held", moveMends, func() bool { _, err := os.Stat(clock + ".held"); return err == nil })
	return release
}

// holdMove is hold for a move.
func (c moves) holdMove(node, step, method, job, to string) (said <-chan answer, release func()) {
	c.t.Helper()
	ended := make(chan answer, 1)
	return ended, c.hold(node, step, func() {
		go func() {
			out, code := c.sh("n1", fmt.Sprintf("UNUM migrate --method %s %s %s", method, job, to))
			ended <- answer{out, code}
		}()
	})
}

// strike has a fault happen. mend ends it, and returns when all nodes are healthy.
func (c moves) strike(f moveFault, hog bool) (mend func()) {
	end := func() {}
	switch f.what {
	case "criu":
		// The move must not go on while CRIU is still dying: a death just as it releases the processes loses the job.
		if pid, code := c.sh(f.node, "pgrep -o -f 'cri[u]'"); code == 0 {
			c.sh(f.node, "kill -KILL "+pid)
			until(c.t, "CRIU is dead", moveMends, func() bool {
				state, _ := c.sh(f.node, "ps -o stat= -p "+pid)
				return state == "" || state[0] == 'Z'
			})
		}
	case "daemon":
		c.lab("restart", f.node)
	case "cut":
		c.lab("cut", f.node, map[string]string{"n2": "n1,n3", "n3": "n1,n2"}[f.node])
		end = func() { c.lab("heal") }
	case "power":
		c.lab("kill", f.node)
		end = func() {
			c.lab("start", f.node)
		}
	case "memory":
		end = c.squeeze(hog)
	}
	return func() {
		end()
		c.healthyOn(c.t, "after the fault", three...)
	}
}

// memoryGroup holds shell commands for the memory controller of one version of control groups.
type memoryGroup struct {
	dir     string // of all jobs of n3, as that node sees it
	reclaim string // frees what can be freed
	usage   string // the file with the bytes in use
	limit   string // the file with their limit
	hits    string // prints how often the limit was reached
}

var memoryGroups = []memoryGroup{
	{"/sys/fs/cgroup/memory/unum/*-n3", "echo 0 > memory.force_empty", "memory.usage_in_bytes", "memory.limit_in_bytes", "cat memory.failcnt"},
	{"/sys/fs/cgroup/unum/*-n3", "{ cat memory.current > memory.reclaim || true; }", "memory.current", "memory.max", "grep '^max ' memory.events"},
}

// jobsMemory returns the version that n3 has; nil if it has neither.
func (c moves) jobsMemory() *memoryGroup {
	for _, g := range memoryGroups {
		if _, code := c.sh("n3", "test -w "+g.dir+"/"+g.limit); code == 0 {
			return &g
		}
	}
	return nil
}

// squeeze leaves the jobs of n3 8 MiB more than they have. With hog another takes more than that, for which
// the kernel kills the largest process. relieve ends it, and sees that memory has run out.
func (c moves) squeeze(hog bool) (relieve func()) {
	g := c.jobsMemory()
	in := "cd " + g.dir + " && "
	limit, hits := strings.TrimSpace(c.must("n3", in+"cat "+g.limit)), c.must("n3", in+g.hits)
	// What can be reclaimed would be room too.
	c.must("n3", in+g.reclaim+" && echo $(($(cat "+g.usage+") + (8 << 20))) > "+g.limit)
	if hog {
		c.sh("n3", in+"mkdir -p hog && echo $$ > hog/cgroup.procs && exec head -c 24M /dev/zero > /dev/shm/hog")
	}
	return func() {
		if c.must("n3", in+"echo "+limit+" > "+g.limit+" && rm -f /dev/shm/hog && "+g.hits) == hits {
			c.t.Error("memory has not run out")
		}
	}
}

func (c moves) fault(k moveCase) {
	t, dir := c.t, k.String()
	mib := 8
	if k.what == "memory" {
		if _, code := c.sh("n3", "[ $(wc -l < /proc/swaps) = 1 ]"); code != 0 || c.jobsMemory() == nil {
			t.Skip("needs the memory controller of control groups, and no swap")
		}
		mib = 64
	}
	// It has files in /tmp and /dev/shm, so that the new node has something to leave behind.
	counter := fmt.Sprintf(" sh -c 'exec 8>/tmp/%s 9>/dev/shm/%[1]s /unum/bin/counter ready %d'", dir, mib)
	var job string
	var attached func() (string, int)
	if k.lazy {
		cmd, _, out, errOut := c.caller(fmt.Sprintf("mkdir /unum/%s && cd /unum/%[1]s && exec UNUM run --name %[1]s --on n2%s", dir, counter))
		read := make(chan []byte)
		go func() { b, _ := io.ReadAll(out); read <- b }()
		attached = func() (string, int) {
			b := <-read
			if cmd.Wait(); errOut.Len() > 0 {
				t.Logf("its caller hears: %s", errOut)
			}
			return string(b), cmd.ProcessState.ExitCode()
		}
		job = c.named(dir)
		until(t, "it counts", moveMends, func() bool { _, code := c.sh("n1", "test -s /unum/"+dir+"/ready"); return code == 0 })
	} else {
		job = c.begin(dir, "RUN"+counter)
	}

	holder := moveSteps[slices.IndexFunc(moveSteps, func(p [2]string) bool { return p[0] == k.step })][1]
	said, release := c.holdMove(holder, k.step, k.method(), job, "n3")
	mend := c.strike(k.moveFault, !k.lazy && k.from("restored"))
	release()
	migrate := <-said
	mend()

	var out string
	var code int
	until(t, "its fate is known", moveMends, func() bool { // a node that was cut off may have yet to say that it lives
		c.must("n1", "touch /unum/"+dir+"/stop")
		_, code = c.sh("n1", "UNUM wait "+job)
		return code != 125 || k.mayCost()
	})
	if k.lazy {
		out, code = attached()
	} else {
		until(t, "its node is reached again", moveMends, func() bool {
			var failed int
			out, failed = c.sh("n1", "UNUM logs "+job)
			return failed == 0 || code != 7
		})
	}
	c.nothingLeft()
	file := c.must("n1", "cat /unum/"+dir+"/ready || true")
	t.Logf("migrate ends with %d, the job with %d: %s", migrate.code, code, migrate.text)
	switch want := string(numbers(1, strings.Count(file, "\n"))); {
	case file != want:
		t.Errorf("it has not counted once: %q", file)
	case code == 7 && out != want:
		t.Errorf("its output is %q, its file has %d lines", out, strings.Count(file, "\n"))
	case code != 7 && (code != 125 && !(code == 137 && k.what == "memory") || !k.mayCost()):
		t.Errorf("it has ended with %d", code)
	case code != 7 && migrate.code == 1 && k.node == "n3":
		t.Errorf("it was said to be as before")
	case k.lazy && !strings.HasPrefix(string(numbers(1, strings.Count(out, "\n")+1)), out):
		t.Errorf("its output is %q", out)
	}
}

// fullDisk has no room at the new node for what a job has printed, then none for what it has in /tmp.
func (c moves) fullDisk() {
	job := c.begin("full", "RUN sh -c 'seq 200000 | tee /tmp/mine; touch ready; until [ -e stop ]; do sleep 0.1; done; cksum < /tmp/mine; rm /tmp/mine; exit 7'")
	for _, dir := range []string{"/var/lib/unum/jobs", "/tmp"} {
		c.must("n3", "mount -t tmpfs -o size=512k small "+dir)
		c.stays(job, "no space left")
		c.must("n3", "test -z \"$(ls "+dir+")\" && umount "+dir)
	}
	c.move(job, "n3")
	if got, want := c.end("full", job), string(numbers(1, 200000))+c.must("n1", "seq 200000 | cksum")+"code 7\n"; got != want {
		c.t.Errorf("%d bytes, want %d: %q", len(got), len(want), got[max(0, len(got)-100):])
	}
	c.nothingLeft()
}
