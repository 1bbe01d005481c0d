package inspect

import (
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A survey of a running job must not pair the path of one file with the attributes of another: the
// job would seem to need a file that no machine has.
func TestSurveyOfChangingProcessIsAlike(t *testing.T) {
	testenv.Root(t, "a PID namespace")
	script := t.TempDir() + "/loop"
	must(t, os.WriteFile(script, []byte(`exec 3</bin/sh 3</bin/cat 3</dev/null 3</bin/sh 3</bin/cat 3</dev/null; exec env sh "$0"`), 0o644))
	c := exec.Command("sh", "-c", "sh "+script+" & echo; wait")
	c.Dir, c.SysProcAttr = "/", &syscall.SysProcAttr{Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWIPC}
	out, err := c.StdoutPipe()
	must(t, err, c.Start())
	defer c.Wait()
	defer c.Process.Kill()
	out.Read(make([]byte, 1))
	var sums Sums
	for range 500 {
		s, err := Take(Job{Shim: c.Process.Pid}, false)
		must(t, err)
		must(t, sums.Add(s), sums.Alike(s, "", false))
	}
}
