package postcopy

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/job/migrate/criu"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// As in testdata/job.c.
const (
	jobBase  = 0x2000000000
	jobPID   = 7
	jobPages = 4096
	patience = time.Minute
)

func jobLayout() *Layout {
	run := func(from, to uint64) criu.Run {
		return criu.Run{Addr: jobBase + from*pageSize, Size: (to - from) * pageSize}
	}
	return lay([]process{newProcess(jobPID, []criu.Run{run(0, 45), run(45, jobPages)}, []criu.Run{run(992, 1024)})})
}

// player is a run of testdata/job.c.
type player struct {
	t    *testing.T
	cmd  *exec.Cmd
	in   io.Writer
	out  io.Reader
	said strings.Builder
}

func play(t *testing.T, exe string, args ...string) *player {
	limit := patience
	if args[0] == "source" { // it serves all subtests
		limit *= 20
	}
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	p := &player{t: t, cmd: exec.CommandContext(ctx, exe, args...)}
	p.cmd.SysProcAttr, p.cmd.Stderr = &syscall.SysProcAttr{Setpgid: true}, &p.said
	p.cmd.Cancel = func() error { return unix.Kill(-p.cmd.Process.Pid, unix.SIGKILL) }
	p.in, _ = p.cmd.StdinPipe()
	p.out, _ = p.cmd.StdoutPipe()
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		cancel()
		p.cmd.Wait()
	})
	p.hear()
	return p
}

func (p *player) tell() { p.in.Write([]byte{0}) }

func (p *player) hear() {
	p.t.Helper()
	if _, err := p.out.Read(make([]byte, 1)); err != nil {
		if err = p.cmd.Wait(); p.cmd.ProcessState.ExitCode() == 77 {
			testenv.Missing(p.t, "a kernel with userfaultfd")
		}
		p.t.Fatalf("%v: %s", err, &p.said)
	}
}

// end has it check all of its memory.
func (p *player) end() {
	p.t.Helper()
	if p.tell(); p.cmd.Wait() != nil {
		p.t.Fatalf("%v: %s", p.cmd.ProcessState, &p.said)
	}
}

// keeper does what the shim does.
type keeper struct {
	mu   sync.Mutex
	kept map[int]int
	all  int
}

func (k *keeper) Keep(id int, f *os.File) (err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.all++
	k.kept[id], err = unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	return err
}

func (k *keeper) Drop(id int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	unix.Close(k.kept[id])
	delete(k.kept, id)
}

// slow is a link that takes its time for each chunk.
type slow struct {
	net.Conn
	each time.Duration
}

func (s slow) Write(b []byte) (int, error) {
	time.Sleep(s.each)
	return s.Conn.Write(b)
}

// move is both nodes' sides of one.
type move struct {
	*Fetcher
	keeper *keeper
	socket string
	link   net.Conn // the old node's end
}

// processes finds the player by its socket among this process's children.
func (m *move) processes() map[int]int {
	pids := map[int]int{}
	for _, pid := range procinfo.Children(os.Getpid()) {
		if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); strings.Contains(string(args), m.socket) {
			pids = procinfo.Descendants(pid)
			pids[jobPID] = pid
		}
	}
	return pids
}

func begin(t *testing.T, source *player, each time.Duration) *move {
	m := &move{keeper: &keeper{kept: map[int]int{}}, socket: filepath.Join(t.TempDir(), "s")}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: m.socket})
	if err != nil {
		t.Fatal(err)
	}
	var conn net.Conn
	conn, m.link = net.Pipe()
	var wg sync.WaitGroup
	wg.Go(func() {
		defer m.link.Close()
		jobLayout().Serve(slow{m.link, each}, map[int]int{jobPID: source.cmd.Process.Pid})
	})
	m.Fetcher = Fetch(jobLayout(), l, conn, m.keeper, m.processes)
	t.Cleanup(func() {
		m.Close()
		wg.Wait()
		for id := range m.keeper.kept {
			m.keeper.Drop(id)
		}
	})
	return m
}

func (m *move) wait() <-chan error {
	done := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		done <- m.Wait(ctx)
	}()
	return done
}

func TestFetch(t *testing.T) {
	testenv.Root(t, "a userfaultfd that tells of forks")
	testenv.Program(t, "gcc")
	exe := filepath.Join(t.TempDir(), "job")
	if out, err := exec.Command("gcc", "-O1", "-pthread", "-o", exe, "testdata/job.c").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	source := play(t, exe, "source")

	// With seed 0 only that comes which is waited for, so that each change meets memory that has
	// not come. With the others the rest comes meanwhile.
	for i, what := range []string{"change", "change", "change", "change", "allocate", "allocate"} {
		seed := i % 4
		t.Run(fmt.Sprint(what, " ", seed), func(t *testing.T) {
			m := begin(t, source, time.Duration(seed)*time.Millisecond)
			p := play(t, exe, what, fmt.Sprint(seed), m.socket)
			if err := m.Ready(); err != nil {
				t.Fatal(err)
			}
			var done <-chan error
			if p.tell(); seed > 0 {
				done = m.wait()
			}
			if p.hear(); seed == 0 {
				done = m.wait()
			}
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			if m.Close(); len(m.keeper.kept) > 0 || i == 0 && m.keeper.all < 3 {
				t.Fatalf("of %d userfaultfds %d are still kept", m.keeper.all, len(m.keeper.kept))
			}
			p.end()
		})
	}

	for mode, when := range map[string]string{"wipe": "after the restore", "late": "right after a fork"} {
		t.Run("MADV_WIPEONFORK "+when, func(t *testing.T) {
			m := begin(t, source, 0)
			p := play(t, exe, mode, "0", m.socket)
			p.tell()
			p.hear()
			if err := <-m.wait(); err != nil {
				t.Fatal(err)
			}
			m.Close()
			p.end()
		})
	}

	t.Run("fork behind many faults", func(t *testing.T) {
		const threads = 300
		reads := func() int {
			b, err := os.ReadFile("/proc/self/io")
			if err != nil {
				testenv.Missing(t, "a kernel with I/O accounting")
			}
			return int(procinfo.Status(b).Number("syscr", 0))
		}
		m := begin(t, source, 0)
		p := play(t, exe, "crowd", fmt.Sprint(threads), m.socket)
		if err := m.Ready(); err != nil {
			t.Fatal(err)
		}
		reads() // may skip, so not under the lock
		m.mu.Lock()
		p.tell()
		fd := m.spaces[0].fd
		queued := func() bool { return fd.faults() == threads && fd.changing() }
		for end := time.Now().Add(patience); !queued() && time.Now().Before(end); {
			time.Sleep(time.Millisecond)
		}
		all, before := queued(), reads()
		m.mu.Unlock()
		p.hear()
		if n := reads() - before; !all || n > 20*threads {
			t.Errorf("%d reads for %d faults and a fork; all were queued: %v", n, threads, all)
		}
		if err := <-m.wait(); err != nil {
			t.Fatal(err)
		}
		m.Close()
		p.end()
	})

	t.Run("MADV_WIPEONFORK in a new process", func(t *testing.T) {
		m := begin(t, source, 0)
		play(t, exe, "wipe", "1", m.socket).tell()
		ctx, stop := m.Guard(t.Context())
		defer stop()
		select {
		case <-ctx.Done():
		case <-time.After(patience):
		}
		if err := context.Cause(ctx); err == nil || !strings.Contains(err.Error(), "--method straight") {
			t.Errorf("its child may get memory that it must not see: %v", err)
		}
	})

	t.Run("closed pages", func(t *testing.T) {
		pid := source.cmd.Process.Pid
		mem, err := os.Open(fmt.Sprintf("/proc/%d/mem", pid))
		if err != nil {
			t.Fatal(err)
		}
		defer mem.Close()
		_, err = mem.ReadAt(make([]byte, 1), int64(jobBase+900*pageSize))
		if got := Readable(map[int]int{jobPID: pid}); got != (err == nil) {
			t.Errorf("Readable is %v, and reading gives %v", got, err)
		}
		// As under proc_mem.force_override=ptrace. The guard pages of threads have no content to lose.
		strict := strings.NewReader("")
		m := begin(t, source, 0)
		guarded := play(t, exe, "guard", "0", m.socket)
		if readable(pid, strict) || !readable(guarded.cmd.Process.Pid, strict) {
			t.Error("want only the process whose closed pages have content to be unreadable")
		}
	})

	t.Run("late userfaultfd", func(t *testing.T) {
		m := begin(t, source, 0)
		done := m.wait()
		p := play(t, exe, "read", "0", m.socket)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		for range 2 {
			p.tell()
			p.hear()
		}
		p.end()
	})

	t.Run("lost source", func(t *testing.T) {
		m := begin(t, source, 0)
		p := play(t, exe, "read", "0", m.socket)
		p.tell()
		p.hear()
		m.link.Close()
		if err := <-m.wait(); err == nil {
			t.Fatal("all has come from a source that is lost")
		}
		m.Close() // as when the daemon dies: only the keeper is left
		p.tell()
		// It waits for its last page, which shows as a fault that nobody has heard.
		fds := []unix.PollFd{{Fd: int32(m.keeper.kept[1]), Events: unix.POLLIN}}
		n, err := 0, error(unix.EINTR)
		for err == unix.EINTR {
			n, err = unix.Poll(fds, int(patience.Milliseconds()))
		}
		e, err := uffd(fds[0].Fd).event()
		if n != 1 || err != nil || e.kind != eventFault || e.words[1] != jobBase+(jobPages-1)*pageSize {
			t.Errorf("it does not wait: %+v, %v", e, err)
		}
		p.cmd.Process.Kill()
		if p.cmd.Wait(); p.cmd.ProcessState.Exited() {
			t.Errorf("%v: %s", p.cmd.ProcessState, &p.said)
		}
	})
}
