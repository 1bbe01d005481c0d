package hostfs

import (
	"hash/maphash"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/sys/signals"
)

// keeping are the file systems that belong to the node's disk though they have no block
// device of their own. Package deps has them by number.
var keeping = []string{"btrfs", "zfs", "ubifs", "overlay", "tmpfs", "ramfs"}

const mountTable = "/proc/self/mountinfo"

// mount is what is mounted at a directory.
type mount struct {
	id   uint64
	disk bool // it belongs to the disk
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
		if m.watch, err = unix.Open(mountTable, unix.O_RDONLY|unix.O_CLOEXEC, 0); err != nil {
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
		b, err := os.ReadFile(mountTable)
		if err != nil {
			return x, false, err
		}
		m.at = parseMounts(string(b))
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

// state returns a number that is another when other file systems belong to the disk.
func (m *mounts) state() (sum uint64, err error) {
	if _, _, err := m.over(top); err != nil {
		return 0, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for at, x := range m.at {
		if x.disk && !strings.HasPrefix(at, "/run/") { // each login mounts there, and a job has its node's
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

// parseMounts reads lines like "36 35 98:0 /a /mnt rw,noatime shared:1 - ext3 /dev/root rw".
// Of what is mounted at the same directory the last is seen.
func parseMounts(table string) map[string]mount {
	at := map[string]mount{}
	for line := range strings.Lines(table) {
		f := strings.Fields(line)
		dash := slices.Index(f, "-")
		if dash < 6 || dash+1 == len(f) {
			continue
		}
		id, err := strconv.ParseUint(f[0], 10, 64)
		if err != nil {
			continue
		}
		kind := f[dash+1]
		device := !strings.HasPrefix(f[2], "0:") && !strings.HasPrefix(kind, "fuse")
		at[unescaped.Replace(f[4])] = mount{id, device || slices.Contains(keeping, kind)}
	}
	return at
}

var unescaped = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
