package kernel

import (
	"math"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

var errNoMountSetattr = errs.E(errs.NotSupported, "", "", "the kernel cannot restrict mounts, which needs Linux 5.12")

// MountSetattr is mount_setattr(2). It has no fallback, because a remount reaches neither a detached mount nor hidden
// submounts, and would leave them writable.
func MountSetattr(dir int, path string, flags uint, attr *unix.MountAttr) error {
	err := unix.MountSetattr(dir, path, flags, attr)
	if err == unix.ENOSYS {
		return errNoMountSetattr
	}
	return err
}

// HasMountSetattr reports whether the kernel has mount_setattr(2).
func HasMountSetattr() bool {
	return unix.MountSetattr(-1, "", unix.AT_EMPTY_PATH, &unix.MountAttr{}) != unix.ENOSYS
}

// CloseOnExecFrom keeps the programs that this process starts from inheriting its descriptors from first on.
func CloseOnExecFrom(first int) error {
	if unix.CloseRange(uint(first), math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC) == nil {
		return nil
	}
	return closeOnExecEach(first) // the flag needs Linux 5.11
}

func closeOnExecEach(first int) error {
	open, err := os.ReadDir("/proc/self/fd")
	for _, entry := range open {
		if fd, _ := strconv.Atoi(entry.Name()); fd >= first {
			unix.CloseOnExec(fd)
		}
	}
	return errs.Wrap(err, "list the open descriptors", "")
}
