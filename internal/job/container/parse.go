package container

import (
	"cmp"
	"math"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/unum-os/unum/internal/sys/signals"
)

// Device is a device of the node, or a directory of them, and its path in the container.
type Device struct{ Source, Target string }

// ParseDevice reads an element of Options.Devices.
func ParseDevice(text string) (Device, error) {
	parts := strings.Split(text, ":")
	if last := parts[len(parts)-1]; len(parts) > 1 && strings.Trim(last, "rwm") == "" {
		if !strings.Contains(last, "r") || !strings.Contains(last, "w") {
			return Device{}, invalid("device %.100q: access cannot be restricted, so the permissions must be rw or rwm", text)
		}
		parts = parts[:len(parts)-1]
	}
	d := Device{path.Clean(parts[0]), path.Clean(parts[len(parts)-1])}
	if len(parts) > 2 || !strings.HasPrefix(d.Source, "/dev/") || !isTarget(d.Target) {
		return d, invalid("invalid device %.100q: want /dev/SOURCE[:TARGET]", text)
	}
	return d, nil
}

func isTarget(p string) bool {
	return path.IsAbs(p) && path.Clean(p) != "/" && !strings.Contains(p, "\x00")
}

// Resources lists the names of the resource limits by their numbers.
var Resources = []string{"cpu", "fsize", "data", "stack", "core", "rss", "nproc", "nofile", "memlock", "as", "locks", "sigpending",
	"msgqueue", "nice", "rtprio", "rttime"}

// Ulimit is a resource limit.
type Ulimit struct {
	Resource   int
	Soft, Hard uint64
}

// ParseUlimit reads an element of Options.Ulimits.
func ParseUlimit(text string) (Ulimit, error) {
	name, values, _ := strings.Cut(text, "=")
	soft, hard, both := strings.Cut(values, ":")
	if !both {
		hard = soft
	}
	valid := true
	number := func(s string) uint64 {
		if s == "-1" {
			return math.MaxUint64
		}
		n, err := strconv.ParseUint(s, 10, 64)
		valid = valid && err == nil
		return n
	}
	u := Ulimit{slices.Index(Resources, name), number(soft), number(hard)}
	switch {
	case !valid || u.Resource < 0:
		return u, invalid("invalid ulimit %.100q: want NAME=SOFT[:HARD], as in nofile=1024:4096", text)
	case u.Soft > u.Hard:
		return u, invalid("invalid ulimit %.100q: the soft limit exceeds the hard one", text)
	}
	return u, nil
}

// ParseSignal reads Options.StopSignal. An empty text gives 0.
func ParseSignal(text string) (int, error) { return signals.Parse(cmp.Or(text, "0")) }

// Security is the meaning of Options.SecurityOptions.
type Security struct {
	NoNewPrivileges bool
	NoSeccomp       bool
	Unmasked        bool // all of /proc and /sys is visible
}

// Security interprets the security options.
func (o *Options) Security() (Security, error) {
	s := Security{NoSeccomp: o.Privileged, Unmasked: o.Privileged}
	for _, text := range o.SecurityOptions {
		switch strings.Replace(text, ":", "=", 1) {
		case "no-new-privileges", "no-new-privileges=true":
			s.NoNewPrivileges = true
		case "seccomp=unconfined":
			s.NoSeccomp = true
		case "systempaths=unconfined":
			s.Unmasked = true
		case "no-new-privileges=false", "seccomp=builtin", "apparmor=unconfined", "label=disable": // the defaults
		default:
			return s, invalid("unsupported security option %.100q: want no-new-privileges, label=disable, or seccomp, apparmor or systempaths =unconfined", text)
		}
	}
	return s, nil
}

// Sysctl is a kernel setting that belongs to a namespace.
type Sysctl struct{ Key, Value string }

// OfNetwork reports whether the setting belongs to the network namespace.
func (s Sysctl) OfNetwork() bool { return strings.HasPrefix(s.Key, "net.") }

// ParseSysctl reads an element of Options.Sysctls.
func ParseSysctl(text string) (Sysctl, error) {
	key, value, _ := strings.Cut(text, "=")
	s := Sysctl{key, value}
	ipc := []string{"kernel.msgmax", "kernel.msgmnb", "kernel.msgmni", "kernel.sem", "kernel.shmall", "kernel.shmmax", "kernel.shmmni",
		"kernel.shm_rmid_forced"}
	switch {
	case value == "" || !isName(key):
		return s, invalid("invalid sysctl %.100q: want KEY=VALUE", text)
	case !s.OfNetwork() && !strings.HasPrefix(key, "fs.mqueue.") && !slices.Contains(ipc, key):
		return s, invalid("the sysctl %.100s would affect the whole node", key)
	}
	return s, nil
}

// Host is a line of /etc/hosts.
type Host struct {
	Name    string
	Address netip.Addr
}

// ParseHost reads an element of Options.ExtraHosts.
func ParseHost(text string) (Host, error) {
	name, address, found := strings.Cut(text, "=")
	if !found {
		name, address, _ = strings.Cut(text, ":")
	}
	a, err := netip.ParseAddr(strings.Trim(address, "[]"))
	if err != nil || a.Zone() != "" || !isName(name) {
		return Host{}, invalid("invalid extra host %.100q: want NAME=ADDRESS", text)
	}
	return Host{name, a}, nil
}

// isName accepts letters, digits, dots, hyphens and underscores.
func isName(text string) bool {
	return text != "" && !strings.ContainsFunc(text, func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '.' || r == '-' || r == '_')
	})
}
