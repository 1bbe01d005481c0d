package waits

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/sys/kernel"
	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

const (
	waiterEnv   = "UNUM_TEST_WAITER"
	isolatedEnv = "UNUM_TEST_ISOLATED"
	// patience is for anything that must happen, on a slow machine.
	patience = 2 * time.Minute
)

func TestMain(m *testing.M) {
	if mode := os.Getenv(waiterEnv); mode != "" {
		waiter(mode, must(time.ParseDuration(os.Args[1])))
		for { // CRIU cannot dump a process that is exiting, so it ends only with its PID namespace
			unix.Pause()
		}
	}
	m.Run()
}

// isolated runs the test again as process 1 of new namespaces, where a restore finds its PIDs free. It returns true there.
func isolated(t *testing.T) bool {
	testenv.CRIU(t, criu.Find)
	if os.Getenv(isolatedEnv) != "" {
		must(0, unix.Mount("proc", "/proc", "proc", 0, ""))
		must(0, kernel.CloseOnExecFrom(3)) // those inherited from a shell could not be dumped
		return true
	}
	t.Parallel()
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), isolatedEnv+"=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWIPC, Unshareflags: unix.CLONE_NEWNS}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return false
}

// subject is a waiter, and the test as its node.
type subject struct {
	*testing.T
	keeper  *Keeper
	over    chan struct{} // ends the keeper
	pid     int
	threads []int // that make the calls
	output  string
}

func (s *subject) until(what string, is func() bool) {
	s.Helper()
	for began := time.Now(); !is(); time.Sleep(5 * time.Millisecond) {
		if time.Since(began) > patience {
			s.Fatalf("still waiting until %s:\n%s", what, s.lines())
		}
	}
}

func (s *subject) lines() []string {
	lines := strings.Split(string(must(os.ReadFile(s.output))), "\n")
	return lines[:len(lines)-1]
}

func (s *subject) ended() bool { return len(s.lines()) > len(s.threads) }

// start returns when the waiter's threads are in their calls.
func start(t *testing.T, mode string, d time.Duration) *subject {
	s := &subject{T: t, keeper: new(Keeper), over: make(chan struct{}), output: filepath.Join(t.TempDir(), "output")}
	out := must(os.OpenFile(s.output, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600))
	defer out.Close()
	cmd := exec.Command("sh", "-c", `"$@"; exec sleep 1000`, "sh", os.Args[0], d.String())
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), waiterEnv+"="+mode, "GOGC=off", "GOMAXPROCS=2", "GODEBUG=asyncpreemptoff=1"), out, out
	must(0, cmd.Start())
	s.pid = cmd.Process.Pid
	s.until("it has begun", func() bool { return len(s.lines()) > 0 })
	for _, word := range strings.Fields(s.lines()[0])[1:] {
		s.threads = append(s.threads, must(strconv.Atoi(word)))
	}
	s.blocks()
	return s
}

func (s *subject) blocks() {
	for _, tid := range s.threads {
		s.until("it blocks", func() bool {
			b, ok := thread{s.threads[0], tid}.blocked()
			untimed := kinds[b.number] == futex && b.args[3] == 0 // Go's scheduler
			return ok && !untimed && procinfo.StatOf(tid).State == 'S' || len(s.lines()) > 1
		})
	}
}

func (s *subject) job() Job { return Job{Shim: os.Getpid(), Over: s.over} }

func (s *subject) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *subject) worker(images *criu.Images) (*criu.Worker, func()) {
	w, theirs, err := criu.NewWorker(images)
	s.must(err)
	defer theirs.Close()
	argv := append(must(criu.Find()).Argv, "swrk", "3")
	cmd := exec.Command(argv[0], argv[1:]...)
	cmd.ExtraFiles = []*os.File{theirs, images.Dir}
	s.must(cmd.Start())
	return w, func() {
		w.Close()
		cmd.Wait()
	}
}

// freeze takes the waiter to a stage of a dump, calls during, and lets it continue.
func (s *subject) freeze(stage criu.Stage, during func(*criu.Images, []Wait)) *Freeze {
	images := must(criu.NewImages())
	s.Cleanup(images.Close)
	w, end := s.worker(images)
	defer end()
	s.must(w.Dump(s.pid, false))
	s.must(w.Until(s.Context(), criu.Begun))
	resume := s.keeper.Pause()
	f := s.keeper.Begin(s.job())
	s.must(w.Freeze(s.Context(), f.Stuck, f.Repair))
	resume()
	var waits []Wait
	if stage == criu.Dumped {
		s.must(w.Until(s.Context(), stage))
		waits = must(f.Dumped(w.PID()))
	}
	if during != nil {
		during(images, waits)
	}
	return f
}

// move replaces the waiter by its restored copy, and calls during before that runs.
func (s *subject) move(during func()) {
	var images *criu.Images
	var waits []Wait
	s.freeze(criu.Dumped, func(im *criu.Images, ws []Wait) {
		images, waits = im, ws
		for _, pid := range append(procinfo.Children(s.pid), s.pid) {
			unix.Kill(pid, unix.SIGKILL)
		}
	})
	for err := error(nil); err != unix.ECHILD; {
		_, err = unix.Wait4(-1, nil, 0, nil)
	}
	close(s.over)
	s.keeper, s.over = new(Keeper), make(chan struct{})
	w, end := s.worker(images)
	defer end()
	s.must(w.Restore(nil, false))
	s.must(w.Until(s.Context(), criu.Complete))
	if during != nil && ptrace.ARM64 { // there a later signal does not interrupt
		during()
	}
	s.must(s.keeper.Restored(s.job(), w.PID(), waits))
	if during != nil && !ptrace.ARM64 {
		during()
	}
	s.must(w.Until(s.Context(), criu.End))
}

// disturb calls f more often than any call would time out, until all have returned.
func (s *subject) disturb(f func()) {
	s.until("all calls have returned", func() bool {
		f()
		time.Sleep(200 * time.Millisecond) // the time in which it runs
		return s.ended()
	})
	s.check()
}

func (s *subject) check() {
	s.until("all calls have returned", s.ended)
	for _, line := range s.lines()[1:] {
		if !strings.HasSuffix(line, " ok") {
			s.Error(line)
		}
	}
}

// timeout is that of the calls. On a slow machine it must be longer, or they end before the first freeze.
var timeout = must(time.ParseDuration(cmp.Or(os.Getenv("UNUM_TEST_WAIT"), "3s")))

func TestCheckpointsNeitherShortenNorPostponeAWait(t *testing.T) {
	if isolated(t) {
		s := start(t, "timed", timeout)
		s.disturb(func() { s.freeze(criu.Dumped, nil) })
	}
}

func TestAbandonedDumpsNeitherShortenNorPostponeAWait(t *testing.T) {
	if isolated(t) {
		s := start(t, "timed", timeout)
		s.disturb(func() { s.freeze(criu.Frozen, nil) })
	}
}

func TestMovesNeitherShortenNorPostponeAWait(t *testing.T) {
	if isolated(t) {
		s := start(t, "timed", timeout)
		s.disturb(func() { s.move(nil) })
	}
}

// After SIGSTOP and SIGCONT a thread is in restart_syscall, which no restored thread can continue.
func TestWaitsSurviveAfterJobControl(t *testing.T) {
	if isolated(t) {
		s := start(t, "stopped", timeout)
		unix.Kill(s.threads[0], unix.SIGSTOP)
		for _, tid := range s.threads {
			s.until("it has stopped", func() bool { return procinfo.StatOf(tid).State == 'T' || len(s.lines()) > 1 })
		}
		unix.Kill(s.threads[0], unix.SIGCONT)
		s.blocks()
		s.disturb(func() { s.move(nil) })
	}
}

func TestASignalDuringTheFreezeInterrupts(t *testing.T) {
	if !isolated(t) {
		return
	}
	s := start(t, "signalled", time.Hour)
	s.move(nil)
	s.blocks()
	s.freeze(criu.Dumped, nil)
	s.blocks()
	if lines := s.lines(); len(lines) > 1 {
		t.Fatalf("without a signal: %q", lines[1:])
	}
	s.move(func() {
		for _, tid := range s.threads {
			unix.Tgkill(s.threads[0], tid, unix.SIGURG)
		}
	})
	s.check()
}

func TestALaterCallKeepsItsOwnTimeout(t *testing.T) {
	if !isolated(t) {
		return
	}
	s := start(t, "again", timeout)
	time.Sleep(timeout / 3) // by that much the second call would end early
	s.freeze(criu.Dumped, func(*criu.Images, []Wait) {
		if pidfd, err := unix.PidfdOpen(s.threads[0], 0); err == nil {
			unix.Write(must(unix.PidfdGetfd(pidfd, wakeFD, 0)), []byte{0})
		}
	})
	s.until("both calls have returned", func() bool { return len(s.lines()) == 3 })
	if lines := s.lines(); lines[2] != "epoll_pwait ok" && lines[1] != "epoll_pwait ok" { // the first may time out on a slow machine
		t.Errorf("%q", lines[1:])
	}
}

func TestLiveVectorRegistersAreSeen(t *testing.T) {
	if !isolated(t) {
		return
	}
	s := start(t, "timed", time.Hour)
	if s.freeze(criu.Frozen, nil).Scalable {
		t.Error("threads that sleep have none")
	}
	if criu.ScalableVectors() > 0 {
		unix.Kill(s.threads[0], unix.SIGKILL)
		if s = start(t, "vectors", 0); !s.freeze(criu.Frozen, nil).Scalable {
			t.Error("a dump would lose them")
		}
	}
}

func TestTimeBeforeTheFreezeCounts(t *testing.T) {
	if !isolated(t) {
		return
	}
	// The waiter inherits one CPU, because a hypervisor makes the CPUs' clocks drift apart by minutes.
	var all, one unix.CPUSet
	runtime.LockOSThread()
	must(0, unix.SchedGetaffinity(0, &all))
	for cpu := 0; one.Count() == 0; cpu++ {
		if all.IsSet(cpu) {
			one.Set(cpu)
		}
	}
	must(0, unix.SchedSetaffinity(0, &one))
	s := start(t, "timed", time.Hour)
	s.must(unix.SchedSetaffinity(0, &all))
	runtime.UnlockOSThread()
	ran := map[int]time.Duration{}
	for _, tid := range s.threads {
		ran[tid] = lastRun(thread{s.threads[0], tid}.read("sched"))
	}

	const slept = time.Second
	time.Sleep(slept)
	if _, err := os.Stat("/proc/self/sched"); err != nil {
		testenv.Missing(t, "needs a kernel with /proc/PID/sched")
	}
	var clock time.Duration
	testenv.Await(t, "the scheduler's clock shows the sleep", func() bool {
		clock = schedulerClock(one) // 0 if the CPU is too busy
		return slices.ContainsFunc(s.threads, func(tid int) bool { return ran[tid] > 0 && clock-ran[tid] >= slept/2 })
	})
	s.freeze(criu.Dumped, func(_ *criu.Images, waits []Wait) {
		n := 0
		for _, w := range waits {
			if w.Left != 0 && slices.Contains(s.threads, w.TID) {
				n++
				if most := time.Hour - max(clock-ran[w.TID], 0)*9/10; time.Duration(w.Left) > most || time.Duration(w.Left) < time.Hour-patience {
					t.Errorf("call %d has %v left, want a little less than %v", w.Number, time.Duration(w.Left), most)
				}
			}
		}
		if want := len(s.threads) - 2; n != want { // all but ppoll and the absolute futex
			t.Errorf("%d calls have a deadline, want %d: %s", n, want, fmt.Sprint(waits))
		}
	})
}
