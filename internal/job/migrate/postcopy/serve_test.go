package postcopy

import (
	"fmt"
	"os/exec"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
)

// TestReadingKeepsPagesShared matters because copies count against a job's memory limit.
func TestReadingKeepsPagesShared(t *testing.T) {
	testenv.Root(t, "it reads another process's memory")
	testenv.Program(t, "python3")
	const size = 8 << 20
	cmd := exec.Command("python3", "-c", `import ctypes, os, sys
b = bytearray(b"x") * int(sys.argv[1])
at = ctypes.addressof(ctypes.c_char.from_buffer(b))
if child := os.fork(): print(child, at, flush=True)
sys.stdin.read()`, fmt.Sprint(size))
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	var child int
	var at uint64
	if _, err := fmt.Fscan(out, &child, &at); err != nil {
		t.Fatal(err)
	}
	here := map[int]int{1: cmd.Process.Pid, 2: child}
	r, err := lay([]process{newProcess(2, []criu.Run{{Addr: at, Size: size}}, nil)}).open(here)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	before, b := Measure(here), make([]byte, size)
	if err := r.Read(2, at, b); err != nil || b[size-1] != 'x' {
		t.Fatalf("read %q, %v", b[size-1], err)
	}
	if after := Measure(here); before.Copies < size || after.Own-before.Own > size/2 {
		t.Errorf("%+v before, %+v after", before, after)
	}
}
