package hostfs

import (
	"bytes"
	"context"
	"encoding/binary"
	"log/slog"
	"math/rand/v2"
	"os"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxWatched bounds the files and directories that are watched for other nodes. The kernel
	// takes about a KiB for each, and its own limit is for all that root runs: half of that bounds them too. Beyond it a new epoch begins.
	maxWatched = 1 << 15
	// maxChanges is how many changes are kept for views that have not asked yet; one that is further behind forgets all.
	maxChanges = 1 << 11
	// changesWait is how long a question for changes is kept open while there are none.
	changesWait = time.Second
	// watchFor is how long after the last such question nothing is watched any more.
	watchFor = time.Minute
	// warnEvery is the shortest time between two log lines about a lack of watches.
	warnEvery = time.Minute
)

// What is watched for.
const (
	ofAll  = unix.IN_ATTRIB | unix.IN_DELETE_SELF | unix.IN_MOVE_SELF
	ofFile = ofAll | unix.IN_MODIFY | unix.IN_CLOSE_WRITE // a mapping tells of nothing before it ends
	ofDir  = ofAll | unix.IN_CREATE | unix.IN_DELETE | unix.IN_MOVE
)

// moment is a place in the list of a disk's changes. Watches are of one epoch.
type moment struct {
	Epoch uint64 `cbor:"1,keyasint"`
	Count uint64 `cbor:"2,keyasint,omitempty"` // of changes before it
}

// change says that something has happened to what is watched, or to a name in it.
type change struct {
	Watch   int32  `cbor:"1,keyasint"`
	Name    []byte `cbor:"2,keyasint,omitempty"`
	Content bool   `cbor:"3,keyasint,omitempty"` // a file was written
}

// watcher hears of changes to what views have been told.
type watcher struct {
	log *slog.Logger

	mu      sync.Mutex // guards what follows
	file    *os.File   // of inotify; nil: nothing is watched
	fd      int
	buf     []byte
	now     moment
	changes []change      // the last ones before now
	news    chan struct{} // closed when there are more, or the epoch ends
	idle    *time.Timer
	mounts  uint64 // mounts.state at the last question
	limit   int    // of watches in this epoch
	warned  time.Time
}

// watchLimit returns how many watches an epoch may have. The kernel scales its own limit with memory.
func watchLimit() int {
	const least = 8192 // that Linux gives by default
	b, _ := os.ReadFile("/proc/sys/fs/inotify/max_user_watches")
	kernel, err := strconv.Atoi(string(bytes.TrimSpace(b)))
	if err != nil {
		kernel = least
	}
	// A user namespace has a limit of its own.
	b, _ = os.ReadFile("/proc/sys/user/max_inotify_watches")
	if own, err := strconv.Atoi(string(bytes.TrimSpace(b))); err == nil {
		kernel = min(kernel, own)
	}
	return min(maxWatched, kernel/2)
}

// open begins an epoch, if there is none. The caller holds w.mu.
func (w *watcher) open() error {
	if w.file != nil {
		return nil
	}
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		return err
	}
	file := os.NewFile(uintptr(fd), "inotify")
	conn, err := file.SyscallConn()
	if err != nil {
		file.Close()
		return err
	}
	w.file, w.fd, w.now, w.news, w.buf = file, fd, moment{Epoch: rand.Uint64() | 1}, make(chan struct{}), make([]byte, 64<<10)
	w.limit = watchLimit()
	w.idle = time.AfterFunc(watchFor, w.close)
	go conn.Read(func(uintptr) bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.file == file {
			w.drain()
		}
		return w.file != file
	})
	return nil
}

// end ends the epoch. The caller holds w.mu.
func (w *watcher) end() {
	if w.file != nil {
		go w.file.Close() // it waits for its reader
		w.idle.Stop()
		close(w.news)
		w.file, w.now, w.changes, w.buf = nil, moment{}, nil, nil
	}
}

func (w *watcher) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.end()
}

// drain notes all that the kernel has heard of. The caller holds w.mu.
func (w *watcher) drain() {
	for w.file != nil {
		n, _ := unix.Read(w.fd, w.buf)
		if n <= 0 {
			return
		}
		for b := w.buf[:n]; len(b) > 0; {
			mask, end := binary.NativeEndian.Uint32(b[4:]), unix.SizeofInotifyEvent+int(binary.NativeEndian.Uint32(b[12:]))
			c := change{Watch: int32(binary.NativeEndian.Uint32(b)), Name: bytes.Clone(bytes.TrimRight(b[unix.SizeofInotifyEvent:end], "\x00")), Content: mask&unix.IN_MODIFY != 0}
			if b = b[end:]; mask&unix.IN_Q_OVERFLOW != 0 {
				w.end()
				return
			}
			if len(c.Name) == 0 || mask&unix.IN_ATTRIB == 0 { // what is in a directory has a watch of its own
				w.changes = append(w.changes, c)
				w.now.Count++
			}
		}
		w.changes = w.changes[max(len(w.changes)-maxChanges, 0):]
		close(w.news)
		w.news = make(chan struct{})
	}
}

// moment returns the present one: all that was done on the disk before the call is before it.
func (w *watcher) moment() moment {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.drain()
	return w.now
}

// add watches what a descriptor names, and returns by which number; 0 if it cannot be watched
// in that epoch. The kernel refuses what the thread may not read.
func (w *watcher) add(epoch uint64, fd int, kind uint32) int32 {
	mask := uint32(ofFile)
	if kind == unix.S_IFDIR {
		mask = ofDir
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.file == nil || w.now.Epoch != epoch {
		return 0
	}
	watch, err := unix.InotifyAddWatch(w.fd, through(fd), mask)
	if err == unix.ENOSPC { // other programs need the watches more than a cache does
		if time.Since(w.warned) > warnEvery {
			w.warned = time.Now()
			w.log.Warn("no inotify watches left: jobs that use this node's files cache less", "remedy", "raise the sysctl fs.inotify.max_user_watches")
		}
		w.end()
	}
	if err != nil {
		return 0
	}
	if watch > w.limit { // they are counted up
		w.end()
		return 0
	}
	return int32(watch)
}

// since returns the changes after a moment; with wait, not at once if there are none. Where they
// are not known the answer has End set. All that was done on the disk before the call is in it.
func (w *watcher) since(ctx context.Context, m moment, mounts uint64, wait bool) (a answer) {
	w.mu.Lock()
	if w.mounts != mounts { // a path may lead elsewhere, and no watch says so
		w.mounts = mounts
		w.end()
	}
	w.drain()
	w.open() // without it nothing is promised
	if wait && w.now == m {
		news := w.news
		if w.file == nil {
			news = nil
		}
		w.mu.Unlock()
		select {
		case <-news:
		case <-time.After(changesWait):
		case <-ctx.Done():
		}
		w.mu.Lock()
	}
	defer w.mu.Unlock()
	if w.file != nil {
		w.idle.Reset(watchFor)
	}
	missed := w.now.Count - m.Count
	if a.At, a.End = w.now, m.Epoch != w.now.Epoch || missed > uint64(len(w.changes)); !a.End {
		a.Changes = w.changes[uint64(len(w.changes))-missed:]
	}
	return a
}

// describe is stat, which for a view has what it describes watched first.
func (s *Server) describe(q *request, fd int) (answer, error) {
	a, err := stat(fd)
	if err != nil || q.As == nil {
		return a, err
	}
	watch := s.watcher.add(q.Since.Epoch, fd, a.Is.Type)
	a, err = stat(fd)
	a.Watch = watch
	return a, err
}
