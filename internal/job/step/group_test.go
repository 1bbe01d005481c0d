package step

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// TestFrozenTimeDoesNotCount runs a step in a child process. Its task stops that process for longer than the limit.
func TestFrozenTimeDoesNotCount(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Queue)
	const variable = "UNUM_TEST_STEP"
	if script := os.Getenv(variable); script != "" {
		g := newGroup(&Options{}, 1)
		g.add(&member{cmd: exec.Command("sh", "-c", script)}, os.Stdout, os.Stderr, "")
		os.Exit(g.run(nil, 6*time.Second).code)
	}
	step := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	step.Env = append(os.Environ(), variable+"=sleep 0.5; kill -STOP $PPID; sleep 7; kill -CONT $PPID; sleep 0.5; echo survived; exec sleep 60")
	out, err := step.Output()
	if string(out) != "survived\n" || step.ProcessState.ExitCode() != jobapi.CodeSignal+int(syscall.SIGTERM) {
		t.Errorf("%q, %v; want the task to survive the freeze and then reach the limit", out, err)
	}
}
