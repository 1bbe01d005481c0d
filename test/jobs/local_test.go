package jobs

import (
	"debug/elf"
	"fmt"
	"os/exec"
	"regexp"
	"runtime"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestSmallAddressSpace: under any limit that lets the kernel load it, Unum says something of its own.
func TestSmallAddressSpace(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	if runtime.GOARCH != "amd64" {
		t.Skip("only the program for amd64 looks at the limit")
	}
	program, err := elf.Open(harness.BuiltBinary(t))
	if err != nil {
		t.Fatal(err)
	}
	defer program.Close()
	loaded := uint64(1 << 20) // for the stack
	for _, p := range program.Progs {
		if p.Type == elf.PT_LOAD {
			loaded += p.Memsz
		}
	}
	const least = 896 << 10 // KiB, as documented
	// Only about one start in thirty needs a second heap arena, and one in ten of the core's.
	for _, tc := range []struct {
		limit        uint64
		args, says   string
		code, starts int
	}{
		{loaded >> 10, "run true", "^unum: .*too small for Unum itself", 125, 1},
		{least - 1, "run true", fmt.Sprintf("^unum: .*too small for Unum itself.*ulimit -v %d", least), 125, 1},
		{least, "run true", "^unum: .*no daemon is running", 125, 400},
		{least, "version", "^unum ", 0, 60},
	} {
		script, dir := fmt.Sprintf(`ulimit -v %d && UNUM_SOCKET=$1/none exec "$0" %s`, tc.limit, tc.args), t.TempDir()
		says := regexp.MustCompile(tc.says)
		for range tc.starts {
			c := exec.Command("bash", "-c", script, harness.BuiltBinary(t), dir)
			if out, _ := c.CombinedOutput(); c.ProcessState.ExitCode() != tc.code || !says.Match(out) {
				t.Errorf("unum %s under ulimit -v %d: %v: %.300s", tc.args, tc.limit, c.ProcessState, out)
				break
			}
		}
	}
}
