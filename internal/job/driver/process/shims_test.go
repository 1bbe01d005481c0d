package process

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/spread"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

func TestWatcherIsNotTheProgram(t *testing.T) {
	var pids []int
	for _, name := range []string{spread.WatcherName, "program"} {
		link := filepath.Join(t.TempDir(), name)
		if err := os.Symlink("/bin/sleep", link); err != nil {
			t.Fatal(err)
		}
		c := &exec.Cmd{Path: link, Args: []string{"sleep", "600"}}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		defer c.Wait()
		defer c.Process.Kill()
		testenv.Await(t, "the name "+name, func() bool { return procinfo.StatusOf(c.Process.Pid).Words("Name")[0] == name })
		pids = append(pids, c.Process.Pid)
	}
	if got := eldest(pids); got != pids[1] {
		t.Errorf("the program among %v is %d", pids, got)
	}
}
