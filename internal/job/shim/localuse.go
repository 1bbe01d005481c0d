package shim

import (
	"encoding/binary"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A drain takes a job away from its node's files, so it must know whether the job has used any that are closed by now.
// The job's mounts are its own, so a fanotify mark on them reports no other program. The first such file answers the
// question, and ends the watching.

// softwareMounts hold programs and their settings, which every job reads and other nodes have too. Only writes count there.
var softwareMounts = []string{"/", "/usr", "/usr/local", "/opt", "/var", "/var/lib", "/var/cache", "/etc", "/nix", "/nix/store"}

// LocalUse is the answer to Order.LocalUse.
type LocalUse struct {
	Watched bool   `cbor:"1,keyasint,omitempty"` // false: the kernel has refused, or the job has another root
	Path    []byte `cbor:"2,keyasint,omitempty"` // the first local file that the job has used; empty: none
}

// useWatcher finds a job's LocalUse. The zero value watches nothing.
type useWatcher struct {
	mu     sync.Mutex
	group  *os.File // of fanotify; nil: the watching has ended
	fd     int      // of group
	result LocalUse
}

// start marks the calling thread's mounts, which must be the job's.
func (w *useWatcher) start() {
	mounts, err := procinfo.Mounts("/proc/thread-self/mountinfo")
	if err != nil {
		return
	}
	fd, err := unix.FanotifyInit(unix.FAN_CLASS_NOTIF|unix.FAN_CLOEXEC|unix.FAN_NONBLOCK, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_LARGEFILE)
	if err != nil {
		return
	}
	group := os.NewFile(uintptr(fd), "fanotify")
	conn, err := group.SyscallConn()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.group, w.fd, w.result.Watched = group, fd, err == nil
	for _, m := range watchable(mounts) {
		err := unix.FanotifyMark(fd, unix.FAN_MARK_ADD|unix.FAN_MARK_MOUNT, eventsOf(m), unix.AT_FDCWD, m.Mountpoint)
		w.result.Watched = w.result.Watched && (err == nil || err == unix.ENOENT) // a later mount may hide it
	}
	if !w.result.Watched {
		w.stopLocked()
		return
	}
	go conn.Read(func(uintptr) bool { // a queued event would keep a deleted file's space in use
		w.mu.Lock()
		defer w.mu.Unlock()
		w.readEvents()
		return w.group == nil
	})
}

// watchable returns the local mounts that can hold a job's files. It omits those whose paths lead through another
// kind of file system, which may hang.
func watchable(mounts []*procinfo.Mount) (list []*procinfo.Mount) {
	var remote []string
	for _, m := range mounts {
		switch local := slices.Contains(localTypes, m.FSType) || m.Major != 0 && !strings.HasPrefix(m.FSType, "fuse"); {
		case jobapi.IsOwn(m.Mountpoint):
		case local:
			list = append(list, m)
		case m.Mountpoint != "/":
			remote = append(remote, m.Mountpoint+"/")
		}
	}
	return slices.DeleteFunc(list, func(m *procinfo.Mount) bool {
		return slices.ContainsFunc(remote, func(top string) bool { return strings.HasPrefix(m.Mountpoint+"/", top) })
	})
}

// eventsOf returns the events that count as a use of a mount's files.
func eventsOf(m *procinfo.Mount) uint64 {
	if slices.Contains(softwareMounts, m.Mountpoint) || strings.HasPrefix(m.Mountpoint, "/etc/") || m.FSType == "squashfs" {
		return unix.FAN_CLOSE_WRITE
	}
	return unix.FAN_OPEN
}

// readEvents handles the queued events. The caller holds w.mu.
func (w *useWatcher) readEvents() {
	const eventSize, fdOffset = 24, 16 // of struct fanotify_event_metadata
	var event [eventSize]byte
	for w.group != nil {
		n, err := unix.Read(w.fd, event[:])
		if err == unix.EAGAIN {
			return
		} else if err == unix.EINTR {
			continue
		}
		fd := int(int32(binary.NativeEndian.Uint32(event[fdOffset:])))
		if n != eventSize || fd < 0 { // the file cannot be opened, or the queue has overflowed
			w.result.Watched = false
			w.stopLocked()
			return
		}
		path, _ := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
		unix.Close(fd)
		if !jobapi.IsOwn(path) && !strings.HasSuffix(path, " (deleted)") { // a move copies the job's files in /tmp
			w.result.Path = []byte(path)
			w.stopLocked()
		}
	}
}

// localUse returns what the job has done up to now.
func (w *useWatcher) localUse() LocalUse {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.readEvents()
	return w.result
}

func (w *useWatcher) stop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stopLocked()
}

func (w *useWatcher) stopLocked() {
	if w.group != nil {
		go w.group.Close() // the kernel takes milliseconds to free the marks
		w.group = nil
	}
}
