package test

import (
	"debug/elf"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestSmallAddressSpace: under any limit that lets the kernel load it, Unum says something of its own.
func TestSmallAddressSpace(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	t.Parallel()
	if runtime.GOARCH != "amd64" {
		t.Skip("only the program for amd64 looks at the limit")
	}
	program, err := elf.Open(builtBinary(t))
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
	for limit, says := range map[string]string{strconv.FormatUint(loaded>>10, 10): "too small for Unum itself", "851967": "too small for Unum itself", "851968": "no daemon is running"} {
		c := exec.Command("bash", "-c", `ulimit -v $1 && UNUM_SOCKET=$2/none exec "$0" run true`, builtBinary(t), limit, t.TempDir())
		if out, _ := c.CombinedOutput(); c.ProcessState.ExitCode() != 125 || !strings.HasPrefix(string(out), "unum: ") || !strings.Contains(string(out), says) {
			t.Errorf("ulimit -v %s: %v: %.300s", limit, c.ProcessState, out)
		}
	}
}
