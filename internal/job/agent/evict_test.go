package agent

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// TestStuckJob: a job whose killed program is not let go by who traces it does not keep the
// daemon from stopping.
func TestStuckJob(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	c := r.cmd("run", "sh", "-c", "echo up; exec sleep 1000")
	out, _ := c.StdoutPipe()
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	io.ReadFull(out, make([]byte, 3))
	shim := r.only().task.PID()
	program := procinfo.Children(shim)[0]
	traced, over, let := make(chan error), make(chan struct{}), make(chan struct{})
	go func() {
		runtime.LockOSThread() // who traces is a thread
		defer close(let)
		traced <- unix.PtraceSeize(program)
		<-over
		unix.Wait4(program, nil, unix.WALL, nil)
	}()
	if err := <-traced; err != nil {
		t.Fatal(err)
	}
	stopped := make(chan struct{})
	go func() { r.stop(); close(stopped) }()
	select {
	case <-stopped:
	case <-time.After(4 * proto.KillTimeout):
		t.Error("the daemon does not stop")
	}
	if procinfo.StatOf(shim).Born == 0 {
		t.Error("nothing was stuck")
	}
	close(over)
	<-let
	<-stopped
	c.Wait()
	until(t, "it is gone", func() bool { return procinfo.StatOf(shim).Born == 0 })
	r.up() // and removes its control group
}

// TestFrozenShim: who cannot tell a shim something holds up nobody who asks for the jobs of
// the node, or kills them.
func TestFrozenShim(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	m, j := r.mgrs[2], r.only()
	if err := unix.Kill(j.task.PID(), unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	// A thread that still runs would read on, and make room.
	until(t, "all threads of the shim are stopped", func() bool {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", j.task.PID()))
		return !slices.ContainsFunc(threads, func(e os.DirEntry) bool {
			tid, _ := strconv.Atoi(e.Name())
			state := procinfo.StatOf(tid).State
			return state != 0 && state != 'T'
		})
	})
	told := make(chan error, 1)
	go func() {
		var err error
		for err == nil { // until the link is full
			err = j.signal(int(unix.SIGURG))
		}
		told <- err
	}()
	stacks := make([]byte, 1<<20)
	until(t, "a signal is blocked", func() bool {
		return slices.ContainsFunc(strings.Split(string(stacks[:runtime.Stack(stacks, true)]), "\n\n"), func(s string) bool {
			return strings.Contains(s, "[IO wait") && strings.Contains(s, "(*task).Signal")
		})
	})
	if n := len(m.Jobs()); n != 1 || len(told) > 0 {
		t.Errorf("%d jobs, and they were waited for: %v", n, len(told) > 0)
	}
	m.Evict("a test")
	if err := <-told; !errs.Has(err, errs.NotFound) {
		t.Error(err)
	}
	r.wait(id)
}

// TestEvict: a node that lost its session with the volume kills what it runs for
// others, attached or not, and says why; when Evict returns they are dead.
func TestEvict(t *testing.T) {
	r := newRig(t)
	id := r.detach("sleep", "1000")
	c := r.cmd("run", "sh", "-c", "echo up; sleep 1000")
	out, _ := c.StdoutPipe()
	var stderr strings.Builder
	c.Stderr = &stderr
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	io.ReadFull(out, make([]byte, 3))
	m := r.mgrs[2]
	var pids []int
	m.mu.Lock()
	for _, j := range m.jobs {
		pids = append(pids, j.task.PID())
	}
	m.mu.Unlock()
	m.Evict("a test")
	for _, pid := range pids {
		if err := unix.Kill(pid, 0); err != unix.ESRCH {
			t.Errorf("process %d: %v", pid, err)
		}
	}
	c.Wait()
	if len(pids) != 2 || c.ProcessState.ExitCode() != 125 || !strings.Contains(stderr.String(), "killed on node n2: a test") {
		t.Errorf("%d jobs, %v, %q", len(pids), c.ProcessState, stderr.String())
	}
	if j := r.wait(id); j.State != jobstate.Killed || j.ExitCode() != 125 || !strings.Contains(j.Text, "a test") {
		t.Errorf("%+v", j)
	}
	// The node's own jobs stay: their callers are there, and are told by EIO.
	id = r.detach("sleep", "1000")
	r.only().home = m.cfg.Self
	m.Evict("a test")
	if r.only().record().State != jobstate.Running {
		t.Error("a job of this node's own was killed")
	}
	r.only().kill(&proto.Ending{State: jobstate.Killed})
	r.wait(id)
}
