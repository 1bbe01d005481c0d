package fusefs

import (
	"runtime"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// Most requests are answered from memory in a few microseconds, and to wake a thread on a
// processor that sleeps takes several times as long. So one worker, the listener, reads a
// request, carries it out and reads the next, and no thread waits beside it for the kernel to
// wake. While requests come close together it does not sleep between them either.
//
// A listener that has to wait for something is relieved: another takes its place. Mostly that is
// known beforehand (Waits); a watch finds the other cases. After its request it stands by as the next
// relief, because a new goroutine would have to grow its stack again for every fsync.

const (
	// heldFor is how long a request may keep the listener without a word, and up to twice that.
	heldFor = 2 * time.Millisecond
	// closeLooks is how many times as long the close of a writer may keep it. Its program does not wait, and its next
	// call must not overtake the close, or watchers on other nodes would see them in the wrong order.
	closeLooks = 25
	// longCopy is from how many bytes on a read or write is worth another listener.
	longCopy = 256 << 10
	// awakeFor is how long the listener looks for the next request before it sleeps.
	awakeFor = 200 * time.Microsecond
	// awakeForRead replaces it while a program reads cached pages but must ask for the attributes before each read.
	// It exceeds the time for copying a megabyte.
	awakeForRead = 800 * time.Microsecond
	// maxMisses is how often in a row it does so in vain. Then it sleeps at once, until a
	// request comes within that time.
	maxMisses = 4
	// crowdedFrom: if the processor was away for so long while it looked, others have work for it.
	// The kernel runs a thread that wakes sooner than one that has given way. So it sleeps between
	// requests for crowdedTimes as long then, and crowdedMost at most: on a busy machine the
	// next try costs a few percent.
	crowdedFrom  = time.Millisecond
	crowdedTimes = 30
	crowdedMost  = 5 * time.Second
)

// post is the listener's place. Each request that is read there is a turn.
type post struct {
	turns   atomic.Uint64 // so far
	held    atomic.Uint64 // the turn that the listener is carrying out; 0: none
	watched atomic.Bool   // look is due
	seen    atomic.Uint64 // turns, when it looked last
	closing atomic.Uint64 // the last turn that closed a writer
	spared  atomic.Int32  // how often look has found the listener in that turn
	vigil   vigil         // the listener's, who hands it on with the place

	standing atomic.Bool   // a former listener stands by
	call     chan struct{} // it receives from this to become the listener again
}

// spawn starts the listener.
func (m *Mount) spawn() { m.workers.Go(func() { m.listen(false) }) }

// relieve starts another listener if the present one is still in that turn.
func (m *Mount) relieve(turn uint64) {
	if turn == 0 || !m.post.held.CompareAndSwap(turn, 0) {
		return
	}
	select {
	case m.post.call <- struct{}{}:
	default:
		go func() { // the one that is relieved has counted it
			defer m.workers.Done()
			for m.listen(true); m.standBy(); m.listen(true) {
				m.workers.Done() // it was counted again
			}
		}()
	}
}

// standBy waits until relieve calls. It returns false if another worker stands by already, or the connection ends.
func (m *Mount) standBy() bool {
	if !m.post.standing.CompareAndSwap(false, true) {
		return false
	}
	defer m.post.standing.Store(false)
	select {
	case <-m.post.call:
		return true
	case <-m.dead:
		return false
	}
}

// listen reads and carries out requests until it is relieved or the connection is over.
func (m *Mount) listen(relief bool) {
	m.workers.Add(1) // for its relief, which may be started when this one has ended
	w := m.pool.Get().(*worker)
	defer m.pool.Put(w)
	v := &m.post.vigil
	if relief {
		v.misses = maxMisses // the program that has asked last is waiting
		runtime.Gosched()    // for what it waits, before this thread sleeps in the kernel
	}
	for {
		in, err := m.receive(v)
		switch err {
		case nil:
		case unix.EINTR, unix.EAGAIN, unix.ENOENT: // ENOENT: the request was withdrawn
			continue
		default: // ENODEV: unmounted or aborted
			if err != unix.ENODEV {
				m.log.Error("reading requests failed", "err", err)
			}
			m.closing.Do(func() { close(m.dead) })
			m.workers.Done()
			return
		}
		w.turn, w.reading = m.post.turns.Add(1), false
		if closesWriter(in.b) {
			m.post.closing.Store(w.turn)
		}
		m.post.held.Store(w.turn)
		m.watch()
		w.handle(in)
		if !m.post.held.CompareAndSwap(w.turn, 0) {
			return
		}
		v.reading = w.reading
	}
}

// closesWriter reports whether a request releases a handle that was open for writing, and no lock.
func closesWriter(b []byte) bool {
	q, _ := overlay[fuse.ReleaseIn](b)
	return q != nil && q.Opcode == opRelease && q.Flags&syscall.O_ACCMODE != syscall.O_RDONLY && q.ReleaseFlags&fuse.FUSE_RELEASE_FLOCK_UNLOCK == 0
}

// watch sees to it that look is called.
func (m *Mount) watch() {
	if !m.post.watched.Load() && m.post.watched.CompareAndSwap(false, true) {
		m.post.seen.Store(m.post.turns.Load())
		time.AfterFunc(heldFor, m.look)
	}
}

// look relieves a listener that is in the same turn as last time. It goes on for as long as
// requests come.
func (m *Mount) look() {
	seen := m.post.seen.Load()
	if m.post.closing.Load() != seen || m.post.held.Load() != seen || m.post.spared.Add(1) > closeLooks {
		m.post.spared.Store(0)
		m.relieve(seen)
	}
	m.used.Notify()
	m.post.watched.Store(false)
	if m.post.turns.Load() != seen || m.post.held.Load() != 0 {
		m.watch()
	}
}

// vigil decides whether the listener stays awake for the next request.
type vigil struct {
	misses  int
	crowded time.Time // until then
	reading bool      // see awakeForRead
}

func (v *vigil) limit() time.Duration {
	if v.reading {
		return awakeForRead
	}
	return awakeFor
}

// read reads the next request.
func (v *vigil) read(fd int, b []byte) (int, error) {
	began := time.Now()
	if v.misses < maxMisses && began.After(v.crowded) {
		v.await(fd, began)
	}
	n, err := unix.Read(fd, b)
	if v.misses++; time.Since(began) < v.limit() {
		v.misses = 0
	}
	return n, err
}

// await returns when there is a request, or it is time to sleep. Whoever else has work for this
// processor goes first: it may be the program that is to ask.
func (v *vigil) await(fd int, began time.Time) {
	p := unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	var none unix.Timespec
	for last := began; last.Sub(began) < v.limit(); {
		// Neither call is worth telling Go's scheduler.
		if n, _, _ := syscall.RawSyscall6(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&p)), 1, uintptr(unsafe.Pointer(&none)), 0, 0, 0); n != 0 {
			return
		}
		syscall.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		now := time.Now()
		if away := now.Sub(last); away > crowdedFrom {
			v.crowded = now.Add(min(crowdedTimes*away, crowdedMost))
		}
		last = now
	}
}
