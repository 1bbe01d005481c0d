package agent

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	unumexec "github.com/unum-os/unum/exec"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/driver/process"
	"github.com/unum-os/unum/internal/job/proto"
)

// patient is a command line in the background.
type patient struct {
	*exec.Cmd
	t        *testing.T
	out, err screen
}

func startPatient(t *testing.T, c *exec.Cmd) *patient {
	t.Helper()
	p := &patient{Cmd: c, t: t}
	if c.Stderr = &p.err; c.Stdout == nil {
		c.Stdout = &p.out
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Process.Kill() })
	return p
}

// eventually is until for what takes seconds by design.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("never: %s", what)
		}
	}
}

func (p *patient) up() *patient {
	p.t.Helper()
	eventually(p.t, "the command starts", p.out.has("up\n"))
	return p
}

func (p *patient) says(text string) {
	p.t.Helper()
	eventually(p.t, text, func() bool { return p.err.has(text)() || p.ProcessState != nil || state(p.Process.Pid) == 'Z' })
	if !p.err.has(text)() {
		p.t.Fatalf("%v says %q, not %q", p.Args, &p.err, text)
	}
}

func (p *patient) ends(code int, out string) {
	p.t.Helper()
	defer time.AfterFunc(time.Minute, func() { p.Process.Kill() }).Stop()
	if p.Wait(); p.ProcessState.ExitCode() != code || p.out.String() != out {
		p.t.Errorf("%v: %v, %q, %q; want %d, %q", p.Args, p.ProcessState, &p.out, &p.err, code, out)
	}
}

const (
	// awaitGo prints "up", and waits for the file $0/go.
	awaitGo    = `echo up; until [ -e $0/go ]; do sleep 0.1; done; `
	waitsForN2 = "waiting for node n2"
)

func TestCommandsRideOutACut(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r, dir := newRig(t), t.TempDir()
	defer r.f.cut.Store(false)
	run := func(script string) *exec.Cmd {
		return r.cmd("run", "--patience", "1h", "--on", "n2", "sh", "-c", script, dir)
	}
	const size = 8 << 20
	got, want := sha256.New(), sha256.New()
	io.Copy(want, &pattern{n: size})
	c := run("{ " + awaitGo + "} >&2; cat")
	c.Stdin, c.Stdout = &pattern{n: size}, got
	copies := startPatient(t, c)
	copies.says("up")
	exits := startPatient(t, run(awaitGo+"echo done; exit 7")).up()
	signalled := startPatient(t, run(`trap 'echo one' USR1; trap 'exit 8' USR2; echo up; while :; do sleep 0.1; done`)).up()

	r.f.cut.Store(true)
	signalled.Process.Signal(unix.SIGUSR1)
	os.WriteFile(dir+"/go", nil, 0o644)
	late := startPatient(t, run("echo ran >>$0/late; cat $0/late"))
	for _, p := range []*patient{copies, exits, signalled, late} {
		p.says(waitsForN2)
	}
	r.f.cut.Store(false)

	if copies.ends(0, ""); !bytes.Equal(got.Sum(nil), want.Sum(nil)) {
		t.Error("the output differs from the input")
	}
	exits.ends(7, "up\ndone\n")
	late.ends(0, "ran\n")
	eventually(t, "the signal arrives", signalled.out.has("one"))
	signalled.Process.Signal(unix.SIGUSR2)
	signalled.ends(8, "up\none\n")
}

func TestCallersEndTheWait(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	defer r.f.cut.Store(false)
	args := []string{"run", "--patience", "1h", "sh", "-c", "echo up; exec sleep 1000"}
	early, late := startPatient(t, r.cmd(args...)).up(), startPatient(t, r.cmd(args...)).up()
	raw, keys, shown := r.terminal(args...)
	eventually(t, "the command starts", shown.has("up"))
	t.Setenv("UNUM_SOCKET", r.sock)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var captured screen
	library := unumexec.CommandContext(ctx, "sleep", "1000")
	library.Patience, library.Stderr, library.Waiting = new(time.Hour), &captured, func(string) { cancel() }
	if err := library.Start(); err != nil {
		t.Fatal(err)
	}

	r.f.cut.Store(true)
	early.Process.Signal(unix.SIGTERM)
	early.ends(143, "up\n")
	late.says(waitsForN2)
	late.Process.Signal(unix.SIGTERM)
	late.ends(143, "up\n")
	eventually(t, "the terminal shows the notice", shown.has(waitsForN2))
	keys.WriteString("\x03")
	eventually(t, "Ctrl-C ends the wait", shown.has("stopped waiting"))
	raw.Wait()
	if mode, err := unix.IoctlGetTermios(int(keys.Fd()), unix.TCGETS); err != nil || mode.Lflag&unix.ICANON == 0 {
		t.Errorf("the terminal is still raw: %v", err)
	}
	if err := library.Wait(); !errors.Is(err, context.Canceled) || captured.String() != "" {
		t.Errorf("package exec: %v, %q", err, &captured)
	}
	if n := len(r.mgrs[2].liveJobs()); n != 4 {
		t.Errorf("%d jobs run during the cut", n)
	}
	r.f.cut.Store(false)
	eventually(t, "the abandoned jobs are killed", func() bool { return r.mgrs[2].jobCount() == 0 })
}

func TestJobIsDeadWhenPatienceEnds(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	r := newRig(t)
	defer r.f.cut.Store(false)
	p := startPatient(t, r.cmd("run", "--patience", "7s", "sh", "-c", "echo up; exec sleep 1000")).up()
	j := r.only()
	r.f.cut.Store(true)
	p.ends(125, "up\n")
	if !closed(j.task.Done()) {
		t.Error("the job outlived its caller's wait")
	}
	p.says(waitsForN2)
	p.says("node n2 (host2) became unresponsive")
}

// dialer replaces an endpoint's Dial for proto.StreamJob.
type dialer struct {
	*endpoint
	offer func(net.Conn) (net.Conn, error)
}

func (d dialer) Dial(ctx context.Context, to ids.Node, service string) (net.Conn, error) {
	c, err := d.endpoint.Dial(ctx, to, service)
	if err != nil || service != proto.StreamJob {
		return c, err
	}
	return d.offer(c)
}

// severed breaks at its nth write, which is lost or not.
type severed struct {
	net.Conn
	left int
	lost bool
}

func (s *severed) Write(p []byte) (int, error) {
	if s.left--; s.left == 0 {
		defer s.Close()
		if s.lost {
			return len(p), nil
		}
	}
	return s.Conn.Write(p)
}

// TestOutageDuringTheStart breaks the connection before and after the launch and its confirmation.
func TestOutageDuringTheStart(t *testing.T) {
	r := newRig(t)
	var next atomic.Pointer[severed]
	r.links.RPC = dialer{r.f.get(1), func(c net.Conn) (net.Conn, error) {
		if s := next.Swap(nil); s != nil {
			s.Conn, c = c, s
		}
		return c, nil
	}}
	runs := filepath.Join(t.TempDir(), "runs")
	for i := range 4 {
		for code, command := range map[int][]string{7: {"sh", "-c", "printf x >>$0; exit 7", runs}, 127: {"/no/such"}} {
			next.Store(&severed{left: 1 + i/2, lost: i%2 == 0})
			startPatient(t, r.cmd(append([]string{"run", "--patience", "1h", "--on", "n2"}, command...)...)).ends(code, "")
		}
	}
	eventually(t, "the unconfirmed jobs end", func() bool { return r.mgrs[2].jobCount() == 0 })
	if b, _ := os.ReadFile(runs); string(b) != "xxxx" {
		t.Errorf("four commands ran %d times", len(b))
	}
}

func TestCommandsOutlastBothDaemons(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Jobs)
	dir, start, kill, unum := twoAlone(t)
	if err := socket.PublishPatience(dir+"/n1.sock", time.Hour); err != nil {
		t.Fatal(err)
	}
	defer process.KillShims(process.ShimSocket, dir+"/n2.sock")
	run := func(script string) *patient {
		return startPatient(t, unum("--patience", "1h", "sh", "-c", script, dir))
	}
	exits, stopped := run(awaitGo+"echo done; exit 7").up(), run(awaitGo+"exit 8").up()
	kill("n1", "n2")
	stopped.Process.Signal(unix.SIGSTOP)
	os.WriteFile(dir+"/go", nil, 0o644)
	late := run("echo new")
	exits.says("waiting for this machine's daemon")
	late.says("waiting for this machine's daemon")
	start("n1")
	start("n2")
	exits.ends(7, "up\ndone\n")
	late.ends(0, "new\n")
	stopped.Process.Signal(unix.SIGCONT)
	stopped.ends(8, "up\n")

	// A node that returns without the job ends the wait.
	lost := run("echo up; exec sleep 1000").up()
	kill("n2")
	if killed := process.KillShims(process.ShimSocket, dir+"/n2.sock"); len(killed) != 1 {
		t.Fatalf("killed %s", strings.Join(killed, ", "))
	}
	start("n2")
	lost.ends(125, "up\n")
	lost.says("no longer has job")
}

func TestLostCommandRestartsItsParent(t *testing.T) {
	for name, want := range map[string]bool{"gang": true, "frozen": true, "unaffected": false} {
		t.Run(name, func(t *testing.T) {
			q := newQueuedTask(t, "touch up; exec sleep 1000")
			q.until.Store(int64(clock.Now().Add(time.Hour)))
			q.silent.Store(name != "frozen") // the others never lapse
			if name == "gang" {
				q.Nodes = []ids.Node{2, 1}
			}
			q.links.LocalJobs = q.mgrs[2].LocalJobs()
			parent := q.start()
			p := startPatient(t, q.cmd("run", "--patience", "1h", "--on", "n1", "-e", "UNUM_JOB=41", "sh", "-c", "echo up; exec sleep 1000")).up()
			if name == "frozen" {
				q.silent.Store(true)
				eventually(t, "the parent's lease lapses", parent.lease.lapsed)
			}
			q.mgrs[1].liveJobs()[0].kill(proto.Killed("a test"))
			p.ends(125, "up\n")
			if dead := closed(parent.task.Done()); dead != want {
				t.Fatalf("the parent is dead: %v", dead)
			} else if dead {
				eventually(t, "it restarts", func() bool { return q.recorded().Incarnation == 2 })
			}
		})
	}
}
