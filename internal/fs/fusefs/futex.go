package fusefs

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/backoff"
	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/sys/procinfo"
	"github.com/unum-os/unum/internal/sys/ptrace"
)

// A thread sleeps on a futex only after it has read the futex's page, so another node cannot change the futex without
// recalling that page. The mount then interrupts the thread as a debugger would, and the kernel repeats the call unnoticed.
// FUTEX_WAKE would need a mapping in this process, whose page faults could wait for the process itself.

const (
	// wakeFirst is the pause before a search for waiters, in which the other node can make its change.
	wakeFirst = 5 * time.Millisecond
	// wakeMost is the limit up to which that pause doubles while waiters are found. Those on two nodes keep waking each other.
	wakeMost = 100 * time.Millisecond
	// wakeRest is how many times as long as a search the pause after it is at least, up to a second.
	wakeRest = 20
	// searchLimit is how long the search waits for one process. /proc does not answer for one that hangs in execve or a page fault.
	searchLimit = 100 * time.Millisecond
	// anyFile stands for all files of the mount.
	anyFile = 0
)

// futexWaker has the files whose waiters must be woken.
type futexWaker struct {
	mu      sync.Mutex
	files   map[uint64]bool // by the inode numbers that programs see
	running bool

	searching sync.Map // its keys are the processes that are being searched
}

// WakeFutexes soon makes the threads that wait for a futex in a shared mapping of the file read it again. It does not block.
func (m *Mount) WakeFutexes(ino ids.Inode) { m.scheduleWake(uint64(ino.Shown())) }

func (m *Mount) scheduleWake(file uint64) {
	w := &m.futexes
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.files == nil {
		w.files = map[uint64]bool{}
	}
	if w.files[file] = true; !w.running {
		w.running = true
		go m.wakeScheduled()
	}
}

// wakeScheduled runs until no file is left. It searches twice for each, because a thread may have been about to fall asleep.
func (m *Mount) wakeScheduled() {
	<-m.ready
	w, pause := &m.futexes, wakeFirst
	for again := map[uint64]bool{}; clock.Sleep(m.ctx, pause); {
		w.mu.Lock()
		fresh := w.files
		w.files, w.running = nil, len(fresh)+len(again) > 0
		running := w.running
		w.mu.Unlock()
		if !running {
			return
		}
		maps.Copy(again, fresh)
		woken, searched := m.wakeWaiters(again)
		if pause = backoff.After(pause, wakeFirst, wakeMost); woken == 0 {
			pause = wakeFirst
		}
		pause, again = max(pause, min(wakeRest*searched, time.Second)), map[uint64]bool{}
		maps.Copy(again, fresh)
	}
}

// wakeWaiters interrupts the threads that sleep on a futex in a shared mapping of one of the files, which must not change.
func (m *Mount) wakeWaiters(files map[uint64]bool) (woken int, took time.Duration) {
	began := time.Now()
	pids, _ := procinfo.Pids() // without /proc, nobody can be woken
	for _, pid := range pids {
		if _, hangs := m.futexes.searching.LoadOrStore(pid, nil); hangs {
			continue
		}
		done := make(chan int, 1)
		go func() {
			defer m.futexes.searching.Delete(pid)
			done <- m.wakeWaitersIn(pid, files)
		}()
		select {
		case n := <-done:
			woken += n
		case <-time.After(searchLimit):
		}
	}
	return woken, time.Since(began)
}

// wakeWaitersIn is wakeWaiters for one process.
func (m *Mount) wakeWaitersIn(pid int, files map[uint64]bool) (woken int) {
	mappings := sync.OnceValue(func() []*procfs.ProcMap {
		p, err := procfs.NewProc(pid)
		if err != nil {
			return nil
		}
		all, _ := p.ProcMaps() // the process may have ended
		return all
	})
	for _, thread := range procinfo.Threads(pid) {
		address, waits := procinfo.FutexAddress(thread)
		// A frozen thread could not stop for the tracer, and reads the futex again when it is thawed.
		if !waits || procinfo.StatusOf(thread).State() != 'S' || !slices.ContainsFunc(mappings(), func(p *procfs.ProcMap) bool {
			return uint64(p.StartAddr) <= address && address < uint64(p.EndAddr) && p.Perms.Shared &&
				p.Dev == unix.Mkdev(0, m.minor) && (files[p.Inode] || files[anyFile])
		}) {
			continue
		}
		if _, waits := procinfo.FutexAddress(thread); !waits { // some other calls would fail with EINTR
			continue
		}
		if err := ptrace.Trace(thread, func(*ptrace.Tracee) error { return nil }); err != nil {
			m.log.Debug("cannot wake a thread that waits for a futex", "thread", thread, "err", err)
		}
		woken++
	}
	return woken
}
