// Package guests runs tests on emulated Debian machines with the stock kernel, systemd and control
// groups of version 2: the Debian package on two, and the kernel's NFS client on one. make test-guests runs it.
package guests

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// image is the directory that mkimage has filled, and deb the package to install.
var image, deb = os.Getenv("UNUM_GUESTS"), os.Getenv("UNUM_DEB")

// debian describes the release in the image.
var debian = map[string]struct {
	kernel string
	ufw    bool     // the tests enable it
	doctor []string // what it says about the kernel
}{
	"12": {kernel: "6.1.", doctor: []string{"info    kernel-append-mappings"}},
	"13": {kernel: "6.12.", ufw: true, doctor: []string{"ok      kernel-append-mappings"}},
}[os.Getenv("UNUM_DEBIAN")]

// patience bounds each step. Emulation on a busy host is slow, so no test asserts a time.
const patience = 5 * time.Minute

// network is the guests' bridge. It has no route out.
const network = `hostname witness
ip link set lo up
ip link add br0 up type bridge
ip addr add 10.77.0.1/24 dev br0
for i in 1 2; do ip tuntap add tap$i mode tap; ip link set tap$i master br0 up; done
exec "$@"`

// TestMain runs the tests in namespaces of their own, which take guests and network along when they end.
func TestMain(m *testing.M) {
	if image == "" || os.Getpid() == 1 {
		os.Exit(m.Run())
	}
	cmd := exec.Command("unshare", append([]string{"--net", "--uts", "--pid", "--kill-child", "--mount-proc", "sh", "-ec", network, "-"}, os.Args...)...)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// privateRun hides the host's /run during a test. A test with a lab must not call it: labs register there, and the
// last one to end removes the mount points that all of them use.
func privateRun(t *testing.T) {
	output(t, exec.Command("mount", "-t", "tmpfs", "none", "/run"))
	t.Cleanup(func() { output(t, exec.Command("umount", "--lazy", "/run")) })
}

// guest is an emulated machine.
type guest struct {
	name string
	n    int
	dir  string // of its disk and console log
	qemu *os.Process
	off  chan struct{} // closed when QEMU has exited
}

func newGuest(t *testing.T, name string, n int) *guest {
	g := &guest{name: name, n: n, dir: t.TempDir()}
	if out, err := exec.Command("qemu-img", "create", "-q", "-f", "qcow2", "-F", "qcow2", "-b", image+"/base.qcow2", g.dir+"/disk").CombinedOutput(); err != nil {
		t.Fatalf("qemu-img: %v: %s", err, out)
	}
	t.Cleanup(func() {
		if g.qemu != nil {
			g.qemu.Kill()
			<-g.off
		}
	})
	return g
}

func (g *guest) addr() string { return fmt.Sprintf("10.77.0.1%d", g.n) }

// boot returns when the guest answers ssh.
func (g *guest) boot(t *testing.T) {
	t.Helper()
	cmd := exec.Command("qemu-system-x86_64", "-accel", "tcg,tb-size=256", "-cpu", "qemu64", "-m", "1024", "-nodefaults", "-display", "none",
		"-kernel", image+"/vmlinuz", "-initrd", image+"/initrd.img",
		"-append", fmt.Sprintf("root=/dev/vda ro quiet console=ttyS0 net.ifnames=0 mitigations=off module_blacklist=cfg80211 systemd.hostname=%s ip=%s:::255.255.255.0:%[1]s:eth0:off", g.name, g.addr()),
		"-drive", "file="+g.dir+"/disk,if=virtio", "-device", "virtio-rng-pci", "-serial", "file:"+g.dir+"/console",
		"-netdev", fmt.Sprintf("tap,id=n,ifname=tap%d,script=no,downscript=no", g.n),
		"-device", fmt.Sprintf("virtio-net-pci,netdev=n,mac=52:54:00:77:00:0%d", g.n))
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	// A guest's clock runs on while it waits for the host's CPU, and its leases last seconds.
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", cmd.Process.Pid), []byte("-5"), 0)
	off := make(chan struct{})
	g.qemu, g.off = cmd.Process, off
	go func() { cmd.Wait(); close(off) }()
	g.until(t, "test ! -e /run/nologin")
}

// powerOff shuts the guest down in good order.
func (g *guest) powerOff(t *testing.T) {
	t.Helper()
	g.run("systemctl poweroff") // the connection may end before the command does
	select {
	case <-g.off:
		os.Remove(g.dir + "/ssh")
	case <-time.After(patience):
		t.Fatalf("%s does not power off", g.name)
	}
}

// ssh returns the command that runs a shell script as root. All share one login session.
func (g *guest) ssh(ctx context.Context, script string) *exec.Cmd {
	args := []string{"-F", "none", "-i", image + "/key"}
	for _, o := range []string{"IdentitiesOnly=yes", "BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR",
		"ConnectTimeout=20", "ServerAliveInterval=10", "ServerAliveCountMax=30", "ControlMaster=auto", "ControlPersist=yes", "ControlPath=" + g.dir + "/ssh"} {
		args = append(args, "-o", o)
	}
	cmd := exec.CommandContext(ctx, "ssh", append(args, "root@"+g.addr(), script)...)
	cmd.WaitDelay = time.Second
	return cmd
}

// run runs a script, and returns all that it printed and its exit code.
func (g *guest) run(script string) (string, int) {
	select {
	case <-g.off:
		return g.name + " is off", -1
	default:
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := g.ssh(ctx, script)
	out, _ := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), cmd.ProcessState.ExitCode()
}

// expect runs a script that must exit with code and print all of words.
func (g *guest) expect(t *testing.T, script string, code int, words ...string) string {
	t.Helper()
	out, got := g.run(script)
	if got != code {
		t.Fatalf("%s: %s\nexit code %d, want %d:\n%s", g.name, script, got, code, out)
	}
	for _, w := range words {
		if !strings.Contains(out, w) {
			t.Errorf("%s: %s\ndoes not print %q:\n%s", g.name, script, w, out)
		}
	}
	return out
}

// must runs a script of which every command must succeed.
func (g *guest) must(t *testing.T, script string, words ...string) string {
	t.Helper()
	return g.expect(t, "set -e; "+script, 0, words...)
}

// until repeats a script until it succeeds.
func (g *guest) until(t *testing.T, script string) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(2 * time.Second) {
		out, code := g.run(script)
		if code == 0 {
			return
		}
		if code < 0 || time.Now().After(end) {
			t.Fatalf("%s: %s\nstill fails:\n%s", g.name, script, out)
		}
	}
}

// put copies a file of the host into the guest.
func (g *guest) put(t *testing.T, from, to string) {
	t.Helper()
	f, err := os.Open(from)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cmd := g.ssh(t.Context(), "cat > "+to)
	cmd.Stdin = f
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("copy %s: %v: %s", from, err, out)
	}
}

// report logs what helps to understand a failure.
func (g *guest) report(t *testing.T) {
	out, code := g.run("tail -n 25 /var/log/unum/unum.log; journalctl --no-pager -n 10 -u 'unum*' _PID=1")
	if code != 0 {
		console, _ := os.ReadFile(g.dir + "/console")
		out += "\n" + string(console[max(0, len(console)-6000):])
	}
	t.Logf("%s:\n%s", g.name, out)
}

// startWitness runs the third vote on the host, at the bridge's address. It ends with the test's namespaces.
func startWitness(t *testing.T, dir, door, token string) *os.Process {
	t.Helper()
	bin, err := filepath.Abs("../../bin/unum")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(bin, "witness", door, "-", "--config", "", "--dir", dir, "--addr", "10.77.0.1:7400")
	cmd.Stdin = strings.NewReader(token)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return cmd.Process
}
