package cgroup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A process that frees much memory takes a while to exit.
func TestEvacuateWaitsForAnExitingProcess(t *testing.T) {
	testenv.Root(t, "creates a control group")
	if Mount() == "" {
		testenv.Missing(t, "cgroup v2 is not mounted")
	}
	ok := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp(Mount(), "unum-test")
	ok(err)
	defer os.Remove(dir)
	defer os.Remove(filepath.Join(dir, leaf))
	group, err := os.Open(dir)
	ok(err)
	defer group.Close()
	cmd := exec.Command("dd", "if=/dev/zero", "bs=512M", "count=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	out, err := cmd.StdoutPipe()
	ok(err)
	ok(cmd.Start())
	defer cmd.Wait()
	_, err = out.Read(make([]byte, 1))
	ok(err)
	ok(cmd.Process.Kill())
	for err == nil { // until the exit has begun; a pause would miss it
		_, err = os.Readlink(fmt.Sprintf("/proc/%d/exe", cmd.Process.Pid))
	}
	ok(evacuate(dir))
	if left := Dir(dir).Pids(); len(left) > 0 {
		t.Errorf("the group still has %v", left)
	}
}
