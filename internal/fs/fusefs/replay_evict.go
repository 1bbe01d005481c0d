package fusefs

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A kernel without Mount.Prune keeps every file that a program has looked up, so such a file would seem to be in use
// and its events would become IN_ATTRIB. The Replayer then decides for itself which files are in use.

const (
	// evictLimit bounds the wait for a cached name's timeout, on a kernel that cannot expire names either.
	evictLimit = time.Second
	// evictAgain is the pause between two tries during that wait.
	evictAgain = 20 * time.Millisecond
)

// merelyCached reports whether the kernel has a file under a name only because it cannot prune. In doubt it says no.
func (r *Replayer) merelyCached(name string, file held) bool {
	return !file.isDir() && errs.Has(r.m.Prune(nil), errs.NotSupported) && !r.files.IsOpen(file.node) && !r.isMounted(name)
}

// evict makes the kernel drop the name of a file that is merely cached, and reports whether it has.
func (r *Replayer) evict(dir held, b binding, file held) bool {
	if !r.merelyCached(b.name, file) {
		return false
	}
	b.node = 0
	defer r.script.play(b)()
	for end := time.Now().Add(evictLimit); !r.files.IsOpen(file.node); time.Sleep(evictAgain) {
		fd, err := unix.Openat(dir.fd, b.name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return err == unix.ENOENT // the script's answer, unless a program has looked the name up meanwhile
		}
		if unix.Close(fd); time.Now().After(end) {
			break
		}
	}
	return false
}

// isMounted reports whether a file of this name is the source or the target of a mount, in any process's namespace.
func (r *Replayer) isMounted(name string) bool {
	var root unix.Statx_t
	pids, err := procinfo.Pids()
	if err != nil || unix.Statx(r.root, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &root) != nil {
		return true
	}
	ours := func(m *procinfo.Mount) bool { return m.Major == int(root.Dev_major) && m.Minor == int(root.Dev_minor) }
	seen := map[[2]string]bool{}
	for _, pid := range pids {
		proc := fmt.Sprint("/proc/", pid)
		namespace, _ := os.Readlink(proc + "/ns/mnt")
		top, _ := os.Readlink(proc + "/root") // a process sees only the mounts below its root
		if seen[[2]string{namespace, top}] {
			continue
		}
		mounts, err := procinfo.Mounts(proc + "/mountinfo")
		seen[[2]string{namespace, top}] = err == nil // otherwise the process has ended
		for _, m := range mounts {
			onOurs := func(parent *procinfo.Mount) bool { return parent.ID == m.Parent && ours(parent) }
			if ours(m) && filepath.Base(m.Root) == name || filepath.Base(m.Mountpoint) == name && slices.ContainsFunc(mounts, onOurs) {
				return true
			}
		}
	}
	return false
}
