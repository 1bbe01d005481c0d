package doctor

import (
	"context"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"golang.org/x/sys/cpu"

	"github.com/unum-os/unum/internal/sys/daemon"
)

func (m *Machine) processor(context.Context) Finding {
	return Finding{Code: "processor", Severity: Info, OK: cpu.X86.HasAES || cpu.ARM64.HasAES,
		Text:   runtime.GOARCH + "; a running job moves only between processors with matching features",
		Effect: "the processor has no AES instructions, so encrypting the traffic between nodes costs more CPU time",
		Remedy: "in a virtual machine, pass the host's processor through (QEMU: -cpu host)"}
}

// distribution holds the variables of os-release(5).
type distribution map[string]string

func osRelease() distribution {
	b, _ := os.ReadFile("/etc/os-release")
	d := distribution{}
	for line := range strings.Lines(string(b)) {
		if name, value, ok := strings.Cut(strings.TrimSpace(line), "="); ok {
			d[name] = strings.Trim(value, `"'`)
		}
	}
	return d
}

// criuAdvice is criu with a remedy that works on this distribution.
func (m *Machine) criuAdvice(ctx context.Context) []Finding {
	fs := m.criu(ctx)
	_, err := os.Stat("/usr/share/keyrings/debian-archive-keyring.gpg")
	fs[0] = adviseCRIU(fs[0], osRelease(), err == nil)
	return fs
}

// adviseCRIU withdraws the offer of a private CRIU where no mirror of Debian can supply it.
func adviseCRIU(f Finding, dist distribution, debianKeys bool) Finding {
	if f.Mend == nil || debianKeys && dist["ID"] != "ubuntu" {
		return f
	}
	f.Mend, f.Remedy = nil, "install CRIU 4.2 or newer, from your distribution or from https://criu.org/Packages"
	return f
}

// service is about a daemon that runs on a machine with systemd.
func (m *Machine) service(ctx context.Context) []Finding {
	if _, err := os.Stat("/run/systemd/system"); err != nil || m.Pid <= 0 {
		return nil
	}
	f := Finding{Code: "service", Severity: Wanted, Text: "the daemon runs outside systemd's unit",
		Effect: "the node does not start after a reboot, nor after a crash, and other programs can starve it of CPU time and memory",
		Remedy: "install the Debian package, then sudo unum down && sudo unum up -d"}
	unit := daemon.UnitOf(m.Pid)
	if unit == "" {
		return []Finding{f}
	}
	ctx, cancel := context.WithTimeout(ctx, tryLimit)
	defer cancel()
	f.Text, f.Effect, f.Remedy = unit+" runs the daemon, and starts at boot", "the node does not start after a reboot", "sudo systemctl enable "+unit
	if f.OK = exec.CommandContext(ctx, "systemctl", "--quiet", "is-enabled", unit).Run() == nil; !f.OK {
		f.Text = unit + " runs the daemon, but is not enabled"
	}
	return []Finding{f}
}

// sbin is what root's PATH has and, on Debian, an ordinary user's lacks.
var sbin = []string{"/usr/local/sbin/", "/usr/sbin/", "/sbin/"}

// findTool looks in PATH and in sbin.
func findTool(name string) (path string, err error) {
	for _, dir := range append([]string{""}, sbin...) {
		if path, err = exec.LookPath(dir + name); err == nil {
			break
		}
	}
	return path, err
}
