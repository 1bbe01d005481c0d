package cgroup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

const leaderExits = "UNUM_TEST_LEADER_EXITS"

// With leaderExits set, the test binary fills memory and ends its main thread, on which init runs.
func init() {
	if os.Getenv(leaderExits) == "" {
		return
	}
	if _, err := unix.Mmap(-1, 0, 512<<20, unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_POPULATE); err != nil {
		panic(err)
	}
	fmt.Println()
	unix.RawSyscall(unix.SYS_EXIT, 0, 0, 0)
}

func ok(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// startInGroup starts cmd in a new group, which it returns after the command's first output.
func startInGroup(t *testing.T, cmd *exec.Cmd) Dir {
	testenv.Root(t, "creates a control group")
	if Mount() == "" {
		testenv.Missing(t, "cgroup v2 is not mounted")
	}
	dir, err := os.MkdirTemp(Mount(), "unum-test")
	ok(t, err)
	t.Cleanup(func() { remove(Dir(dir)) })
	group, err := os.Open(dir)
	ok(t, err)
	defer group.Close()
	cmd.SysProcAttr = &syscall.SysProcAttr{UseCgroupFD: true, CgroupFD: int(group.Fd())}
	out, err := cmd.StdoutPipe()
	ok(t, err)
	ok(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	_, err = out.Read(make([]byte, 1))
	ok(t, err)
	return Dir(dir)
}

// remove fails with EBUSY while the group has a thread, like enabling a controller. Unlike that, it also works on a
// machine whose controllers are of version 1.
func remove(d Dir) error {
	os.Remove(filepath.Join(string(d), leaf))
	return os.Remove(string(d))
}

// A process that frees much memory takes a while to exit.
func TestEvacuateWaitsForAnExitingProcess(t *testing.T) {
	cmd := exec.Command("dd", "if=/dev/zero", "bs=512M", "count=1")
	group := startInGroup(t, cmd)
	ok(t, cmd.Process.Kill())
	for err := error(nil); err == nil; { // until the exit has begun; a pause would miss it
		_, err = os.Readlink(fmt.Sprintf("/proc/%d/exe", cmd.Process.Pid))
	}
	ok(t, evacuate(string(group), func() error {
		if left := group.Pids(); len(left) > 0 {
			t.Errorf("the group still has %v", left)
		}
		return nil
	}))
}

// The kernel stops listing a process as soon as its leader has exited and the other threads have begun to.
func TestEvacuateWaitsForUnlistedThreads(t *testing.T) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = []string{leaderExits + "=1"}
	group := startInGroup(t, cmd)
	for procinfo.StatOf(cmd.Process.Pid).State != 'Z' {
	}
	ok(t, cmd.Process.Kill())
	for len(group.Pids()) > 0 { // a pause would miss the rest of the exit
	}
	ok(t, evacuate(string(group), func() error { return remove(group) }))
}

func TestEvacuateMovesAProcessThatEntersLate(t *testing.T) {
	cmd := exec.Command("sh", "-c", "echo; exec sleep 1000")
	group, entered := startInGroup(t, cmd), false
	ok(t, evacuate(string(group), func() error {
		if entered {
			return nil
		}
		entered = true
		ok(t, group.Write("cgroup.procs", fmt.Sprint(cmd.Process.Pid)))
		return remove(group)
	}))
	if left := group.Pids(); len(left) > 0 {
		t.Errorf("the group still has %v", left)
	}
}
