package test

import (
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestSmallAddressSpace: whatever the limit, Unum says something of its own.
func TestSmallAddressSpace(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	if runtime.GOARCH != "amd64" {
		t.Skip("only the program for amd64 looks at the limit")
	}
	for limit, says := range map[string]string{"100000": "too small for Unum itself", "851967": "too small for Unum itself", "851968": "no daemon is running"} {
		c := exec.Command("bash", "-c", `ulimit -v $1 && UNUM_SOCKET=$2/none exec "$0" run true`, builtBinary(t), limit, t.TempDir())
		if out, _ := c.CombinedOutput(); c.ProcessState.ExitCode() != 125 || !strings.HasPrefix(string(out), "unum: ") || !strings.Contains(string(out), says) {
			t.Errorf("ulimit -v %s: %v: %.300s", limit, c.ProcessState, out)
		}
	}
}
