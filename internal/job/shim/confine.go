package shim

import (
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// confine leaves a job from another site only its Binds of the shared file system, and hides the daemon's sockets and the home directories. The first bind
// has the mount points of the others. Their paths are that site's choice, so links are never followed.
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
	for i, b := range sp.Binds {
		if err := mountOver(&procinfo.Mount{Mountpoint: b.At, Options: "nosuid,nodev," + b.Options}, sources[i]); err != nil {
			return err
		}
	}
	return unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // sudo and crontab would lead out
}
