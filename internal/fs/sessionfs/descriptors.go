package sessionfs

import (
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/fusefs"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// FUSE reports every close of a descriptor alike, and the end of an open file only afterwards, when no program
// waits for the result. Only /proc can tell whether a close is the last one.

const (
	// inspectLimit bounds a search of /proc, which may wait for a process that is closing files in execve.
	inspectLimit = 5 * time.Second
	// maxChildren bounds the children of a process that are inspected.
	maxChildren = 32
)

// heldDraft returns the latest of a file's drafts of which a process is known to have a writable descriptor, or nil.
func (t *Tree) heldDraft(drafts []*draft, pids func() []int) *draft {
	found := make(chan *draft, 1)
	go func() {
		defer close(found)
		for _, pid := range pids() {
			views := writableViews(pid, t.mount.Device(), uint64(drafts[0].view.file.ino.Shown()))
			for _, d := range slices.Backward(drafts) {
				if slices.Contains(views, d.view.id) {
					found <- d
					return
				}
			}
		}
	}()
	select {
	case d := <-found:
		return d
	case <-time.After(inspectLimit):
		return nil
	}
}

// writableViews lists the kernel inodes of a file that a process has open for writing.
func writableViews(pid int, device uint32, ino uint64) (views []ids.Inode) {
	dir, err := os.Open(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return nil
	}
	defer dir.Close()
	names, _ := dir.Readdirnames(0)
	for _, name := range names {
		var link, file unix.Statx_t // the link's mode shows how the file was opened; DONT_SYNC asks no server
		if unix.Statx(int(dir.Fd()), name, unix.AT_SYMLINK_NOFOLLOW, unix.STATX_MODE, &link) == nil && link.Mode&unix.S_IWUSR != 0 &&
			unix.Statx(int(dir.Fd()), name, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &file) == nil &&
			file.Ino == ino && file.Dev_major == 0 && file.Dev_minor == device {
			views = append(views, fusefs.NodeOf(int(dir.Fd()), name))
		}
	}
	return views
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
	return slices.Compact(append(pids, children[max(0, len(children)-maxChildren):]...))
}
