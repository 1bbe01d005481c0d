package fusefs

import (
	"encoding/binary"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

// Notification codes.
const (
	notifyInvalInode = 2
	notifyInvalEntry = 3
	notifyStore      = 4
	notifyRetrieve   = 5
	notifyResend     = 7 // Linux 6.9
)

const (
	// Slack is what a promise to the kernel ends earlier than the Tree's.
	Slack = 100 * time.Millisecond
	// pauseLimit is how long a reply may take from the working out of a promise
	// to the kernel before the promise is withdrawn. The rest of Slack is for
	// the kernel's rounding to its ticks (at most 10 ms each way).
	pauseLimit = Slack - 20*time.Millisecond
)

// InvalidateInode makes the kernel forget the attributes of ino and, unless off
// is negative, its cached data in [off, off+length); length 0 means to the end.
// Dirty mapped pages there are written back first (Write with FromCache); AwaitWriteBacks
// waits for those that were on their way already. It reports
// whether the kernel knew the inode: it does not before a program has got the answer
// that names it. Any goroutine may call it, but no handler of the same inode: it waits
// for pages that are being read or written.
func (m *Mount) InvalidateInode(ino ids.Inode, off, length int64) (known bool, err error) {
	if off >= 0 {
		m.relieve(m.post.held.Load()) // the caller may be the listener, and pages may come back
	}
	if off >= 0 && length == 0 {
		defer m.padding.invalidating(ino, uint64(off))()
	}
	var b [outHeaderSize + 24]byte
	binary.NativeEndian.PutUint64(b[16:], uint64(ino))
	binary.NativeEndian.PutUint64(b[24:], uint64(off))
	binary.NativeEndian.PutUint64(b[32:], uint64(length))
	switch err := m.notify(notifyInvalInode, b[:]); err {
	case nil:
		return true, nil
	case unix.ENOENT:
		return false, nil
	default:
		return false, errs.Wrap(err, "invalidate", m.cfg.Dir)
	}
}

// StorePages copies parts, which together are whole pages, into the page cache of ino at off. It waits for
// pages that are locked, and overwrites dirty ones. It fails if the kernel does not know the inode.
func (m *Mount) StorePages(ino ids.Inode, off uint64, parts [][]byte) error {
	if !m.notifying.enter() {
		return nil
	}
	defer m.notifying.leave()
	size := 0
	for _, p := range parts {
		size += len(p)
	}
	b := make([]byte, outHeaderSize+24)
	binary.NativeEndian.PutUint32(b, uint32(len(b)+size))
	binary.NativeEndian.PutUint32(b[4:], notifyStore)
	binary.NativeEndian.PutUint64(b[16:], uint64(ino))
	binary.NativeEndian.PutUint64(b[24:], off)
	binary.NativeEndian.PutUint32(b[32:], uint32(size))
	_, err := unix.Writev(m.fd, append([][]byte{b}, parts...))
	return errs.Wrap(err, "store pages", m.cfg.Dir)
}

// expireOnly has the kernel keep a name, with all that is mounted or works below it, and ask
// again before it uses it (Features.ExpiresNames).
const expireOnly = 1

// ExpireName ends the promise of a name. It waits for whoever changes or looks up names in
// the directory, so no handler of such a request may call it. Without ExpiresNames it only waits.
func (m *Mount) ExpireName(dir ids.Inode, name string) error {
	if !m.ExpiresNames() { // the kernel would drop the name, with the mounts and working directories below it
		name = absentName
	}
	b := make([]byte, outHeaderSize+16+len(name)+1)
	binary.NativeEndian.PutUint64(b[16:], uint64(dir))
	binary.NativeEndian.PutUint32(b[24:], uint32(len(name)))
	binary.NativeEndian.PutUint32(b[28:], expireOnly)
	copy(b[32:], name)
	if err := m.notify(notifyInvalEntry, b); err != nil && err != unix.ENOENT {
		return errs.Wrap(err, "expire name", m.cfg.Dir)
	}
	return nil
}

// absentName is a name that means something to this process only: see tryAbsence.
const absentName = ".unum has no such file"

// trialNode is a directory of that name in the root, which only this process finds. In the root itself
// a trial would have to wait for programs that look up names there, and keep others from it.
const trialNode = 1<<63 | 2

var trialAttr = meta.Attr{Mode: syscall.S_IFDIR | 0o700}

// absentFor is for how long its absence is promised: longer than the trial takes.
const absentFor = time.Minute

// absenceTrial is the state of tryAbsence.
type absenceTrial struct {
	lookups atomic.Int32  // of absentName in trialNode
	expires atomic.Bool   // the result
	done    chan struct{} // closed when the trial is over
}

// tryAbsence finds out whether ExpireName works for names that do not exist. Some kernels after
// Linux 6.18 go on believing it.
func (m *Mount) tryAbsence() error {
	defer m.asOwn()()
	dir, err := unix.Open(filepath.Join(m.cfg.Dir, absentName), unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(dir)
	look := func() (asked bool, err error) {
		before := m.absence.lookups.Load()
		var st unix.Stat_t
		if err := unix.Fstatat(dir, absentName, &st, unix.AT_SYMLINK_NOFOLLOW); err != unix.ENOENT {
			return false, errs.E(errs.Unknown, "look up", absentName, "%v", err)
		}
		return m.absence.lookups.Load() > before, nil
	}
	if _, err := look(); err != nil {
		return err
	}
	if err := m.ExpireName(trialNode, absentName); err != nil {
		return err
	}
	asked, err := look()
	m.absence.expires.Store(asked)
	return err
}

// ExpiresAbsences reports whether ExpireName works for names that do not exist, which may be
// promised then.
func (m *Mount) ExpiresAbsences() bool { return m.absence.expires.Load() }

// notify fills in b's header and writes it. Before the mount is up and after it
// ended the kernel has nothing to forget: success.
func (m *Mount) notify(code int32, b []byte) error {
	if !m.notifying.enter() {
		return nil
	}
	defer m.notifying.leave()
	return m.writeNotification(code, b)
}

// writeNotification is notify for a caller that has entered the notifyGate.
func (m *Mount) writeNotification(code int32, b []byte) error {
	binary.NativeEndian.PutUint32(b, uint32(len(b)))
	binary.NativeEndian.PutUint32(b[4:], uint32(code))
	_, err := unix.Write(m.fd, b)
	return err
}

// notifyGate keeps the connection's descriptor open while notifications are written to it.
type notifyGate struct {
	mu      sync.Mutex
	isOpen  bool
	writers sync.WaitGroup
}

func (g *notifyGate) open() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.isOpen = true
}

// enter reports whether the descriptor may be used. If so, the caller must call leave.
func (g *notifyGate) enter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.isOpen {
		g.writers.Add(1)
	}
	return g.isOpen
}

func (g *notifyGate) leave() { g.writers.Done() }

// close refuses new writers and waits for the current ones.
func (g *notifyGate) close() {
	g.mu.Lock()
	g.isOpen = false
	g.mu.Unlock()
	g.writers.Wait()
}

// withdrawNames takes back the promise of names that may have reached the kernel late, and again
// until the program that asked must have run. One goroutine does all, because each that waits for the
// directory's lock occupies a thread, and a listing has thousands of names.
func (m *Mount) withdrawNames(dir ids.Inode, names ...string) {
	m.workers.Add(1) // the caller is a worker: the count is not 0
	go func() {
		defer m.workers.Done()
		for range Slack / (10 * time.Millisecond) {
			for _, name := range names {
				if err := m.ExpireName(dir, name); err != nil {
					m.log.Error("cannot invalidate an expired kernel cache entry", "directory", uint64(dir), "err", err)
					return
				}
			}
			select {
			case <-m.dead:
				return
			case <-m.ctx.Done():
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	}()
}

// withdraw takes back a promise that may have reached the kernel late. If the
// kernel does not know the inode, the program that asked has not run since the
// reply was written: it is tried again until the promise is over.
func (m *Mount) withdraw(ino ids.Inode, until clock.Instant) {
	known, err := m.InvalidateInode(ino, -1, 0)
	if err != nil {
		m.log.Error("cannot invalidate an expired kernel cache entry", "inode", ino, "err", err)
		return
	}
	if known {
		return
	}
	m.workers.Add(1) // the caller is a worker: the count is not 0
	go func() {
		defer m.workers.Done()
		t := time.NewTicker(5 * time.Millisecond)
		defer t.Stop()
		for clock.Now().Before(until) {
			select {
			case <-m.dead:
				return
			case <-m.ctx.Done():
				return
			case <-t.C:
			}
			if known, err := m.InvalidateInode(ino, -1, 0); known || err != nil {
				return
			}
		}
	}()
}
