package rollback

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// namespace is a PID namespace. It is held open, or another could get its number.
type namespace struct {
	fd int
	id uint64
}

// openNamespace opens that of a thread.
func openNamespace(thread int) (namespace, error) {
	return opened(unix.Open(fmt.Sprintf("/proc/%d/ns/pid", thread), unix.O_RDONLY|unix.O_CLOEXEC, 0))
}

func opened(fd int, err error) (namespace, error) {
	if err != nil {
		return namespace{}, err
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		unix.Close(fd)
		return namespace{}, err
	}
	return namespace{fd, st.Ino}, nil
}

func (n namespace) close() { unix.Close(n.fd) }

// beginning returns what tells a process from all others that ever have its number.
func beginning(pid int) (string, error) {
	st := procinfo.StatOf(pid)
	if st.State == 0 {
		return "", errs.E(errs.NotFound, "", "", "process %d has ended", pid)
	}
	return fmt.Sprint(clock.BootID(), " ", st.Born), nil
}

const (
	// threadsKept is of how many threads it is remembered whose they are.
	threadsKept = 256
	// threadKeptFor is for how long: no machine uses all its process numbers up in that time.
	threadKeptFor = 200 * time.Millisecond
)

// threads spares a busy program the look into /proc at each request.
type threads struct {
	mu   sync.Mutex
	kept [threadsKept]thread
}

type thread struct {
	id    uint32
	until clock.Instant
	among *[]*job // who was followed then
	job   *job
}

// of returns the tracked job to which a thread belongs, or nil.
func (t *tracker) of(id uint32) *job {
	jobs := t.all.Load()
	if len(*jobs) == 0 || id == 0 {
		return nil
	}
	now, kept := clock.Now(), &t.threads.kept[id%threadsKept]
	t.threads.mu.Lock()
	k := *kept
	t.threads.mu.Unlock()
	if k.id != id || k.among != jobs || !now.Before(k.until) {
		k = thread{id, now.Add(threadKeptFor), jobs, within(id, *jobs)}
		t.threads.mu.Lock()
		*kept = k
		t.threads.mu.Unlock()
	}
	return k.job
}

// within returns the job in whose namespace a thread is, or below it.
func within(thread uint32, jobs []*job) *job {
	n, err := openNamespace(int(thread))
	for err == nil { // the kernel names none above the daemon's
		if i := slices.IndexFunc(jobs, func(j *job) bool { return j.space.id == n.id }); i >= 0 {
			n.close()
			return jobs[i]
		}
		below := n
		n, err = opened(unix.IoctlRetInt(below.fd, unix.NS_GET_PARENT))
		below.close()
	}
	return nil
}

// daemons reports whether a thread is of this process.
func daemons(thread uint32) bool {
	return thread != 0 && unix.Tgkill(os.Getpid(), int(thread), 0) == nil
}

// ended reports whether there is no such thread.
func ended(thread uint32) bool { return thread == 0 || unix.Kill(int(thread), 0) == unix.ESRCH }

// readingJob returns the job for which the kernel reads through a handle, or nil. Readahead can outlive its thread
// and even its job, so the read of an ended thread counts for the job that has opened the handle.
func (t *Tree) readingJob(thread uint32, ino ids.Inode, fh uint64) *job {
	if j := t.jobs.of(thread); j != nil || !ended(thread) {
		return j
	}
	for _, h := range t.client.Handles(ino) {
		if h.Number == fh {
			return t.jobs.opener(h)
		}
	}
	return nil
}

// mappers returns the followed jobs that have a file open for writing: its pages come back without a caller.
func (t *Tree) mappers(ino ids.Inode) (out []*job) {
	jobs := *t.jobs.all.Load()
	if len(jobs) == 0 {
		return nil
	}
	open := t.client.Handles(ino)
	for _, j := range jobs {
		has := slices.Contains(j.Writes, ino)
		for _, h := range open {
			has = has || h.Flags&unix.O_ACCMODE == unix.O_RDWR && h.Opener == uint32(j.Shim)
		}
		if has {
			out = append(out, j)
		}
	}
	return out
}

// reader returns a stranger to the job who has a file open for reading on this node: he reads from the kernel's
// pages, unseen. Whose a handle is whose opener has ended is not known, unless the job is said to write through it.
func (t *Tree) reader(j *job, ino ids.Inode) (thread uint32, is bool) {
	for _, h := range t.client.Handles(ino) {
		switch mode := h.Flags & unix.O_ACCMODE; {
		case mode == unix.O_WRONLY || h.Opener == uint32(j.Shim) || daemons(h.Opener) || t.jobs.of(h.Opener) == j:
		case mode == unix.O_RDWR && slices.Contains(j.Writes, ino) && ended(h.Opener):
		default:
			return h.Opener, true
		}
	}
	return 0, false
}
