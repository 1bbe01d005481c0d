package jobs

import (
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

const (
	// jobTold is how long a caller may wait for the word that his command's node is
	// gone: five seconds are documented, and as many are for a machine under load.
	jobTold = 10 * time.Second
	// jobMends is how long all may take to be well again.
	jobMends = 2 * time.Minute
)

// caller is an `unum run` whose command ends with the code that is typed.
type caller struct {
	cmd   *exec.Cmd
	stdin io.WriteCloser
	out   *harness.Output
	ended chan struct{}
	when  time.Time
	code  int
}

func startCaller(c *harness.Cluster, home, on string) *caller {
	c.T.Helper()
	k := &caller{out: &harness.Output{}, ended: make(chan struct{})}
	k.cmd = exec.Command(c.Bin, "lab", "exec", "--name", c.Name, home, "--", c.Bin, "run", "--on", on, "sh", "-c", "echo up; read code; exit $code")
	k.cmd.Stdout, k.cmd.Stderr = k.out, k.out
	var err error
	if k.stdin, err = k.cmd.StdinPipe(); err != nil {
		c.T.Fatal(err)
	}
	if err := k.cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	go func() {
		_ = k.cmd.Wait() // the state says it better
		k.when, k.code = time.Now(), k.cmd.ProcessState.ExitCode()
		close(k.ended)
	}()
	return k
}

// over waits until the caller has ended, and returns how long after an instant it did.
func (k *caller) over(t *testing.T, what string, since time.Time) time.Duration {
	t.Helper()
	select {
	case <-k.ended:
		return k.when.Sub(since)
	case <-time.After(jobMends):
		k.cmd.Process.Kill()
		t.Fatalf("%s: a caller hangs: %v", what, k.out)
		return 0
	}
}

// detach starts a detached job that writes into a file until there is a file "stop".
// Each incarnation writes a name of its own.
func detach(c *harness.Cluster, home, dir, file string, flags string) uint64 {
	c.T.Helper()
	out := c.Must(home, fmt.Sprintf(`UNUM run --detach %s sh -c 'me=$(cat /proc/sys/kernel/random/uuid); until [ -e %s/stop ]; do echo $me >> %s/%s; sleep 0.05; done; exit 7'`, flags, dir, dir, file))
	id, err := strconv.ParseUint(strings.TrimSpace(out), 10, 64)
	if err != nil {
		c.T.Fatalf("%q: %v", out, err)
	}
	return id
}

// TestJobsUnderFaults has attached, detached and restarting jobs on three nodes, of
// which one, be it where commands run, where they were typed, or the leader, loses its
// power, is cut off, or stands still: callers are told in time and truly, every job has
// one end, and what was given up writes nothing any more. Torture tier: a hundred times.
func TestJobsUnderFaults(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	rounds := 2
	if testenv.Runs(testenv.Torture) {
		rounds = 100
	}
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	c := harness.Up(t, 3, "--patience", "0")
	var told, again []time.Duration
	for round := range rounds {
		a, b := jobsUnderFault(t, c, rng, round)
		told, again = append(told, a...), append(again, b...)
	}
	slices.Sort(told)
	slices.Sort(again)
	if len(again) == 0 {
		t.Error("no job had to run again")
		return
	}
	t.Logf("%d callers told of a loss, after %v at most; %d jobs ran again, after %v, %v at most", len(told), slices.Max(append(told, 0)), len(again), again[len(again)/2], again[len(again)-1])
}

func jobsUnderFault(t *testing.T, c *harness.Cluster, rng *rand.Rand, round int) (told, again []time.Duration) {
	nodes := []string{"n1", "n2", "n3"}
	rng.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	home, on := nodes[0], nodes[1]
	victim, role := on, "executes"
	switch rng.IntN(3) {
	case 0:
		victim, role = home, "is home"
	case 1:
		victim, role = c.RootLeader(home), "leads"
	}
	fault := []string{"kill", "cut", "pause", "pause --daemon"}[rng.IntN(4)]
	others := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return n == victim })
	what := fmt.Sprintf("round %d, %s %s, which %s (home %s, on %s)", round, fault, victim, role, home, on)
	t.Log(what)

	dir := fmt.Sprintf("/unum/round-%d", round)
	c.Must(home, "mkdir "+dir)
	var callers []*caller
	for range 3 {
		callers = append(callers, startCaller(c, home, on))
	}
	files := map[uint64]string{}
	restarts := map[uint64]bool{}
	start := func(flags string) uint64 {
		n := len(files)
		id := detach(c, home, dir, fmt.Sprint(n), flags)
		files[id], restarts[id] = fmt.Sprintf("%s/%d", dir, n), strings.HasPrefix(flags, "--restart")
		return id
	}
	start("")
	start("--on " + victim)
	for here := false; !here; { // where they run is a matter of prices
		if len(files) > 12 {
			t.Fatalf("%s: no job goes there", what)
		}
		id := start("--restart --not-on " + others[len(files)%2])
		here = c.JobsByID(home)[id].Node == victim
	}
	harness.Until(t, what+": all run", jobMends, func() bool {
		for _, k := range callers {
			if k.out.LineCount() == 0 {
				return false
			}
		}
		return strings.TrimSpace(c.Run(home, "find "+dir+" -type f -size +0 | wc -l").Out) == fmt.Sprint(len(files))
	})
	before := c.JobsByID(others[0])

	verb := strings.Fields(fault)
	c.Lab(verb[0], append(verb[1:], victim)...)
	began := time.Now()
	// Those that ran there run elsewhere before it is back.
	lost := map[uint64]bool{}
	for id, j := range before {
		if restarts[id] && j.Node == victim {
			lost[id] = true
		}
	}
	harness.Until(t, what+": what is to run again does", jobMends, func() bool {
		now := c.JobsByID(others[0])
		for id := range lost {
			if j := now[id]; j.State == "running" && j.Incarnation > 1 && j.Node != victim {
				delete(lost, id)
				again = append(again, time.Since(began))
			}
		}
		return len(lost) == 0
	})
	if victim == on {
		for _, k := range callers {
			d := k.over(t, what, began)
			told = append(told, d)
			if d > jobTold || k.code != 125 || !strings.Contains(k.out.String(), on) {
				t.Errorf("%s: told after %v, with code %d: %v", what, d, k.code, k.out)
			}
		}
	}
	switch fault {
	case "kill":
		c.Lab("start", victim)
	case "cut":
		c.Lab("heal")
	default:
		c.Lab("resume", victim)
	}
	back := time.Now()
	for i, k := range callers {
		switch {
		case victim == on:
		case victim != home:
			fmt.Fprintln(k.stdin, 10+i)
			k.over(t, what, back)
			if k.code != 10+i {
				t.Errorf("%s: code %d, want %d: %v", what, k.code, 10+i, k.out)
			}
		default: // their home was away for longer than any lease
			if d := k.over(t, what, back); d > jobTold || fault != "kill" && k.code != 125 {
				t.Errorf("%s: told %v after it was over, with code %d: %v", what, d, k.code, k.out)
			}
		}
	}
	c.AwaitHealthy(t, what, nodes...)
	c.Must(others[0], "touch "+dir+"/stop")
	var ended map[uint64]harness.Job
	harness.Until(t, what+": all have ended", jobMends, func() bool {
		ended = c.JobsByID(others[0])
		for id, j := range ended {
			if before[id].ID != 0 && (j.State == "running" || j.State == "waiting") {
				return false
			}
		}
		return len(ended) >= len(before)
	})
	for id, file := range files {
		j := ended[id]
		if restarts[id] && (j.State != "exited" || j.ExitCode != 7) {
			t.Errorf("%s: %+v, begun on %s", what, j, before[id].Node)
		}
		if !restarts[id] && (j.Incarnation != 1 || before[id].Node != victim && (j.State != "exited" || j.ExitCode != 7)) {
			t.Errorf("%s: %+v, begun on %s", what, j, before[id].Node)
		}
		// What an incarnation wrote stands together: nothing came from it later.
		seen := c.Must(others[1], "uniq "+file)
		names := strings.Fields(seen)
		slices.Sort(names)
		if n := len(slices.Compact(names)); n != strings.Count(seen, "\n") || n > j.Incarnation {
			t.Errorf("%s: %+v: written by turns:\n%s", what, j, seen)
		}
	}
	for _, n := range nodes { // all tell the same, and go on to
		for id, j := range c.JobsByID(n) {
			if before[id].ID != 0 && (j.State != ended[id].State || j.ExitCode != ended[id].ExitCode || j.Incarnation != ended[id].Incarnation) &&
				ended[id].State != "lost" { // a presumption
				t.Errorf("%s: %s says %+v, %s said %+v", what, n, j, others[0], ended[id])
			}
		}
	}
	return told, again
}
