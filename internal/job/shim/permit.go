package shim

import (
	"cmp"
	"encoding/binary"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
)

// startLook is how often a permit that has lapsed looks for a program that is just being started.
const startLook = 5 * time.Millisecond

// permit freezes a job whenever the time until which it may run has passed, and thaws it when that time is
// extended. It never kills, because only the cluster state knows whether the job has been replaced.
//
// One goroutine freezes. Another reads the job's directory and thaws, so a stalled disk cannot delay a freeze.
type permit struct {
	s       *shim
	timer   *timer
	changed chan struct{}
	closed  chan struct{}

	mu      sync.Mutex // guards what follows
	end     clock.Instant
	freezer freezer
}

// newPermit lets the job run until end.
func (s *shim) newPermit(end int64) (*permit, error) {
	t, err := newTimer()
	if err != nil {
		return nil, err
	}
	p := &permit{s: s, timer: t, changed: make(chan struct{}, 1), closed: make(chan struct{}), freezer: freezer{s: s}}
	p.extend(end)
	t.wg.Go(p.enforce)
	t.wg.Go(p.follow)
	return p, nil
}

func (p *permit) close() {
	close(p.closed)
	p.timer.close()
}

// extend never shortens the permit.
func (p *permit) extend(end int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if clock.Instant(end) <= p.end {
		return
	}
	p.end = clock.Instant(end)
	if p.timer.set(end); p.freezer.engaged() {
		p.wake()
	}
}

func (p *permit) wake() {
	select {
	case p.changed <- struct{}{}:
	default:
	}
}

func (p *permit) until() clock.Instant {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.end
}

// await returns when the job may run.
func (p *permit) await() {
	for p.until() <= clock.Now() {
		time.Sleep(frozenLook)
	}
}

// enforce repeats the freeze while the permit has lapsed, in case something else thaws the job.
func (p *permit) enforce() {
	for b := make([]byte, 8); ; {
		if _, err := p.timer.f.Read(b); err != nil {
			return // the job is over
		}
		p.mu.Lock()
		if now := clock.Now(); now >= p.end {
			next := frozenLook
			if len(p.s.procs.live()) != 1 { // not only the shim
				p.freezer.freeze()
			} else if p.s.forking.Load() {
				next = startLook
			}
			p.timer.set(int64(now.Add(next)))
		}
		p.mu.Unlock()
	}
}

// follow takes renewals from the job's directory, and thaws the job.
func (p *permit) follow() {
	for {
		select {
		case <-p.closed:
			return
		case <-p.changed:
		case <-time.After(min(max(p.until().Sub(clock.Now())/2, frozenLook), leaseLook)):
		}
		end := p.s.lockedLease()
		if end == 0 { // reading the file can block on a stalled disk
			end = p.s.noted()
		}
		p.extend(end)
		p.thaw()
	}
}

// thaw leaves the job frozen while the daemon holds it too.
func (p *permit) thaw() {
	p.mu.Lock()
	due := p.freezer.engaged()
	p.mu.Unlock()
	if !due || p.s.held() {
		return
	}
	p.mu.Lock()
	if clock.Now() < p.end {
		p.freezer.thaw()
	}
	p.mu.Unlock()
	if p.s.held() { // since just now, and the daemon may have found the job frozen
		p.mu.Lock()
		p.freezer.freeze()
		p.mu.Unlock()
	}
}

// held reports whether the daemon has frozen a detached job for a reason of its own.
func (s *shim) held() bool {
	return s.dir >= 0 && (unix.Faccessat(s.dir, SuspendedFile, unix.F_OK, 0) == nil || unix.Faccessat(s.dir, PausedFile, unix.F_OK, 0) == nil)
}

// LockLease extends the lease of a job whose shim has lost its link, without writing to the disk. The end of the lease is
// the length of a read lock on the job's directory. The lock ends when dir is closed, so LeaseFile must follow it.
func LockLease(dir *os.File, end int64) error {
	conn, err := dir.SyscallConn()
	if err != nil {
		return err
	}
	closed := conn.Control(func(fd uintptr) {
		err = unix.FcntlFlock(fd, unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_RDLCK, Len: end})
	})
	return cmp.Or(closed, err)
}

// lockedLease returns the end of the lease that a daemon has set with LockLease, or 0.
func (s *shim) lockedLease() int64 {
	lock := unix.Flock_t{Type: unix.F_WRLCK}
	if s.dir < 0 || unix.FcntlFlock(uintptr(s.dir), unix.F_OFD_GETLK, &lock) != nil || lock.Type != unix.F_RDLCK {
		return 0
	}
	return lock.Len
}

// noted returns the content of LeaseFile, or 0.
func (s *shim) noted() int64 {
	if s.dir < 0 {
		return 0
	}
	fd, err := unix.Openat(s.dir, LeaseFile, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0
	}
	defer unix.Close(fd)
	var b [8]byte
	if n, err := unix.Pread(fd, b[:], 0); err != nil || n < len(b) {
		return 0
	}
	return int64(binary.LittleEndian.Uint64(b[:]))
}

// note creates LeaseFile, from which the next daemon learns since when the job has been frozen.
func (p *permit) note() {
	fd, err := unix.Openat(p.s.dir, LeaseFile, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return // the pause then counts against the job's time limit
	}
	defer unix.Close(fd)
	unix.Write(fd, binary.LittleEndian.AppendUint64(nil, uint64(p.until())))
}
