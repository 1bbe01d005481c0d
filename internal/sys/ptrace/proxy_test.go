package ptrace

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
)

func TestPauseWaitsForBorrow(t *testing.T) {
	testenv.Root(t, "ptrace")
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

func TestWaitSeesAKilledLeader(t *testing.T) {
	if os.Getenv("UNUM_TEST_VICTIM") != "" {
		os.Stdin.Read(make([]byte, 1))
		return
	}
	testenv.Root(t, "ptrace")
	victim, tracer := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$"), exec.Command("sh", "-c", "cat; exit")
	victim.Env = append(os.Environ(), "UNUM_TEST_VICTIM=1")
	for _, cmd := range []*exec.Cmd{victim, tracer} {
		in, err := cmd.StdinPipe()
		if err = errors.Join(err, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		defer cmd.Wait()
		defer in.Close()
	}
	pid := victim.Process.Pid
	var threads []os.DirEntry
	err := retry(errRunning, func() error {
		if threads, _ = os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)); len(threads) < 2 {
			return errRunning
		}
		return nil
	})
	if err != nil {
		t.Fatal("the victim has only one thread")
	}
	err = Borrow(tracer.Process.Pid, func(p *Proxy) error {
		defer victim.Process.Kill()
		for _, e := range threads {
			tid, _ := strconv.ParseUint(e.Name(), 10, 32)
			if err := p.ptrace([6]uint64{unix.PTRACE_SEIZE, tid}); err != nil {
				return err
			}
		}
		victim.Process.Kill()
		_, err := heldThread{proxied{p, pid}, pid}.wait()
		return err
	})
	if err != ErrGone {
		t.Error(err)
	}
}
