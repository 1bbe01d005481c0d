package shim

import (
	"errors"
	"io"
	"os"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// maxAccounts bounds /etc/passwd and /etc/group of a job's home, in bytes.
const maxAccounts = 16 << 20

// etc is the /etc of a job's root.
type etc struct {
	root    int
	scratch int // a directory for the texts that cover its files
}

// renumber covers a file of accounts with one that has this node's numbers in its third and fourth field.
// Else a name would lead to the number that somebody else has here.
func (e etc) renumber(name string, third, fourth map[uint32]uint32) error {
	if len(third)+len(fourth) == 0 {
		return nil
	}
	return e.cover(name, func(path string) (string, error) {
		theirs, err := os.Open(path)
		if os.IsPermission(err) { // it names nobody to the job
			return "", nil
		} else if err != nil {
			return "", err
		}
		defer theirs.Close()
		was, err := io.ReadAll(io.LimitReader(theirs, maxAccounts))
		if text := renumbered(string(was), third, fourth); text != string(was) {
			return text, err
		}
		return "", err
	})
}

// resolver gives the root this node's way to find machines by name. Images leave that to who runs them.
func (e etc) resolver(hosts string) (err error) {
	for _, name := range []string{"hosts", "resolv.conf"} {
		if st, missing := os.Stat(hosts); name == "hosts" && missing == nil && st.Size() > 0 {
			err = withEtc(e.root, name, func(fd int) error { return mountReadOnly(unix.AT_FDCWD, hosts, fd) })
			continue
		}
		ours, _ := os.ReadFile("/etc/" + name)
		err = errors.Join(err, e.cover(name, func(string) (string, error) { return string(ours), nil }))
	}
	return err
}

// cover mounts another text on a regular file in /etc, unless that is "". other gets a path to the file,
// which is not opened here: a user's link may lead to a device.
func (e etc) cover(name string, other func(path string) (string, error)) error {
	return withEtc(e.root, name, func(fd int) error {
		text, err := other("/proc/self/fd/" + strconv.Itoa(fd))
		if err != nil || text == "" {
			return err
		}
		return mountText(e.scratch, name, text, fd)
	})
}

// withEtc calls f with an O_PATH descriptor of a file in /etc of the root at top, if that is a regular file.
func withEtc(top int, name string, f func(fd int) error) error {
	fd, err := unix.Openat2(top, "etc/"+name, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_IN_ROOT})
	switch err {
	case nil:
	case unix.ENOENT, unix.EACCES, unix.ENOTDIR, unix.ELOOP: // it tells the job nothing
		return nil
	default:
		return &os.PathError{Op: "open", Path: "/etc/" + name, Err: err}
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return err
	}
	return f(fd)
}

// mountText keeps text in a hidden file in top, and mounts that on fd.
func mountText(top int, name, text string, fd int) error {
	own, err := unix.Openat(top, "."+name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return err
	}
	ours := os.NewFile(uintptr(own), name)
	_, err = ours.WriteString(text)
	if err = errors.Join(err, ours.Chmod(0o644), ours.Close()); err != nil {
		return err
	}
	return mountReadOnly(top, "."+name, fd)
}

func mountReadOnly(dir int, path string, fd int) error {
	tree, err := unix.OpenTree(dir, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return err
	}
	defer unix.Close(tree)
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}); err != nil {
		return err
	}
	return unix.MoveMount(tree, "", fd, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

func renumbered(text string, third, fourth map[uint32]uint32) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		f := strings.Split(line, ":")
		for i, to := range []map[uint32]uint32{2: third, 3: fourth} {
			if i >= len(f) {
				break
			}
			if n, err := strconv.ParseUint(f[i], 10, 32); err == nil && to[uint32(n)] != 0 {
				f[i] = strconv.FormatUint(uint64(to[uint32(n)]), 10)
			}
		}
		b.WriteString(strings.Join(f, ":"))
	}
	return b.String()
}
