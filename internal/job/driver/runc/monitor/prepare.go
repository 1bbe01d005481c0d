package monitor

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/job/shim"
)

// preparation collects what runc is to bind into the container.
type preparation struct {
	*monitor
	binds []mounts.Staged
	first idmap.IDs // the user of the first process
}

// prepare does all that precedes runc.
func (m *monitor) prepare() (result Prepared, err error) {
	p := &preparation{monitor: m}
	identify := func() (err error) {
		if result.User, result.Home, err = m.firstUser(); m.Mounts != nil {
			m.Mounts.Account = result.User
		}
		p.first = result.User
		return err
	}
	for _, step := range []func() error{mountBundle, m.mountRoot, identify, m.tuneNetwork, p.addDevices, p.addSysfs, p.addNameFiles,
		p.addShared, p.addMounts, p.addSecrets, p.addEngineSocket, protectCgroups} {
		if err := step(); err != nil {
			return result, err
		}
	}
	result.Binds = p.binds
	return result, nil
}

func (p *preparation) bind(source, target string) {
	p.binds = append(p.binds, mounts.Staged{Path: source, Target: target})
}

func mountNew(kind, dir string, flags uintptr) error {
	err := cmp.Or(os.MkdirAll(dir, 0o755), unix.Mount(kind, dir, kind, flags, "mode=755"))
	if err != nil {
		return &fs.PathError{Op: "mount", Path: dir, Err: err}
	}
	return nil
}

func restrict(dir string, attributes uint64) error {
	if err := unix.MountSetattr(unix.AT_FDCWD, dir, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: attributes}); err != nil {
		return &fs.PathError{Op: "restrict the mount", Path: dir, Err: err}
	}
	return nil
}

func mountBundle() error { return mountNew("tmpfs", bundle, unix.MS_NOSUID) }

// protectCgroups keeps runc from moving the container out of the job's cgroup.
func protectCgroups() error { return restrict("/sys", unix.MOUNT_ATTR_RDONLY) }

// addDevices creates the standard devices, because those that runc creates in a nodev /dev would not work.
// In a user namespace, runc binds the node's.
func (p *preparation) addDevices() error {
	if p.HasUserNamespace() {
		return nil
	}
	for name, number := range map[string][2]uint32{"null": {1, 3}, "zero": {1, 5}, "full": {1, 7}, "random": {1, 8}, "urandom": {1, 9}, "tty": {5, 0}} {
		node := bundle + "/" + name
		if err := cmp.Or(unix.Mknod(node, unix.S_IFCHR, int(unix.Mkdev(number[0], number[1]))), unix.Chmod(node, 0o666)); err == unix.EPERM {
			return nil // the whole node is in one
		} else if err != nil {
			return &fs.PathError{Op: "create", Path: "/dev/" + name, Err: err}
		}
		p.bind(node, "/dev/"+name)
	}
	return nil
}

// addSysfs shows the container its own network interfaces. In a user namespace, runc could only bind the node's.
func (p *preparation) addSysfs() error {
	if !p.HasUserNamespace() || !p.PrivateNetwork {
		return nil
	}
	const dir, flags = bundle + "/sys", unix.MS_RDONLY | unix.MS_NOSUID | unix.MS_NODEV | unix.MS_NOEXEC
	if err := cmp.Or(os.Mkdir(dir, 0o755), unix.Mount("sysfs", dir, "sysfs", flags, "")); err != nil {
		return &fs.PathError{Op: "mount", Path: "/sys", Err: err}
	}
	p.bind(dir, "/sys")
	return nil
}

func (p *preparation) addShared() error {
	if p.Shared == "" {
		return nil
	}
	const dir = bundle + "/shared"
	if err := cmp.Or(os.Mkdir(dir, 0o755), unix.Mount(p.Shared, dir, "", unix.MS_BIND|unix.MS_REC, "")); err != nil {
		return &fs.PathError{Op: "mount", Path: p.Shared, Err: err}
	}
	p.bind(dir, path.Clean(jobapi.Tree))
	return restrict(dir, unix.MOUNT_ATTR_NODEV)
}

func (p *preparation) addMounts() error {
	const dir = bundle + "/mounts"
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	staged, err := p.Mounts.Stage(p.root, dir)
	p.binds = append(p.binds, staged...)
	for _, s := range staged {
		err = cmp.Or(err, p.restrictDevices(s))
	}
	return err
}

// restrictDevices keeps a mount of the node's /dev from giving the container other devices than those that it names.
func (p *preparation) restrictDevices(s mounts.Staged) error {
	i := slices.IndexFunc(p.Mounts.List, func(m jobstate.Mount) bool { return m.Target == s.Target })
	switch source := p.Mounts.List[i].Source; {
	case p.Options.Privileged, !mounts.Within(source, "/dev"):
		return nil
	case source == "/dev", mounts.Within(source, "/dev/shm"), mounts.Within(source, "/dev/hugepages"):
		return restrict(s.Path, unix.MOUNT_ATTR_NODEV)
	}
	return restrict(s.Path, unix.MOUNT_ATTR_RDONLY) // its devices can still be written
}

// secretFiles returns a file for every secret.
func (p *preparation) secretFiles() []container.SecretFile {
	files := slices.Clone(p.Options.SecretFiles)
	for _, name := range slices.Sorted(maps.Keys(p.Secrets)) {
		if slices.ContainsFunc(files, func(f container.SecretFile) bool { return f.Secret == name }) {
			continue
		}
		f := container.SecretFile{Secret: name, Target: "/run/secrets/" + name}
		if !p.Options.Confined {
			f.UID, f.GID, f.Mode = shim.SecretPermissions(p.User, true)
		}
		files = append(files, f)
	}
	return files
}

// addSecrets keeps the secrets in memory that is never swapped out.
func (p *preparation) addSecrets() error {
	const dir = bundle + "/secrets"
	if err := mountNew("ramfs", dir, unix.MS_NOSUID|unix.MS_NODEV); err != nil {
		return err
	}
	for i, f := range p.secretFiles() {
		value, ok := p.Secrets[f.Secret]
		if !ok {
			return fmt.Errorf("the job has no secret %q", f.Secret)
		}
		if err := p.addFile(fmt.Sprint(dir, "/", i), f.Target, value, f.UID, f.GID, cmp.Or(f.Mode, 0o444)); err != nil {
			return err
		}
	}
	return restrict(dir, unix.MOUNT_ATTR_RDONLY)
}

func (p *preparation) addFile(source, target string, content []byte, uid, gid, mode uint32) error {
	uid, gid = p.mapping().Of(uid, gid)
	p.bind(source, target)
	return cmp.Or(os.WriteFile(source, content, 0o600), os.Chown(source, int(uid), int(gid)), unix.Chmod(source, mode))
}

// addNameFiles keeps the files on disk, where a container that shares the network finds them. It must see their changes:
// a VPN client names its own resolver there.
func (p *preparation) addNameFiles() error {
	for name, text := range map[string]string{"hostname": p.Options.Hostname + "\n", "resolv.conf": p.Resolver, "hosts": p.Hosts} {
		file, staged := cmp.Or(p.NamesFrom, p.Dir)+"/"+name, bundle+"/"+name
		if p.NamesFrom == "" {
			_ = os.Remove(file) // that of a kept layer's last run
			uid, gid := p.mapping().Of(0, 0)
			if err := cmp.Or(os.WriteFile(file, []byte(text), 0o600), os.Chown(file, int(uid), int(gid)), unix.Chmod(file, 0o644)); err != nil {
				return err
			}
		}
		if err := cmp.Or(os.WriteFile(staged, nil, 0o600), unix.Mount(file, staged, "", unix.MS_BIND, "")); err != nil {
			return &fs.PathError{Op: "mount", Path: "/etc/" + name, Err: err}
		}
		if err := restrict(staged, unix.MOUNT_ATTR_NOSUID); err != nil {
			return err
		}
		p.bind(staged, "/etc/"+name)
	}
	if p.MoreHosts == "" {
		return nil
	}
	return p.followHosts(bundle + "/hosts")
}

// tuneNetwork applies Docker's settings and the container's to a private network, which runc takes for the node's.
func (m *monitor) tuneNetwork() error {
	if !m.PrivateNetwork {
		return nil
	}
	var defaults []string
	if m.NamesFrom == "" { // otherwise they would undo the settings of the network's owner
		defaults = []string{"net.ipv4.ip_unprivileged_port_start=0"}
		// Subordinate IDs lie above Docker's range, which is the widest that older kernels accept.
		if os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 4294967294"), 0) != nil {
			defaults = append(defaults, "net.ipv4.ping_group_range=0 2147483647")
		}
	}
	all, err := container.ParseAll(append(defaults, m.Options.Sysctls...), container.ParseSysctl)
	for _, s := range all {
		if !s.OfNetwork() {
			continue
		}
		if err := os.WriteFile("/proc/sys/"+strings.ReplaceAll(s.Key, ".", "/"), []byte(s.Value), 0); err != nil {
			return fmt.Errorf("set the sysctl %s: %w", s.Key, errors.Unwrap(err))
		}
	}
	return err
}
