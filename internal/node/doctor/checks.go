package doctor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/member/health"
	"github.com/unum-os/unum/internal/sys/cgroup"
)

func (m *Machine) settings(context.Context) Finding {
	f := Finding{Code: "settings", Severity: Needed, OK: m.Settings == nil, Text: "the settings can be read", Effect: "the node does not start"}
	if m.Settings != nil {
		f.Text, f.Remedy, _ = strings.Cut(m.Settings.Error(), "\ntry: ")
		if f.Remedy == "" {
			f.Remedy = "correct the file; unum config --example prints an example"
		}
	}
	return f
}

func (m *Machine) root(context.Context) Finding {
	return Finding{Code: "root", Severity: Wanted, OK: os.Geteuid() == 0, Text: fmt.Sprintf("you are user %d", os.Geteuid()),
		Effect: "you can use a node here but not start one, and some checks below are incomplete", Remedy: "sudo unum doctor"}
}

func (m *Machine) fuse(context.Context) Finding {
	f := Finding{Code: "fuse", Severity: Needed, Text: "/dev/fuse can be opened", Effect: "the shared file system cannot be mounted: this machine cannot run a node"}
	d, err := os.OpenFile("/dev/fuse", os.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		d.Close()
		f.OK = true
		return f
	}
	f.Text = err.Error()
	switch {
	case errors.Is(err, os.ErrPermission) && os.Geteuid() != 0: // a node runs as root
		f.Severity, f.Effect, f.Remedy = Info, "only root can tell whether the shared file system can be mounted", "sudo unum doctor"
	case errors.Is(err, os.ErrPermission):
		f.Remedy = "in a container, run it with --device /dev/fuse"
	case errors.Is(err, os.ErrNotExist), errors.Is(err, syscall.ENXIO), errors.Is(err, syscall.ENODEV):
		f.Fix = [][]string{{"modprobe", "fuse"}}
	default:
		f.Remedy = "modprobe fuse, or install a kernel with FUSE"
	}
	return f
}

// timeout is about mounts that are made from now on.
func (m *Machine) timeout(context.Context) Finding {
	set := fusefs.RequestTimeout()
	f := Finding{Code: "fuse-timeout", Severity: Wanted, OK: set == nil, Text: "the kernel lets programs wait for file locks",
		Effect: "if a program waits that many seconds for a file lock, the kernel disconnects the shared file system for all programs, and the node stops",
		Remedy: "sysctl -w fs.fuse.default_request_timeout=0 fs.fuse.max_request_timeout=0, remove these settings from /etc/sysctl.d, and restart the node"}
	if !f.OK {
		f.Text = "the kernel sets a timeout on FUSE requests: " + strings.Join(set, ", ")
	}
	return f
}

// tryLimit bounds a program that a check starts, which else might hang.
const tryLimit = 10 * time.Second

func (m *Machine) namespaces(ctx context.Context) Finding {
	f := Finding{Code: "namespaces", Severity: Needed, OK: true, Text: "namespaces can be created", Effect: "commands cannot be started and the shared file system cannot be mounted: this machine cannot run a node",
		Remedy: "in a container, run it with --privileged"}
	ctx, cancel := context.WithTimeout(ctx, tryLimit)
	defer cancel()
	if err := m.TryJob(ctx); err != nil {
		f.OK, f.Text = false, fmt.Sprintf("this user may not create namespaces: %v", err)
		if os.Geteuid() != 0 { // said already, and no lack of the machine
			f.Severity, f.Remedy = Info, "sudo unum doctor"
			f.Effect = "cannot tell whether root can create them"
		}
	}
	return f
}

// jobControllers are those by which jobs are counted and found; either of the
// sets does.
var (
	wantV1 = []string{"cpuacct", "memory", "pids", "freezer"}
	wantV2 = []string{"memory", "pids"}
)

func (m *Machine) cgroups(context.Context) Finding {
	f := Finding{Code: "cgroups", Severity: Wanted, Effect: "jobs are not accounted for or limited, and processes that leave their session are not found"}
	all, err := cgroup.Hierarchies()
	if err != nil {
		f.Text = err.Error()
		return f
	}
	v1, v2 := hierarchies(all)
	var ctl []byte
	if v2 != "" {
		if ctl, err = os.ReadFile(filepath.Join(v2, "cgroup.controllers")); err != nil {
			f.Text = err.Error()
			return f
		}
	}
	f.OK, f.Text = judge(v1, v2, strings.Fields(string(ctl)))
	cmdline, _ := os.ReadFile("/proc/cmdline")
	known, _ := os.ReadFile("/proc/cgroups")
	switch {
	case f.OK:
	case memoryDisabled(string(cmdline), string(known)):
		f.Text += ": the kernel was started with its memory controller disabled"
		f.Effect = "memory is not accounted for, and jobs with a memory limit fail here"
		f.Remedy = "on a Raspberry Pi, add cgroup_enable=memory to the line in /boot/firmware/cmdline.txt; elsewhere, remove cgroup_disable=memory from the kernel's command line; then reboot"
	case v2 == "" && len(v1) == 0:
		f.Fix = [][]string{{"mount", "-t", "cgroup2", "none", "/sys/fs/cgroup"}}
	default:
		f.Remedy = "mount -t cgroup -o NAME none /sys/fs/cgroup/NAME for each one that is missing, or boot with systemd.unified_cgroup_hierarchy=1"
	}
	return f
}

// memoryDisabled reads /proc/cmdline and /proc/cgroups. Older Raspberry Pi kernels disable the controller without
// a parameter, and newer kernels may omit it from /proc/cgroups.
func memoryDisabled(cmdline, cgroups string) (disabled bool) {
	for line := range strings.Lines(cgroups) {
		if f := strings.Fields(line); len(f) == 4 && f[0] == "memory" {
			return f[3] == "0"
		}
	}
	for word := range strings.FieldsSeq(cmdline) {
		name, list, _ := strings.Cut(word, "=")
		if (name == "cgroup_disable" || name == "cgroup_enable") && slices.Contains(strings.Split(list, ","), "memory") {
			disabled = name == "cgroup_disable"
		}
	}
	return disabled
}

// hierarchies lists the controllers of version 1 that are mounted, and where
// version 2 is.
func hierarchies(all []cgroup.Hierarchy) (v1 []string, v2 string) {
	for _, h := range all {
		for _, c := range wantV1 {
			if h.Has(c) && !slices.Contains(v1, c) {
				v1 = append(v1, c)
			}
		}
		if h.Unified && v2 == "" {
			v2 = h.Mount
		}
	}
	return v1, v2
}

func judge(v1 []string, v2 string, controllers []string) (bool, string) {
	if len(v1) == 0 && v2 == "" {
		return false, "no control groups are mounted"
	}
	lack := func(want, have []string) []string {
		return slices.DeleteFunc(slices.Clone(want), func(c string) bool { return slices.Contains(have, c) })
	}
	l1, l2 := lack(wantV1, v1), lack(wantV2, controllers)
	switch {
	case len(l1) == 0:
		return true, "control groups version 1 with " + strings.Join(wantV1, ", ") + "; only version 2 keeps a job from taking the daemon's memory and CPU time"
	case len(l2) == 0 && v2 != "":
		return true, "control groups version 2 with " + strings.Join(wantV2, ", ")
	case len(v1) > 0:
		return false, "control groups version 1 lack " + strings.Join(l1, ", ")
	}
	return false, "control groups version 2 at " + v2 + " lack " + strings.Join(l2, ", ")
}

// maxOffset is how far clocks may be apart. Nothing decides by the time of day
// but certificates, which have a day of grace, and what people read: times of
// files and make.
const maxOffset = health.ClockApart

func (m *Machine) clock(context.Context) []Finding {
	f := Finding{Code: "clock", Severity: Wanted, Effect: "local files get other times than those in /unum, so make may rebuild too much or too little; if the clock is more than a day off, certificates are rejected",
		Remedy: "timedatectl set-ntp true, or apt-get install chrony"}
	var tx unix.Timex
	state, err := unix.Adjtimex(&tx)
	switch {
	case err != nil:
		f.Text = fmt.Sprintf("cannot tell whether the clock is synchronised: %v", err)
	case state == unix.TIME_ERROR || tx.Status&unix.STA_UNSYNC != 0:
		f.Text = "this machine's clock is not synchronised"
	default:
		f.OK, f.Text = true, fmt.Sprintf("the clock is synchronised, at most %v off", time.Duration(tx.Maxerror)*time.Microsecond)
	}
	out := []Finding{f}
	if m.Clocks != nil {
		out = append(out, m.offsets())
	}
	return out
}

func (m *Machine) offsets() Finding {
	f := Finding{Code: "clock-offset", Severity: Wanted, OK: true, Text: fmt.Sprintf("the clocks of %d other nodes agree with this one's", len(m.Clocks)),
		Effect: "local files get other times than those in /unum, so make may rebuild too much or too little", Remedy: "synchronise the clocks of these nodes: timedatectl set-ntp true"}
	var off []string
	for n, d := range m.Clocks {
		if d.Abs() > maxOffset {
			off = append(off, fmt.Sprintf("%s by %v", n, d.Round(time.Millisecond)))
		}
	}
	if len(off) > 0 {
		slices.Sort(off)
		f.OK, f.Text = false, "clocks differ from this one's: "+strings.Join(off, ", ")
	}
	return f
}

func (m *Machine) directory(context.Context) Finding {
	f := Finding{Code: "directory", Severity: Info, Text: m.Dir + " exists", Effect: "none: the first start creates it", OK: true}
	fi, err := os.Stat(m.Dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		f.OK, f.Text = false, m.Dir+" does not exist yet"
		// What the first start makes, with its rights.
		f.Fix = [][]string{{"mkdir", "-p", "-m", "711", m.Dir}, {"mkdir", "-p", m.LogDir}}
	case err != nil:
		f.OK, f.Severity, f.Text, f.Effect = false, Needed, err.Error(), "the node does not start"
		f.Remedy = "sudo unum doctor, or choose another directory with --dir"
	case !fi.IsDir():
		f.OK, f.Severity, f.Text, f.Effect = false, Needed, m.Dir+" is not a directory", "the node does not start"
		f.Remedy = "choose another directory with --dir, or dir in the settings"
	}
	return f
}

// existing is the directory, or the nearest one above it that exists.
func existing(dir string) string {
	for {
		if fi, err := os.Stat(dir); err == nil && fi.IsDir() || dir == "/" {
			return dir
		}
		dir = filepath.Dir(dir)
	}
}

func (m *Machine) port(ctx context.Context) Finding {
	port := m.Port
	if _, p, err := net.SplitHostPort(m.Addr); err == nil {
		port, _ = strconv.Atoi(p) // checked when the settings were read
	}
	f := Finding{Code: "port", Severity: Needed, OK: true, Effect: "the node does not start"}
	if m.Client {
		f.Text = "a client node needs no open port"
		return f
	}
	if _, p, err := net.SplitHostPort(m.DaemonAddr); err == nil && p == strconv.Itoa(port) {
		f.Text = fmt.Sprintf("TCP port %d is held by this machine's daemon, PID %d", port, m.Pid)
		return f
	}
	var lc net.ListenConfig
	l, err := lc.Listen(ctx, "tcp", ":"+strconv.Itoa(port))
	if err != nil {
		f.OK, f.Text = false, fmt.Sprintf("cannot listen on TCP port %d: %v", port, cause(err))
		f.Remedy = fmt.Sprintf("ss -ltnp 'sport = :%d' shows which process uses it; or choose another port with --addr HOST:PORT", port)
		if m.Pid > 0 && m.DaemonAddr == "" { // most probably it
			f.Severity, f.Text = Info, fmt.Sprintf("TCP port %d is in use; the daemon, PID %d, does not report whether it is the one using it", port, m.Pid)
		}
		return f
	}
	l.Close()
	f.Text = fmt.Sprintf("TCP port %d is free; it must be open between all nodes", port)
	return f
}

func cause(err error) error {
	var se *os.SyscallError
	if errors.As(err, &se) {
		return se.Err
	}
	return err
}

// wantFiles is room for a few thousand connections, open files and segments.
const wantFiles = 65536

func (m *Machine) files(context.Context) Finding {
	f := Finding{Code: "open-files", Severity: Wanted, Effect: "a node with many open files and connections runs out of descriptors",
		Remedy: fmt.Sprintf("ulimit -Hn %d before unum up, as root; the systemd unit sets its own", wantFiles)}
	var r unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &r); err != nil {
		f.Text = err.Error()
		return f
	}
	f.OK, f.Text = r.Max >= wantFiles, fmt.Sprintf("a process may have %d files open", r.Max)
	return f
}

// tools are needed by the lab only, with their packages in Debian.
func (m *Machine) tools(context.Context) []Finding {
	var out []Finding
	for _, t := range []struct{ code, name, pkg string }{
		{"lab-ip", "ip", "iproute2"},
		{"lab-tc", "nft", "nftables"}, // traffic control; scripts know this code from release 0502f17, whose labs used tc
		{"lab-mkfs.ext4", "mkfs.ext4", "e2fsprogs"},
		{"lab-nsenter", "nsenter", "util-linux"},
	} {
		f := Finding{Code: t.code, Severity: Wanted, Effect: "unum lab does not work; nodes do"}
		path, err := findTool(t.name)
		if f.OK = err == nil; f.OK {
			f.Text = path
		} else {
			f.Text = t.name + " is not installed"
			f.Remedy = "install " + t.pkg
			if _, err := exec.LookPath("apt-get"); err == nil {
				f.Remedy, f.Fix = "", [][]string{{"apt-get", "update", "-q"}, {"apt-get", "install", "-q", "-y", t.pkg}}
			}
		}
		out = append(out, f)
	}
	return out
}

func (m *Machine) daemon(context.Context) Finding {
	f := Finding{Code: "daemon", Severity: Needed, OK: m.Health == nil, Text: fmt.Sprintf("process %d is healthy", m.Pid)}
	switch {
	case m.Pid == 0 && m.Health == nil:
		f.Severity, f.OK = Info, false
		f.Text, f.Effect, f.Remedy = "no daemon is running on this machine", "the shared file system is not available on this machine", "unum up -d, if this machine is a node; otherwise unum up -d creates a new cluster, and unum join -d ADDR TOKEN joins an existing one"
		if _, err := os.Lstat(filepath.Join(m.Dir, "has-left")); err == nil { // package node says more
			f.Text, f.Remedy = "this machine has left its cluster", "unum join -d ADDR TOKEN, to rejoin it or join another cluster"
		}
		if socket.HasLeft() {
			f.Remedy = socket.RemedyLeft
		}
	case m.Health != nil:
		f.Text, f.Remedy, _ = strings.Cut(m.Health.Error(), "\ntry: ")
		f.Effect = "the shared file system may be unresponsive"
		if f.Remedy == "" {
			f.Remedy = "unum status"
		}
	}
	return f
}

func (m *Machine) people(context.Context) (out []Finding) {
	for _, text := range m.People {
		out = append(out, Finding{Code: "people", Severity: Info, Text: text, Remedy: "unum user map",
			Effect: "files and commands are mapped by name; a running job cannot move to a node where its user or primary group has a different ID"})
	}
	return out
}
