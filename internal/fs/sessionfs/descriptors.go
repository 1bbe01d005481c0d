package sessionfs

import (
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// FUSE reports every close of a descriptor alike, and the end of an open file only afterwards, when no program
// waits for the result. Only /proc can tell whether a close is the last one.

const (
	// inspectLimit bounds a search of /proc, which may wait for a process that is closing files in execve.
	inspectLimit = 5 * time.Second
	// maxRelatives bounds the children or ancestors of a process that are inspected.
	maxRelatives = 32
)

// writing reports whether one of the processes is known to have a writable descriptor of the file.
func (t *Tree) writing(ino ids.Inode, pids func() []int) bool {
	found := make(chan bool, 1)
	go func() {
		found <- slices.ContainsFunc(pids(), func(pid int) bool { return hasWritable(pid, t.mount.Device(), uint64(ino.Shown())) })
	}()
	select {
	case yes := <-found:
		return yes
	case <-time.After(inspectLimit):
		return false
	}
}

func hasWritable(pid int, device uint32, ino uint64) bool {
	dir, err := os.Open(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return false
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0)
	return slices.ContainsFunc(names, func(name string) bool {
		var link, file unix.Statx_t // the link's mode shows how the file was opened; DONT_SYNC asks no server
		return unix.Statx(int(dir.Fd()), name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_MODE, &link) == nil && link.Mode&unix.S_IWUSR != 0 &&
			unix.Statx(int(dir.Fd()), name, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &file) == nil &&
			file.Ino == ino && file.Dev_major == 0 && file.Dev_minor == device
	})
}

// sharers lists the processes that are likely to have the other descriptors of an open file. Children count only
// while it is empty: a worker that has merely inherited a descriptor must not delay its parent's close.
func sharers(opener, closer uint32, empty bool) []int {
	var children []int
	if empty {
		children = procinfo.Children(int(closer))
	}
	pids := []int{int(opener), int(closer)}
	if opener != closer { // the opener may have left the file to a background process
		pids = append(pids, int(procinfo.StatusOf(int(closer)).Number("PPid", 0)))
	}
	return slices.Compact(append(pids, children[max(0, len(children)-maxRelatives):]...))
}

// nearest returns the draft that a thread's process has opened, or else its nearest ancestor. It may return nil.
func nearest(thread uint32, openers map[uint32]*draft) *draft {
	for pid, i := int(thread), 0; len(openers) > 0 && pid > 0 && i < maxRelatives; i++ {
		for _, tid := range procinfo.Threads(pid) {
			if d := openers[uint32(tid)]; d != nil {
				return d
			}
		}
		pid = int(procinfo.StatusOf(pid).Number("PPid", 0))
	}
	return nil
}
