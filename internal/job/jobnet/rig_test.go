package jobnet

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/netns"
)

const isolated = "UNUM_TEST_ISOLATED"

// TestMain runs the tests in a new network namespace, which stands for the node.
func TestMain(m *testing.M) {
	if os.Getenv(isolated) == "" {
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), isolated+"=1"), os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
		if cmd.Run(); cmd.ProcessState != nil {
			os.Exit(cmd.ProcessState.ExitCode())
		}
	}
	os.Exit(m.Run())
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// machine is a process in its own namespace, or the node if it has none.
type machine struct {
	t   *testing.T
	cmd *exec.Cmd
	ns  *netns.Namespace
}

func newMachine(t *testing.T) machine {
	cmd := exec.Command("cat")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	_, err := cmd.StdinPipe()
	must(t, err)
	must(t, cmd.Start())
	ns, err := netns.Of(cmd.Process.Pid)
	must(t, err)
	m := machine{t, cmd, ns}
	t.Cleanup(m.kill)
	return m
}

func (m machine) kill() {
	m.cmd.Process.Kill()
	m.cmd.Wait()
	m.ns.Close()
}

func (m machine) do(f func() error) error {
	if m.ns == nil {
		return f()
	}
	return m.ns.Do(f)
}

func (m machine) sh(script string) string {
	m.t.Helper()
	var out []byte
	if err := m.do(func() (err error) { out, err = exec.Command("sh", "-ec", script).CombinedOutput(); return }); err != nil {
		m.t.Fatalf("%s: %v: %s", script, err, out)
	}
	return string(out)
}

func (m machine) listen(addr string) (l net.Listener) {
	must(m.t, m.do(func() (err error) { l, err = net.Listen("tcp4", addr); return }))
	m.t.Cleanup(func() { l.Close() })
	return l
}

// serve tells each client its address.
func (m machine) serve(addr string) { go tellAddresses(m.listen(addr)) }

func tellAddresses(l net.Listener) {
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP)
		c.Close()
	}
}

func (m machine) dial(addr string, from int, limit time.Duration) (c net.Conn, err error) {
	err = m.do(func() (err error) {
		c, err = (&net.Dialer{Timeout: limit, LocalAddr: &net.TCPAddr{Port: from}}).Dial("tcp4", addr)
		return err
	})
	return c, err
}

func answer(c net.Conn, err error) string {
	if err != nil {
		return err.Error()
	}
	defer c.Close()
	b, _ := io.ReadAll(c)
	return string(b)
}

func (m machine) reaches(addr, as string) {
	m.t.Helper()
	if got := answer(m.dial(addr, 0, time.Minute)); got != as {
		m.t.Fatalf("%s sees %q, want %q", addr, got, as)
	}
}

// misses needs little patience: the kernel completes a handshake over veth pairs within the call.
func (m machine) misses(addr string, from int) {
	m.t.Helper()
	if c, err := m.dial(addr, from, 50*time.Millisecond); err == nil {
		c.Close()
		m.t.Errorf("%s is reachable from port %d", addr, from)
	}
}

// rig is a node between two networks. It is host 1 in each, and a neighbour that routes through it is host 2. All
// three serve port 2049.
type rig struct {
	*Host
	node, left, right machine
}

func newRig(t *testing.T) *rig {
	if os.Getenv(isolated) == "" {
		testenv.Missing(t, "needs root, for network namespaces")
	}
	testenv.Program(t, "ip")
	testenv.Program(t, "nft")
	must(t, setSysctl("ipv4/ip_forward", "0"))
	r := &rig{NewHost(Config{Log: slog.Default(), ResolvConf: filepath.Join(t.TempDir(), "resolv.conf")}), machine{t: t}, newMachine(t), newMachine(t)}
	for i, m := range []machine{r.left, r.right} {
		fill := strings.NewReplacer("NET", []string{"192.0.2", "198.51.100"}[i], "DEV", fmt.Sprint("up", i), "PID", fmt.Sprint(m.cmd.Process.Pid)).Replace
		r.node.sh(fill("ip link set lo up; ip link add name DEV type veth peer name e netns PID; ip addr add NET.1/24 dev DEV; ip link set dev DEV up"))
		m.sh(fill("ip addr add NET.2/24 dev e; ip link set dev e up; ip route add default via NET.1"))
		m.serve(":2049")
		r.node.reaches(fill("NET.2:2049"), fill("NET.1"))
	}
	r.node.serve(":2049")
	t.Cleanup(func() {
		r.node.sh("ip link del dev up0; ip link del dev up1")
		r.round()
	})
	return r
}

func (r *rig) round() {
	r.node.t.Helper()
	_, err := r.tend()
	must(r.node.t, err)
}

func (r *rig) job(spec jobstate.Network) (machine, *Network) {
	t := r.node.t
	m := newMachine(t)
	n, err := r.Create(1, m.cmd.Process.Pid, spec)
	must(t, err)
	t.Cleanup(n.Remove)
	must(t, n.Raise())
	return m, n
}

// restart replaces the daemon.
func (r *rig) restart(m machine, n *Network) *Network {
	n.Close()
	old := r.Host
	r.Host = NewHost(r.cfg)
	r.Serve(old.peers, old.names, nil)
	n, err := r.Recover(n.job, m.cmd.Process.Pid, *n.Spec())
	must(m.t, err)
	m.t.Cleanup(n.Remove)
	return n
}

func (r *rig) settings() string {
	return r.node.sh("ip rule; ip -4 route show table all | sed 's/linkdown //'; nft list ruleset; grep . /proc/sys/net/ipv4/conf/*/forwarding || true")
}
