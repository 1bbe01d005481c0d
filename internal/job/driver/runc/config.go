package runc

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/moby/profiles/seccomp"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/driver/runc/monitor"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/job/shim"
)

// defaultShm is Docker's size of /dev/shm, in bytes.
const defaultShm = 64 << 20

// maxGroups is how many single IDs are sure to fit into the kernel's map, which is one page of text.
const maxGroups = 170

// initPath is where a container finds its init.
const initPath = "/dev/init"

// config returns runc's configuration. The container stays in the job's network namespace.
func (c *plan) config(prepared *monitor.Prepared) (*specs.Spec, error) {
	security, err := c.Options.Security()
	if err != nil {
		return nil, err
	}
	s := &specs.Spec{Version: "1.0.2", Hostname: c.Options.Hostname, Process: c.process(prepared), Mounts: c.mounts(prepared.Binds),
		Root: &specs.Root{Path: monitor.Rootfs, Readonly: c.Options.ReadOnly},
		Linux: &specs.Linux{Sysctl: map[string]string{}, Namespaces: []specs.LinuxNamespace{{Type: specs.PIDNamespace},
			{Type: specs.MountNamespace}, {Type: specs.UTSNamespace}, {Type: specs.IPCNamespace}, {Type: specs.CgroupNamespace}}}}
	if p := s.Process; !utf8.ValidString(strings.Join(slices.Concat(p.Args, p.Env, []string{p.Cwd}), " ")) {
		return nil, errors.New("its command, variables and directory must be UTF-8")
	}
	s.Process.NoNewPrivileges = security.NoNewPrivileges || c.SingleUser()
	for _, text := range c.Options.Sysctls {
		if sysctl, _ := container.ParseSysctl(text); !sysctl.OfNetwork() {
			s.Linux.Sysctl[sysctl.Key] = sysctl.Value
		}
	}
	if c.HasUserNamespace() {
		s.Linux.Namespaces = append(s.Linux.Namespaces, specs.LinuxNamespace{Type: specs.UserNamespace})
		s.Linux.UIDMappings, s.Linux.GIDMappings = c.idMaps()
		if len(s.Linux.GIDMappings) > maxGroups {
			return nil, fmt.Errorf("its user must have fewer than %d groups, unless it is confined", maxGroups)
		}
	}
	if c.Options.Privileged {
		s.Linux.Devices = nodeDevices()
	} else if c.SingleUser() && !c.Options.Confined { // like any job of that user, who cannot ask for devices
		s.Linux.Devices = slices.DeleteFunc(nodeDevices(), c.deniesUser)
	}
	if !security.Unmasked {
		s.Linux.ReadonlyPaths = []string{"/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"}
		s.Linux.MaskedPaths = []string{"/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys", "/proc/latency_stats",
			"/proc/sched_debug", "/proc/scsi", "/proc/timer_list", "/proc/timer_stats", "/sys/devices/virtual/powercap", "/sys/firmware"}
	}
	if !security.NoSeccomp {
		s.Linux.Seccomp, err = seccomp.GetDefaultProfile(s)
	}
	return s, err
}

func (c *plan) process(prepared *monitor.Prepared) *specs.Process {
	who := prepared.User
	p := &specs.Process{Terminal: c.Options.TTY, Cwd: cmp.Or(string(c.program.Cwd), "/"), Rlimits: c.rlimits, OOMScoreAdj: new(0),
		User: specs.User{UID: who.UID, GID: who.GID, AdditionalGids: who.Groups}, Capabilities: &specs.LinuxCapabilities{},
		Env: []string{"HOSTNAME=" + c.Options.Hostname, "HOME=" + prepared.Home}}
	if !c.SingleUser() { // a process that is not the container's root loses all but the bounding set at execve
		p.Capabilities = &specs.LinuxCapabilities{Bounding: c.capabilities, Permitted: c.capabilities, Effective: c.capabilities}
	}
	if c.init != "" {
		p.Args = []string{initPath, "--"}
	}
	for _, arg := range c.program.Argv {
		p.Args = append(p.Args, string(arg))
	}
	if p.Terminal {
		p.Env = append(p.Env, "TERM=xterm")
	}
	for _, e := range c.program.Env { // of two with one name, the later counts
		if name, _, _ := strings.Cut(string(e), "="); name != "HOME" && name != "UNUM_SOCKET" && name != "SYSTEMCTL_FORCE_BUS" {
			p.Env = append(p.Env, string(e))
		}
	}
	return p
}

func (c *plan) idMaps() (users, groups []specs.LinuxIDMapping) {
	type span = specs.LinuxIDMapping
	if !c.SingleUser() {
		others := span{ContainerID: 1, HostID: c.Subordinate.First, Size: c.Subordinate.Count}
		return []span{{HostID: c.User.UID, Size: 1}, others}, []span{{HostID: c.User.GID, Size: 1}, others}
	}
	// Only runc is root here. It looks up even numeric groups by name in the container's /etc/group, so no group but the
	// user's may be mapped.
	spare := span{HostID: container.Spare, Size: 1}
	users = []span{spare, {ContainerID: c.User.UID, HostID: c.User.UID, Size: 1}}
	if shim.PulledByRoot(c.Image) { // runc creates mount points in it
		users[0].HostID = 0
	}
	own := c.ownGroups()
	if own[0] != 0 {
		groups = []span{spare}
	}
	for _, gid := range own {
		groups = append(groups, span{ContainerID: gid, HostID: gid, Size: 1})
	}
	return users, groups
}

// ownGroups returns all groups of the job's user, sorted.
func (c *plan) ownGroups() []uint32 {
	return slices.Compact(slices.Sorted(slices.Values(append([]uint32{c.User.GID}, c.User.Groups...))))
}

// deniesUser reports whether the mode of a device gives the job's user no access.
func (c *plan) deniesUser(d specs.LinuxDevice) bool {
	return *d.UID != c.User.UID && !slices.Contains(c.ownGroups(), *d.GID) && *d.FileMode&0o006 == 0
}

func bind(source, target string, options ...string) specs.Mount {
	return specs.Mount{Type: "bind", Source: source, Destination: target, Options: append(options, "rbind")}
}

func special(kind, target, options string) specs.Mount {
	return specs.Mount{Type: kind, Source: kind, Destination: target, Options: strings.Split(options, ",")}
}

func (c *plan) systemMounts() []specs.Mount {
	const inert = "nosuid,nodev,noexec"
	dev, sys := special("tmpfs", "/dev", "nosuid,nodev,mode=755,size=64m"), special("sysfs", "/sys", inert+",ro")
	if c.Options.Privileged {
		dev, sys = special("tmpfs", "/dev", "nosuid,mode=755,size=64m"), special("sysfs", "/sys", inert)
	} else if c.HasUserNamespace() { // only the owner of the network may mount a new one; the monitor's is read-only
		sys = bind("/sys", "/sys")
	}
	shm := special("tmpfs", "/dev/shm", inert+",mode=1777")
	if c.Options.Confined || c.Options.ShmSize > 0 {
		shm.Options = append(shm.Options, fmt.Sprint("size=", cmp.Or(c.Options.ShmSize, defaultShm)))
	}
	pts := special("devpts", "/dev/pts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620")
	if !c.SingleUser() {
		pts.Options = append(pts.Options, "gid=5")
	}
	return []specs.Mount{special("proc", "/proc", inert), dev, sys, shm, special("cgroup", "/sys/fs/cgroup", inert+",ro"),
		pts, special("mqueue", "/dev/mqueue", inert)}
}

// mounts returns the container's mounts with parents first. Of two with one target, the later replaces the earlier.
func (c *plan) mounts(staged []mounts.Staged) []specs.Mount {
	all := c.systemMounts()
	if c.init != "" {
		all = append(all, bind(c.init, initPath, "ro", "nosuid", "nodev"))
	}
	for _, m := range staged {
		all = append(all, bind(m.Path, m.Target))
	}
	for _, d := range c.devices {
		all = append(all, bind(d.Source, d.Target, "ro")) // that prevents mknod in a directory, but no I/O
	}
	slices.Reverse(all)
	slices.SortStableFunc(all, func(a, b specs.Mount) int { return strings.Compare(a.Destination, b.Destination) })
	all = slices.CompactFunc(all, func(a, b specs.Mount) bool { return a.Destination == b.Destination })
	// The kernel does not mount cgroup v2 directly over itself, as in the node's /sys. runc would then leave the
	// directory empty, and programs would not see their limits.
	if i := slices.IndexFunc(all, func(m specs.Mount) bool { return m.Type == "cgroup" }); i >= 0 && c.HasUserNamespace() {
		all = slices.Insert(all, i, special("tmpfs", all[i].Destination, "nosuid,nodev,noexec,size=4k"))
	}
	return all
}

// nodeDevices lists the devices that a container can have.
func nodeDevices() (list []specs.LinuxDevice) {
	filepath.WalkDir("/dev", func(path string, e fs.DirEntry, err error) error {
		var st unix.Stat_t
		switch {
		case err != nil, path == "/dev/console", path == "/dev/ptmx":
		case unix.Lstat(path, &st) != nil:
		case e.IsDir() && (st.Mode&unix.S_IXOTH == 0 || path == "/dev/pts" || path == "/dev/shm" || path == "/dev/mqueue"):
			return fs.SkipDir
		case e.Type()&fs.ModeDevice != 0:
			kind := "b"
			if e.Type()&fs.ModeCharDevice != 0 {
				kind = "c"
			}
			list = append(list, specs.LinuxDevice{Path: path, Type: kind, Major: int64(unix.Major(st.Rdev)), Minor: int64(unix.Minor(st.Rdev)),
				FileMode: new(fs.FileMode(st.Mode).Perm()), UID: &st.Uid, GID: &st.Gid})
		}
		return nil
	})
	return list
}
