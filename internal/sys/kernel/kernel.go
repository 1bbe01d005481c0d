// Package kernel finds out what the running Linux kernel can do. Package fusefs does the same for FUSE.
//
// Invariants: a probe changes nothing. Versions are compared only where no such probe exists.
//
// On failure: a probe that fails counts as a missing feature.
package kernel

import (
	"fmt"
	"math"
	"os"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// The oldest supported release. docs/reference/kernels.md lists what Unum does without each later feature.
const oldestMajor, oldestMinor = 5, 15

// CloseOnExecFrom keeps the programs that this process starts from inheriting its descriptors from first on.
func CloseOnExecFrom(first int) error {
	return os.NewSyscallError("close_range", unix.CloseRange(uint(first), math.MaxUint32, unix.CLOSE_RANGE_CLOEXEC))
}

// Release returns the kernel's release, as uname -r prints it.
func Release() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // fails only for a bad pointer
	return unix.ByteSliceToString(u.Release[:])
}

// CheckRelease refuses a release that is too old for a node.
func CheckRelease(release string) error {
	if atLeast(release, oldestMajor, oldestMinor) {
		return nil
	}
	return errs.E(errs.NotSupported, "", "", "Linux %s is too old: a node needs Linux %d.%d or later", release, oldestMajor, oldestMinor).
		WithRemedy("install a newer kernel, and reboot")
}

func atLeast(release string, major, minor int) bool {
	var a, b int
	_, err := fmt.Sscanf(release, "%d.%d", &a, &b)
	return err == nil && (a > major || a == major && b >= minor)
}

// HasNamespacePIDMax reports whether each PID namespace has its own kernel.pid_max. It compares versions, because
// writing that setting to find out would change it for the whole machine on an older kernel.
func HasNamespacePIDMax() bool { return atLeast(Release(), 6, 14) }

// HasPassRights reports whether a Unix socket can refuse descriptors, with SO_PASSRIGHTS (Linux 6.16).
func HasPassRights() bool {
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return false
	}
	defer unix.Close(fd)
	return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PASSRIGHTS, 0) == nil
}
