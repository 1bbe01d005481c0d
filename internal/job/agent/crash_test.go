package agent

import (
	"bytes"
	"context"
	"crypto/sha256"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/home"
	"github.com/unum-os/unum/internal/job/proto"
)

// aloneEnv makes the test program one node's home and manager, which can be killed.
// It says which node, where, and the light binary.
const aloneEnv = "UNUM_TEST_ALONE"

// byFile is an endpoint whose nodes are processes that find each other in a directory.
type byFile struct {
	dir     string
	self    ids.Node
	streams map[string]func(context.Context, ids.Node, net.Conn)
}

type helloFile struct {
	From    ids.Node `cbor:"1,keyasint"`
	Service string   `cbor:"2,keyasint"`
}

func (e *byFile) path(n ids.Node) string { return filepath.Join(e.dir, n.String()+".rpc") }

func (e *byFile) Handle(string, func(context.Context, ids.Node, []byte, []byte) (any, []byte, error)) {
}

func (e *byFile) HandleStream(s string, h func(context.Context, ids.Node, net.Conn)) {
	e.streams[s] = h
}

func (e *byFile) Call(_ context.Context, to ids.Node, method string, _ any, _ []byte, _ any) ([]byte, error) {
	return nil, errs.E(errs.Unavailable, "call", to.String(), "no calls here")
}

func (e *byFile) Dial(_ context.Context, to ids.Node, service string) (net.Conn, error) {
	c, err := net.Dial("unix", e.path(to))
	if err != nil {
		return nil, errs.Wrap(err, "dial", to.String())
	}
	return c, (&proto.Conn{Conn: c}).Send(helloFile{e.self, service})
}

func (e *byFile) run(ctx context.Context) error {
	os.Remove(e.path(e.self))
	l, err := net.Listen("unix", e.path(e.self))
	for err == nil {
		var c net.Conn
		if c, err = l.Accept(); err == nil {
			go func() {
				defer c.Close()
				var h helloFile
				if (&proto.Conn{Conn: c}).Recv(&h) == nil {
					e.streams[h.Service](ctx, h.From, c)
				}
			}()
		}
	}
	return err
}

func alone() int {
	f := strings.Split(os.Getenv(aloneEnv), ":")
	n, err := ids.ParseNode(f[0])
	if err != nil {
		panic(err)
	}
	ctx := context.Background()
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	e := &byFile{dir: f[1], self: n, streams: map[string]func(context.Context, ids.Node, net.Conn){}}
	reg := &registry{next: ids.Job(time.Now().UnixMilli()), jobs: map[ids.Job]jobstate.Job{}}
	sock := filepath.Join(f[1], n.String()+".sock")
	m, err := NewManager(ManagerConfig{Self: n, RPC: e, Registry: reg, Log: log, Dir: filepath.Join(f[1], n.String()), Exe: f[2], Socket: sock})
	if err != nil {
		panic(err)
	}
	h := home.New(home.Config{Self: n, Here: noLocalJobs(), RPC: e, Registry: reg, Log: log, Resolve: ids.ParseNode, Members: func() []ids.Node { return nil }})
	s := socket.New(socket.Config{Path: sock, Log: log})
	calls := api.NewServer(0)
	s.HandleHTTP2(calls.Serve)
	h.Register(s)
	api.RegisterJobsServer(calls, h.API())
	m.Register(s)
	go m.Run(ctx)
	go e.run(ctx)
	panic(s.Run(ctx))
}

// running returns how many jobs the daemon at a socket says to run; -1 if it does not answer.
func running(sock string) (n int) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	c, err := api.Dial(ctx, sock)
	if err != nil {
		return -1
	}
	defer c.Close()
	l, err := c.Jobs.List(ctx, &api.ListJobsRequest{})
	for err == nil {
		var p *api.ListJobsResponse
		if p, err = l.Recv(); err == nil {
			n += len(p.Jobs)
		}
	}
	if err != io.EOF {
		return -1
	}
	return n
}

// twoAlone starts the daemons n1 and n2, whose sockets are in dir. unum makes a command typed on n1 that runs on n2.
func twoAlone(t *testing.T) (dir string, start func(string), kill func(...string), unum func(...string) *exec.Cmd) {
	testenv.Root(t, "jobs are started in namespaces of their own")
	dir, err := os.MkdirTemp("", "unum-alone-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	daemons := map[string]*exec.Cmd{}
	start = func(n string) {
		c := exec.Command(os.Args[0])
		c.Env, c.Stderr = append(os.Environ(), aloneEnv+"="+n+":"+dir+":"+unumBin), os.Stderr
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		daemons[n] = c
	}
	kill = func(ns ...string) {
		for _, n := range ns {
			daemons[n].Process.Kill()
		}
		for _, n := range ns {
			daemons[n].Wait()
		}
	}
	start("n1")
	start("n2")
	t.Cleanup(func() { kill("n1", "n2") })
	unum = func(args ...string) *exec.Cmd {
		c := exec.Command(unumBin, append([]string{"run", "--on", "n2"}, args...)...)
		c.Env, c.Dir = append(os.Environ(), "UNUM_SOCKET="+filepath.Join(dir, "n1.sock")), "/"
		return c
	}
	until(t, "both serve", func() bool { return unum("true").Run() == nil })
	return dir, start, kill, unum
}

// TestStoppedAlone: a command is stopped while no daemon runs on its node. Its command
// line hears of it from the next one, and goes on with it.
func TestStoppedAlone(t *testing.T) {
	_, start, kill, unum := twoAlone(t)
	dir := t.TempDir()
	c := unum("sh", "-c", `echo up; until [ -e "$0/go" ]; do sleep 0.02; done; echo >"$0/stops"; kill -TSTP $$; exit 7`, dir)
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as a shell's job: somebody can continue it
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	io.ReadFull(out, make([]byte, 3))
	kill("n2")
	os.WriteFile(filepath.Join(dir, "go"), nil, 0o644)
	until(t, "the command stops", func() bool { _, err := os.Stat(filepath.Join(dir, "stops")); return err == nil })
	start("n2")
	until(t, "its command line too", func() bool { return state(c.Process.Pid) == 'T' })
	c.Process.Signal(unix.SIGCONT)
	if c.Wait(); c.ProcessState.ExitCode() != 7 {
		t.Error(c.ProcessState)
	}
}

// TestDaemonsDie kills the daemons of an attached command's home and node in the midst
// of its streams, one after the other and both at once, as kill -9 does. The command
// goes on, and no byte is lost or comes twice.
func TestDaemonsDie(t *testing.T) {
	dir, start, kill, unum := twoAlone(t)
	const size, kills = 48 << 20, 9
	seed := testenv.Seed(t)
	rnd := rand.New(rand.NewPCG(seed, 0))
	c := unum("sh", "-c", "cat; echo the end >&2; exit 7")
	var stderr strings.Builder
	c.Stdin, c.Stderr = &pattern{n: size}, &stderr
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	got, want := sha256.New(), sha256.New()
	io.Copy(want, &pattern{n: size})
	const step = size / kills
	read := int64(0)
	for i := range kills {
		// Further apart than what is on its way: each time the streams have gone on.
		n, err := io.CopyN(got, out, int64(i*step+step/2+rnd.IntN(step/4))-read)
		if read += n; err != nil {
			t.Errorf("after %d kills and %d bytes: %v", i, read, err)
			break
		}
		ns := [][]string{{"n2"}, {"n1"}, {"n1", "n2"}}[i%3]
		kill(ns...)
		for _, n := range ns {
			start(n)
		}
		if i == 0 { // its record is new, and told by its jobs alone
			until(t, "the next daemon tells of the job", func() bool { return running(filepath.Join(dir, "n2.sock")) == 1 })
		}
	}
	n, _ := io.Copy(got, out)
	read += n
	c.Wait()
	if read != size || !bytes.Equal(got.Sum(nil), want.Sum(nil)) || c.ProcessState.ExitCode() != 7 || stderr.String() != "the end\n" {
		t.Errorf("seed %d: %d bytes of %d, the same: %v, %v, %q", seed, read, size, bytes.Equal(got.Sum(nil), want.Sum(nil)), c.ProcessState, stderr.String())
	}
}
