package shim

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// confine leaves a job from another site only its Binds of the shared file system, and hides the daemon's sockets and the home directories. The paths of the
// binds are that site's choice, so they are created before any of its files are mounted, and links are never followed.
func (sp *Spec) confine() error {
	if len(sp.Binds) == 0 {
		return nil
	}
	tree, others, err := affectedMounts(filepath.Clean(jobapi.Tree))
	if err != nil {
		return err
	}
	sources := make([]int, len(sp.Binds))
	for i, b := range sp.Binds {
		fd, err := openExactly(b.From)
		if err == nil {
			sources[i], err = cloneMount(fd)
			unix.Close(fd)
		}
		if err != nil {
			return &os.PathError{Op: "open", Path: b.From, Err: err}
		}
		defer unix.Close(sources[i])
	}
	for _, m := range slices.Backward(others) {
		if err := unix.Unmount(m.Mountpoint, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil {
			return &os.PathError{Op: "unmount", Path: m.Mountpoint, Err: err}
		}
	}
	for _, dir := range []string{tree.Mountpoint, filepath.Dir(sp.Socket), "/home", "/run/user"} { // not listable, because they would seem empty
		if err := unix.Mount("none", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=711,size=64k"); err != nil && err != unix.ENOENT {
			return &os.PathError{Op: "cover", Path: dir, Err: err}
		}
	}
	defer unix.Umask(unix.Umask(0))
	for i, b := range sp.Binds {
		if err := makeMountPoint(b.At, sources[i]); err != nil {
			return err
		}
	}
	for i, b := range sp.Binds {
		if err := mountOver(&procinfo.Mount{Mountpoint: b.At, Options: "nosuid,nodev," + b.Options}, sources[i]); err != nil {
			return err
		}
	}
	return unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // sudo and crontab would lead out
}

func makeMountPoint(path string, source int) error {
	var st unix.Statx_t
	if err := cmp.Or(unix.Statx(source, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st), os.MkdirAll(filepath.Dir(path), 0o711)); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT == unix.S_IFDIR {
		return os.Mkdir(path, 0o755)
	}
	return os.WriteFile(path, nil, 0o444)
}
