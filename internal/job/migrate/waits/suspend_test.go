package waits

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

func TestSuspendKeepsSemopWaiting(t *testing.T) {
	testenv.Program(t, "perl")
	if cgroup.Mount() == "" {
		testenv.Missing(t, "control groups of version 2")
	}
	if !isolated(t) {
		return
	}
	group, err := os.MkdirTemp(filepath.Join(cgroup.Mount(), cgroup.Of(os.Getpid())), "waits")
	s := &subject{T: t, output: os.DevNull}
	s.must(err)
	defer os.Remove(group)
	write := func(file string, n int) error { return os.WriteFile(filepath.Join(group, file), fmt.Append(nil, n), 0) }

	var said strings.Builder
	cmd := exec.Command("perl", "-e", `print semop(semget(7, 1, 01600), pack("s!3", 0, -1, 0)) ? "acquired" : $!`)
	cmd.Stdout = &said
	s.must(cmd.Start())
	defer cmd.Wait()
	defer cmd.Process.Kill()
	pid := cmd.Process.Pid
	s.must(write("cgroup.procs", pid))
	s.until("it blocks", func() bool {
		b, _ := thread{pid, pid}.blocked()
		return b.number == unix.SYS_SEMOP || b.number == unix.SYS_SEMTIMEDOP
	})
	frozen := func() bool {
		return strings.Contains(string(must(os.ReadFile(filepath.Join(group, "cgroup.events")))), "frozen 1")
	}
	s.must(new(Keeper).Suspend(os.Getpid(), func() error {
		s.must(write("cgroup.freeze", 1))
		s.until("it is frozen", frozen)
		return nil
	}))
	s.until("it is still frozen", frozen)
	s.must(exec.Command("perl", "-e", `semop(semget(7, 1, 0), pack("s!3", 0, 1, 0)) or die`).Run())
	s.must(write("cgroup.freeze", 0))
	if err := cmd.Wait(); err != nil || said.String() != "acquired" {
		t.Errorf("%q, %v", &said, err)
	}
}
