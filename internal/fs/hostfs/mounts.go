package hostfs

import (
	"fmt"
	"hash/maphash"
	"os"
	"path"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/signals"
)

// keeping are the file systems that belong to the node's disk though they have no block
// device of their own. Package deps has them by number.
var keeping = []string{"btrfs", "zfs", "ubifs", "overlay", "tmpfs", "ramfs"}

// kernelTypes are the file systems that hold no user's files.
var kernelTypes = []string{"proc", "sysfs", "devtmpfs", "devpts", "cgroup", "cgroup2", "nsfs", "mqueue", "rpc_pipefs", "nfsd",
	"binfmt_misc", "bpf", "debugfs", "tracefs", "securityfs", "configfs", "fusectl", "fuse.lxcfs"}

// bootMounts are mounted on demand by systemd. No job keeps files there.
var bootMounts = []string{"/boot", "/boot/efi", "/efi"}

// mount is what is mounted at a directory.
type mount struct {
	id   uint64
	disk bool            // it belongs to the disk
	line *procinfo.Mount // nil if the table has none
}

// mounts knows what is mounted where. What is foreign is found out by its name alone: to
// open it could be to wait for another machine, or for this daemon.
type mounts struct {
	mu    sync.Mutex // guards what follows
	watch int        // a descriptor of the table, which says once when that has changed; 0: none yet
	at    map[string]mount
}

// over returns the mount that has a path, and whether that is its root.
func (m *mounts) over(p string) (x mount, root bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.watch == 0 {
		if m.watch, err = unix.Open(procinfo.OwnMounts, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
			m.watch = 0
			return x, false, err
		}
	}
	poll := []unix.PollFd{{Fd: int32(m.watch), Events: unix.POLLPRI}}
	if err := signals.Retry(func() error { _, err := unix.Poll(poll, 0); return err }); err != nil {
		return x, false, err
	}
	if m.at == nil || poll[0].Revents != 0 {
		m.at = nil
		b, err := os.ReadFile(procinfo.OwnMounts)
		if err != nil {
			return x, false, err
		}
		m.at = parseMounts(b)
	}
	p = path.Join("/", p)
	for up := p; ; up = path.Dir(up) {
		if x, ok := m.at[up]; ok {
			return x, up == p, nil
		}
		if up == "/" {
			return mount{disk: true}, up == p, nil // it is not ours to see
		}
	}
}

// state returns a number that changes when a file system that may hold files is mounted or unmounted.
func (m *mounts) state() (sum uint64, err error) {
	if _, _, err := m.over(top); err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for at, x := range m.at {
		if (x.disk || !slices.Contains(kernelTypes, x.line.FSType)) && !strings.HasPrefix(at, "/run/") { // each login mounts there, and a job has its node's
			sum += maphash.Comparable(seed, at) * (2*x.id + 1)
		}
	}
	return sum, nil
}

var seed = maphash.MakeSeed()

func (m *mounts) close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.watch == 0 {
		return nil
	}
	return unix.Close(m.watch)
}

// parseMounts returns the top mount at each directory of a mountinfo table. It skips malformed lines.
func parseMounts(table []byte) map[string]mount {
	at := map[string]mount{}
	for _, m := range procinfo.ParseMounts(table) {
		at[m.Mountpoint] = mount{uint64(m.ID), IsLocal(m), m}
	}
	return at
}

// IsLocal reports whether a mount belongs to the node's disk, so that other nodes can see its files.
func IsLocal(m *procinfo.Mount) bool {
	return m.Major != 0 && !strings.HasPrefix(m.FSType, "fuse") || slices.Contains(keeping, m.FSType)
}

// HoldsNoFilesOf reports whether a user can have no files in a mount: it is the kernel's, the boot loader's, or a FUSE
// mount that keeps the user out.
func HoldsNoFilesOf(m *procinfo.Mount, uid uint32) bool {
	options := strings.Split(m.VFSOptions, ",")
	return slices.Contains(kernelTypes, m.FSType) || slices.Contains(bootMounts, m.Mountpoint) ||
		strings.HasPrefix(m.FSType, "fuse") && !slices.Contains(options, "allow_other") && !slices.Contains(options, fmt.Sprint("user_id=", uid))
}
