package shim

import (
	"errors"
	"os"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
)

// timer wakes on the boot-time clock.
type timer struct {
	fd int
	f  *os.File
	wg sync.WaitGroup // who waits for it
}

// close returns when the timer can end nothing any more.
func (t *timer) close() {
	t.f.Close()
	t.wg.Wait()
}

func newTimer() (*timer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, err
	}
	return &timer{fd: fd, f: os.NewFile(uintptr(fd), "lease")}, nil
}

func (t *timer) set(at int64) error {
	it := unix.ItimerSpec{Value: unix.NsecToTimespec(max(at, 1))} // zero would disarm it
	return unix.TimerfdSettime(t.fd, unix.TFD_TIMER_ABSTIME, &it, nil)
}

// enforceLease begins to enforce Spec.Deadline, and sets s.renew.
func (s *shim) enforceLease() (err error) {
	switch {
	case s.spec.Deadline == 0:
	case s.dir < 0:
		s.renew, err = s.watch(s.spec.Deadline)
	default:
		s.permit, err = s.newPermit(s.spec.Deadline)
		s.renew = s.permit.extend
	}
	return err
}

// runUntil obeys ToShim.RunUntil.
func (s *shim) runUntil(end int64) {
	var err error
	if s.permit != nil {
		s.permit.extend(end)
	} else if s.permit, err = s.newPermit(end); err != nil {
		quit(nil)
	}
}

// watch ends an attached job at the deadline, and returns the function that moves the deadline. If the shim
// itself was paused, the home may be healthy, so the job is only stopped at first.
func (s *shim) watch(deadline int64) (func(int64), error) {
	t, f, set := s.timer, s.timer.f, s.timer.set
	var mu sync.Mutex
	last, next := deadline, firstLook(deadline)
	if err := set(next); err != nil {
		return nil, err
	}
	var stood bool        // since the time was moved last
	var thaw func()       // not nil: the job stands still
	var end clock.Instant // of that
	t.wg.Go(func() {
		var b [8]byte
		for {
			_, err := f.Read(b[:])
			if errors.Is(err, os.ErrClosed) {
				return // the job is over
			}
			mu.Lock()
			now := clock.Now()
			stood = stood || now.Sub(clock.Instant(next)) > frozenLook
			over := now >= clock.Instant(last)
			switch {
			case err != nil, over && !stood, over && thaw != nil && now >= end:
				quit(nil) // what it has in /tmp is for the daemon to put away
			case over && thaw == nil:
				stopped := s.stopAll()
				thaw, end = func() { s.continueAll(stopped) }, now.Add(frozenFor)
			case !over && thaw != nil:
				thaw()
				thaw = nil
			}
			if next = min(last, int64(now.Add(leaseLook))); thaw != nil {
				next = int64(now.Add(frozenLook))
			}
			set(next)
			mu.Unlock()
		}
	})
	return func(at int64) {
		mu.Lock()
		defer mu.Unlock()
		if at <= last {
			return
		}
		if last = at; thaw == nil {
			next, stood = firstLook(at), false
			set(next)
		}
	}, nil
}

// firstLook is when the shim looks whether it stands still itself, while it hears of no
// later end of the lease; then every leaseLook.
func firstLook(deadline int64) int64 {
	return min(deadline, max(deadline-int64(2*leaseLook), int64(clock.Now().Add(leaseLook))))
}
