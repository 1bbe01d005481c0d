package watch

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// tick is the unit of a process's start time.
const tick = 10 * time.Millisecond

// process is what a scan has found of one.
type process struct {
	cpu   time.Duration // that it had used before
	born  clock.Instant // only if it has nodes
	nodes []ids.Inode
}

// scan returns the processes with their watches on a device. It reads the descriptors only of those that have run since
// the previous scan.
func scan(minor uint32, previous map[int]process) map[int]process {
	pids, err := procinfo.Pids()
	if err != nil {
		return previous
	}
	all := make(map[int]process, len(pids))
	for _, pid := range pids {
		const schedulerClock = 2 // CPUCLOCK_SCHED
		p := process{cpu: readClock(int32(^pid<<3 | schedulerClock))}
		if was, ok := previous[pid]; ok && was.cpu == p.cpu {
			p = was
		} else if pid != os.Getpid() {
			if p.nodes = watchesOf(pid, minor); len(p.nodes) > 0 {
				p.born = clock.Now().Add(time.Duration(procinfo.StatOf(pid).Born)*tick - readClock(unix.CLOCK_BOOTTIME))
			}
		}
		all[pid] = p
	}
	return all
}

// readClock returns 0 for the clock of a process that has ended.
func readClock(id int32) time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(id, &t)
	return time.Duration(t.Nano())
}

func watchesOf(pid int, minor uint32) (nodes []ids.Inode) {
	dir, err := os.Open(fmt.Sprint("/proc/", pid, "/fd"))
	if err != nil {
		return nil
	}
	defer dir.Close()
	const inotify = "anon_inode:inotify"
	var target [len(inotify) + 1]byte
	fds, _ := dir.Readdirnames(0) // the process may be ending
	for _, fd := range fds {
		if n, err := unix.Readlinkat(int(dir.Fd()), fd, target[:]); err == nil && string(target[:n]) == inotify {
			info, _ := os.ReadFile(fmt.Sprint("/proc/", pid, "/fdinfo/", fd))
			nodes = appendWatches(nodes, string(info), minor)
		}
	}
	return nodes
}

// appendWatches appends the FUSE node IDs in the fdinfo of an inotify descriptor.
func appendWatches(nodes []ids.Inode, info string, minor uint32) []ids.Inode {
	device := fmt.Sprintf(" sdev:%x ", minor) // the major number is 0
	for line := range strings.Lines(info) {
		if !strings.Contains(line, device) {
			continue
		}
		_, handle, _ := strings.Cut(line, " f_handle:")
		if b, err := hex.DecodeString(strings.TrimSpace(handle)); err == nil && len(b) >= 8 {
			nodes = append(nodes, ids.Inode(binary.NativeEndian.Uint32(b))<<32|ids.Inode(binary.NativeEndian.Uint32(b[4:])))
		}
	}
	return nodes
}
