package inspect

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
)

func TestOtherUsers(t *testing.T) {
	testenv.Root(t, "a process of another user")
	c := exec.Command("cat")
	c.Dir, c.SysProcAttr = "/", &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 1234, Gid: 55}}
	in, err := c.StdinPipe()
	must(t, err, c.Start())
	defer c.Wait()
	defer in.Close()
	s := &Survey{PIDs: []int{2}, Here: map[int]int{2: c.Process.Pid}}
	must(t, s.onlyUser(1234, 55))
	for want, ids := range map[string][2]uint32{"as user 1234": {0, 55}, "as group 55": {1234, 0}} {
		if err := s.onlyUser(ids[0], ids[1]); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
	kernel := unix.Prlimit(c.Process.Pid, unix.RLIMIT_CPU, nil, new(unix.Rlimit))
	if err := s.CheckUsers(0, 0); (err == nil) != (kernel == nil) {
		t.Errorf("the check says %v, and the kernel %v", err, kernel)
	}
}
