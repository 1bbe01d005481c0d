package shim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A dry run gets a copy of the node's mount tree in which each writable file system is an overlay or read-only.
// The upper layers are in one tmpfs, which counts as the job's memory and ends with the job.

// localTypes are the file systems that get an overlay. That would wait for a remote one, and access it as root.
var localTypes = []string{"ext2", "ext3", "ext4", "xfs", "btrfs", "bcachefs", "f2fs", "jfs", "zfs", "tmpfs", "ramfs", "overlay"}

// kernelTypes hold no files, and the shim itself writes to them.
var kernelTypes = []string{"proc", "devpts", "cgroup", "cgroup2"}

// replacement is a detached mount, and where it belongs.
type replacement struct {
	procinfo.Mount
	fd int
}

// isolate protects the node's files from this thread. The shared file system stays as it is, for mountView.
func (sp *Spec) isolate() error {
	if !sp.Isolated {
		return nil
	}
	if err := isolateMounts(sp.View); err != nil {
		return fmt.Errorf("cannot protect the files outside %s from a dry run: %w", sp.View, err)
	}
	if sp.UID == 0 {
		return nil
	}
	// A set-ID program must not have its records, such as those of failed logins, discarded.
	return unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
}

func isolateMounts(shared string) error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil { // a later mount would be writable
		return os.NewSyscallError("mount", err)
	}
	mounts, err := replaceMounts(shared)
	sockets := cloneSockets(mounts)
	for _, r := range slices.Concat(sockets, mounts) {
		defer unix.Close(r.fd)
	}
	if err != nil {
		return err
	}
	if err := errors.Join(mountOver(&mounts[0].Mount, mounts[0].fd), unix.Fchdir(mounts[0].fd)); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return os.NewSyscallError("pivot_root", err)
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), unix.Chdir("/")); err != nil {
		return err
	}
	for _, r := range mounts[1:] {
		if err := mountOver(&r.Mount, r.fd); err != nil && !os.IsNotExist(err) {
			return err
		}
	}
	for _, r := range sockets {
		_ = mountOver(&r.Mount, r.fd) // its server may have ended
	}
	return nil
}

// replaceMounts returns a replacement for each visible mount, parents first. The caller closes them, even after an error.
func replaceMounts(shared string) (list []replacement, err error) {
	all, err := procinfo.Mounts("/proc/thread-self/mountinfo")
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(m *procinfo.Mount) bool { id, _ := mountID(m.Mountpoint); return id != m.ID })
	slices.SortFunc(all, func(a, b *procinfo.Mount) int { return strings.Compare(a.Mountpoint, b.Mountpoint) })
	id, _ := mountID(shared)
	tree := slices.IndexFunc(all, func(m *procinfo.Mount) bool { return m.ID == id })
	if tree < 0 || all[0].Mountpoint != "/" {
		return nil, fmt.Errorf("/ and %s must be mount points", shared)
	}
	layers, err := newTop()
	if err != nil {
		return nil, err
	}
	defer unix.Close(layers)
	for _, m := range all {
		r, err := replace(m, layers, sameDevice(m, all[tree]) || slices.Contains(kernelTypes, m.FSType))
		if err == nil {
			list = append(list, r)
		} else if err != unix.ENOENT || len(list) == 0 {
			return list, &os.PathError{Op: "mount", Path: m.Mountpoint, Err: err}
		}
	}
	return list, unix.Unmount(fdPath(layers, ""), unix.MNT_DETACH)
}

func getsOverlay(m *procinfo.Mount) bool {
	return slices.Contains(localTypes, m.FSType) && m.Mountpoint != "/dev" || m.Mountpoint == "/" || m.Mountpoint == "/tmp"
}

func replace(m *procinfo.Mount, layers int, unchanged bool) (replacement, error) {
	r := replacement{Mount: *m}
	lower, err := openExactly(m.Mountpoint)
	if err != nil {
		return r, err
	}
	defer unix.Close(lower)
	if !unchanged && !strings.HasPrefix(m.Options, "ro") {
		if getsOverlay(m) {
			if r.fd, err = overlay(lower, fdPath(layers, strconv.Itoa(m.ID))); err == nil {
				return r, nil
			} else if errors.Is(err, unix.ENODEV) {
				return r, errors.New("the kernel has no overlayfs")
			}
		}
		r.Options += ",ro"
	}
	r.fd, err = cloneMount(lower)
	return r, err
}

// openExactly refuses symbolic links, because a user may own part of the path.
func openExactly(path string) (int, error) {
	return unix.Openat2(unix.AT_FDCWD, path, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
}

func cloneMount(fd int) (int, error) {
	return unix.OpenTree(fd, "", unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_EMPTY_PATH)
}

// overlay returns a detached overlay of a directory, and creates its upper layer.
func overlay(lower int, upper string) (int, error) {
	if err := errors.Join(mkdirLike(upper, fdPath(lower, ".")), os.Mkdir(upper+".work", 0o700)); err != nil {
		return -1, err
	}
	fs, err := unix.Fsopen("overlay", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return -1, err
	}
	defer unix.Close(fs)
	// With these features, renaming copies no content, and all files are on one device.
	for _, o := range [][2]string{{"source", "dry-run"}, {"lowerdir", fdPath(lower, ".")}, {"upperdir", upper}, {"workdir", upper + ".work"},
		{"redirect_dir", "on"}, {"metacopy", "on"}, {"xino", "auto"}, {"index", "off"}} {
		if err := unix.FsconfigSetString(fs, o[0], o[1]); err != nil {
			return -1, err
		}
	}
	if err := unix.FsconfigCreate(fs); err != nil {
		return -1, err
	}
	return unix.Fsmount(fs, unix.FSMOUNT_CLOEXEC, 0)
}

// mkdirLike copies a directory's permissions and times, which an overlay's root takes from the upper layer.
func mkdirLike(dir, model string) error {
	const maxACL = 64 << 10 // bytes of any extended attribute
	var st unix.Stat_t
	if err := unix.Stat(model, &st); err != nil {
		return err
	}
	failed := errors.Join(unix.Mkdir(dir, 0o700), unix.Chown(dir, int(st.Uid), int(st.Gid)), unix.Chmod(dir, st.Mode&0o7777))
	acl := make([]byte, maxACL)
	for _, name := range []string{"system.posix_acl_access", "system.posix_acl_default"} {
		if n, err := unix.Getxattr(model, name, acl); err == nil {
			failed = errors.Join(failed, unix.Setxattr(dir, name, acl[:n], 0))
		} else if err != unix.ENODATA && err != unix.EOPNOTSUPP {
			return err
		}
	}
	return errors.Join(failed, unix.UtimesNano(dir, []unix.Timespec{st.Atim, st.Mtim}))
}

// maxSockets bounds the sockets that a dry run can reach. Each is a mount.
const maxSockets = 512

// cloneSockets returns mounts of the node's named sockets, such as a name service's or ssh-agent's, which refuse
// connections through an overlay. It follows no link, because that could lead to a file system that hangs.
func cloneSockets(mounts []replacement) (list []replacement) {
	table, _ := os.ReadFile("/proc/thread-self/net/unix") // without it, the command reports what it cannot reach
	seen := map[string]bool{}
	for line := range strings.Lines(string(table)) {
		_, path, named := strings.Cut(strings.TrimSuffix(line, "\n"), " /")
		if path = filepath.Clean("/" + path); strings.HasPrefix(path, "/var/run/") {
			path = strings.TrimPrefix(path, "/var")
		}
		remote := func(r replacement) bool {
			return strings.HasPrefix(path, r.Mountpoint+"/") && !getsOverlay(&r.Mount) && r.Mountpoint != "/dev"
		}
		if !named || seen[path] || len(list) == maxSockets || slices.ContainsFunc(mounts, remote) {
			continue
		}
		seen[path] = true
		if r, err := cloneSocket(path); err == nil {
			list = append(list, r)
		}
	}
	return list
}

func cloneSocket(path string) (r replacement, err error) {
	fd, err := openExactly(path)
	if err != nil {
		return r, err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if unix.Fstat(fd, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFSOCK {
		return r, unix.ENOTSOCK
	}
	r.Mountpoint, r.Options = path, "ro"
	r.fd, err = cloneMount(fd)
	return r, err
}
