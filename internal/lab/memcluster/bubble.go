package memcluster

import (
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/slowdown"
)

// childVariable names the test for which a process was started.
const childVariable = "UNUM_MEMCLUSTER"

// simulatedPrefix begins the line in which that process reports the simulated time.
const simulatedPrefix = "simulated time: "

// Cost is what a test has taken.
type Cost struct{ Simulated, CPU time.Duration }

// Test runs f under simulated time, in a new process that repeats the calling test up to this call. A process can
// have only one such run: pools of libraries keep channels of their first one, and dead daemons leave goroutines.
// env is added to the environment of that process.
func Test(t *testing.T, f func(t *testing.T), env ...string) Cost {
	t.Helper()
	if os.Getenv(childVariable) == t.Name() {
		runAndExit(t, f)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	cmd := exec.Command(self, "-test.v", "-test.run", pattern, "-test.timeout", slowdown.Timeout(hangLimit()).String())
	cmd.Env = slices.Concat(os.Environ(), env, []string{childVariable + "=" + t.Name(), "TMPDIR=" + t.TempDir(), "GOMAXPROCS=1"})
	out, err := cmd.CombinedOutput()
	report := regexp.MustCompile(`(?m)^=== .*\n`).ReplaceAllString(string(out), "")
	_, last, _ := strings.Cut(report, simulatedPrefix)
	simulated, unfinished := time.ParseDuration(strings.TrimSpace(last))
	if err != nil || unfinished != nil {
		t.Fatalf("%v\n%s", err, report)
	}
	t.Log(report)
	return Cost{simulated, cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()}
}

// hangLimit bounds a run in real time.
func hangLimit() time.Duration {
	if d, err := time.ParseDuration(os.Getenv("UNUM_HANG")); err == nil {
		return d
	}
	return 5 * time.Minute
}

func runAndExit(t *testing.T, f func(t *testing.T)) {
	began := time.Now().Add(time.Minute).Round(time.Minute)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(began)) // simulated time begins in 2000, but some clocks count from the start of the process
		t.Cleanup(func() {
			if t.Failed() {
				os.Exit(1)
			}
			os.Stdout.WriteString(simulatedPrefix + time.Since(began).String() + "\n")
			os.Exit(0)
		})
		f(t)
	})
}
