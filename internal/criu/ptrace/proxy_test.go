package ptrace

import (
	"os/exec"
	"testing"

	"github.com/unum-os/unum/internal/need"
)

func TestPauseWaitsForBorrow(t *testing.T) {
	need.Root(t, "ptrace")
	cmd := exec.Command("sh", "-c", "cat; exit") // the shell blocks in wait4
	in, err := cmd.StdinPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer cmd.Wait()
	defer in.Close()
	err = Borrow(cmd.Process.Pid, func(*Proxy) error {
		if borrowing.TryLock() {
			borrowing.Unlock()
			t.Error("Pause would return while a process is borrowed")
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	Pause()()
}
