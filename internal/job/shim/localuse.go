package shim

import (
	"encoding/binary"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// A drain takes a job away from its node's files, so it must know whether the job has used any that are closed by now.
// The job's mounts are its own, so a fanotify mark on them reports no other program. The watching ends as soon as the
// answer is certain.

// systemMounts are no disks for data, although they may be separate file systems.
var systemMounts = []string{"/", "/usr", "/usr/local", "/opt", "/var", "/var/lib", "/var/cache", "/etc", "/nix", "/nix/store", "/tmp", "/dev/shm"}

// copiedAreas are those in which a move copies the files that the job has changed.
var copiedAreas = []string{"/tmp", "/dev/shm"}

const (
	// maxInputs bounds LocalUse.Inputs.
	maxInputs = 16
	// readEvery lets events gather, so that a short job causes no work. A queued event keeps a deleted file's space in use.
	readEvery = 50 * time.Millisecond
)

// LocalUse is the answer to Order.LocalUse.
type LocalUse struct {
	Watched bool     `cbor:"1,keyasint,omitempty"` // false: the kernel has refused or lost events, or the job has another root
	Path    []byte   `cbor:"2,keyasint,omitempty"` // a local file that the job has written, or one input too many; empty: none
	Inputs  [][]byte `cbor:"3,keyasint,omitempty"` // the local files that it has read, apart from software
}

// useWatcher finds a job's LocalUse. The zero value watches nothing.
type useWatcher struct {
	mu     sync.Mutex
	group  *os.File // of fanotify; nil: the watching has ended
	fd     int      // of group
	uid    uint32   // of the job
	began  int64    // in Unix nanoseconds, by the clock of file times
	disks  []string // mount points below which every file is data
	result LocalUse
}

// start marks the calling thread's mounts, which must be those of the user's job.
func (w *useWatcher) start(uid uint32) {
	var now unix.Timespec
	mounts, err := procinfo.Mounts("/proc/thread-self/mountinfo")
	if err != nil || unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now) != nil {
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
	w.group, w.fd, w.uid, w.began, w.result.Watched = group, fd, uid, now.Nano(), err == nil
	for _, m := range watchable(mounts) {
		events := uint64(unix.FAN_CLOSE_WRITE)
		if !slices.Contains(systemMounts, m.Mountpoint) && !strings.HasPrefix(m.Mountpoint, "/etc/") && m.FSType != "squashfs" {
			w.disks, events = append(w.disks, m.Mountpoint), events|unix.FAN_OPEN
		} else if !jobapi.Below(m.Mountpoint, jobapi.Software) {
			events |= unix.FAN_OPEN
		}
		err := unix.FanotifyMark(fd, unix.FAN_MARK_ADD|unix.FAN_MARK_MOUNT, events, unix.AT_FDCWD, m.Mountpoint)
		w.result.Watched = w.result.Watched && (err == nil || err == unix.ENOENT) // a later mount may hide it
	}
	if !w.result.Watched {
		w.stopLocked()
		return
	}
	go func() {
		for time.Sleep(readEvery); conn.Read(w.consume) == nil; { // until the group is closed
			time.Sleep(readEvery)
		}
	}()
}

// consume reports whether there were events.
func (w *useWatcher) consume(uintptr) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.readEvents()
}

// watchable returns the local mounts that can hold a job's files. It omits those whose paths lead through another
// kind of file system, which may hang.
func watchable(mounts []*procinfo.Mount) (list []*procinfo.Mount) {
	var remote []string
	for _, m := range mounts {
		switch local := slices.Contains(localTypes, m.FSType) || m.Major != 0 && !strings.HasPrefix(m.FSType, "fuse"); {
		case jobapi.IsOwn(m.Mountpoint) && !slices.Contains(copiedAreas, m.Mountpoint):
		case local:
			list = append(list, m)
		case m.Mountpoint != "/":
			remote = append(remote, m.Mountpoint)
		}
	}
	return slices.DeleteFunc(list, func(m *procinfo.Mount) bool { return jobapi.Below(m.Mountpoint, remote) })
}

// readEvents handles the queued events, and reports whether there were any. The caller holds w.mu.
func (w *useWatcher) readEvents() (some bool) {
	const eventSize, maskOffset, fdOffset, pidOffset = 24, 8, 16, 20 // of struct fanotify_event_metadata
	var events [64 * eventSize]byte
	for w.group != nil {
		n, err := unix.Read(w.fd, events[:])
		if err == unix.EAGAIN {
			break
		} else if err == unix.EINTR {
			continue
		}
		complete := err == nil // otherwise a file cannot be opened
		for event := range slices.Chunk(events[:max(n, 0)], eventSize) {
			fd := int(int32(binary.NativeEndian.Uint32(event[fdOffset:])))
			if fd < 0 { // the queue has overflowed
				complete = false
				continue
			}
			if binary.NativeEndian.Uint32(event[pidOffset:]) != 0 { // else the daemon has looked at the job's files
				w.note(fd, binary.NativeEndian.Uint64(event[maskOffset:])&unix.FAN_CLOSE_WRITE != 0)
			}
			unix.Close(fd)
		}
		if some, w.result.Watched = true, complete; !complete || w.result.Path != nil {
			w.stopLocked()
		}
	}
	return some
}

// note records the use of an open file, if it counts. The caller holds w.mu.
func (w *useWatcher) note(fd int, written bool) {
	path, _ := os.Readlink("/proc/self/fd/" + strconv.Itoa(fd))
	var st unix.Stat_t
	switch r := &w.result; {
	case r.Path != nil, strings.HasSuffix(path, " (deleted)"):
	case jobapi.Below(path, copiedAreas) && unix.Fstat(fd, &st) == nil && st.Ctim.Nano() >= w.began && (st.Uid == w.uid || w.uid == 0):
	case jobapi.IsOwn(path) && !jobapi.Below(path, copiedAreas):
	case !written && jobapi.Below(path, jobapi.Software) && !jobapi.Below(path, w.disks):
	case !written && slices.ContainsFunc(r.Inputs, func(p []byte) bool { return string(p) == path }):
	case !written && len(r.Inputs) < maxInputs:
		r.Inputs = append(r.Inputs, []byte(path))
	default:
		r.Path = []byte(path)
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
