package shim

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"strconv"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

// What is on its way in a job's streams goes along when it moves. Of each stream that is what its
// ring holds, and what waits outside the ring: output that the program has written, input that it
// is to get first. What the kernel holds of its input is apart from both (UnreadFile).
func ringFile(fd int) string    { return "ring-" + strconv.Itoa(fd) }
func waitingFile(fd int) string { return "waiting-" + strconv.Itoa(fd) }

// all returns the shim's ends that there are.
func (e *ends) all() (fs []*os.File) {
	for _, f := range append(e.files[:], e.master) {
		if f != nil {
			fs = append(fs, f)
		}
	}
	return fs
}

// haltAgain is how soon who carries a stream is woken again: it may have set a time of its own.
const haltAgain = time.Millisecond

// halt returns when nobody carries the streams.
func (e *ends) halt() {
	e.stop()
	halted := make(chan struct{})
	go func() {
		e.pumps.Wait()
		close(halted)
	}()
	for {
		for _, f := range e.all() {
			f.SetDeadline(time.Unix(1, 0))
		}
		select {
		case <-halted:
			return
		case <-time.After(haltAgain):
		}
	}
}

// resume has the streams carried, for the first time or again.
func (e *ends) resume(set *ringbuf.Set) {
	if e.carried != nil {
		for _, f := range e.all() {
			f.SetDeadline(time.Time{})
		}
		select {
		case <-e.dead:
			e.hurry()
		default:
		}
	}
	e.carried, e.stop = context.WithCancel(context.Background())
	for _, o := range e.outlets {
		if o != nil {
			o.halt, o.late = e.carried.Done(), 0
		}
	}
	if e.kept[0] != nil {
		e.keep()
	} else {
		e.flow(e.carried, set)
	}
}

// pump runs something that halt waits for.
func (e *ends) pump(f func()) {
	e.pumps.Add(1)
	e.wg.Go(func() {
		defer e.pumps.Done()
		f()
	})
}

// pack puts what is in the streams into dir, or for a detached job into its files. Nobody carries
// them, and the program stands still. If it stays, all is there as before.
func (e *ends) pack(set *ringbuf.Set, dir *os.File) (s Streams, err error) {
	buf := make([]byte, copyBuf)
	for fd, o := range e.outlets {
		for o != nil {
			n, err := o.rest(buf)
			if err != nil {
				break
			}
			if w := e.kept[fd-1]; w != nil {
				w.Write(buf[:n])
			} else {
				o.first = append(o.first, buf[:n]...)
			}
		}
	}
	if e.kept[0] != nil {
		return s, nil
	}
	s.Metered = e.meter != nil && set.Rings[0].Used() != ringbuf.Uncounted
	if e.master != nil {
		s.Front = e.front()
		err = errors.Join(e.untype(), put(dir, UnreadFile, e.typed))
	}
	for fd, r := range set.Rings {
		waiting, rest := e.first, []byte(nil)
		if o := e.outlets[fd]; o != nil {
			waiting = o.first
		} else if fd > 0 {
			continue
		}
		s.At[fd], rest = r.Rest()
		err = errors.Join(err, put(dir, ringFile(fd), rest), put(dir, waitingFile(fd), waiting))
	}
	return s, err
}

// unpack makes the streams of a job that arrives what they were, before it runs.
func (e *ends) unpack(set *ringbuf.Set, dir *os.File, s *Streams) (err error) {
	take := func(name string) []byte {
		b, gerr := get(dir, name)
		err = errors.Join(err, gerr)
		return b
	}
	for fd, r := range set.Rings {
		rest, waiting := take(ringFile(fd)), take(waitingFile(fd))
		err = errors.Join(err, r.Seed(s.At[fd], rest))
		if o := e.outlets[fd]; o != nil {
			o.first = waiting
		} else if fd == 0 {
			e.first = waiting
		}
	}
	if e.master == nil {
		e.first = append(take(UnreadFile), e.first...)
		if s.Metered && e.files[0] != nil {
			e.meter = &meter{pipe: e.files[0], ring: set.Rings[0], fed: s.At[0] - min(uint64(len(e.first)), s.At[0])}
		} else {
			set.Rings[0].Use(ringbuf.Uncounted)
		}
		return err
	}
	e.typed = take(UnreadFile)
	e.unread()
	e.give(s.Front)
	return err
}

func put(dir *os.File, name string, b []byte) error {
	if len(b) == 0 {
		return nil
	}
	fd, err := unix.Openat(int(dir.Fd()), name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return err
	}
	f := os.NewFile(uintptr(fd), name)
	_, err = f.Write(b)
	return errors.Join(err, f.Close())
}

func get(dir *os.File, name string) ([]byte, error) {
	fd, err := unix.Openat(int(dir.Fd()), name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err == unix.ENOENT {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	f := os.NewFile(uintptr(fd), name)
	defer f.Close()
	return io.ReadAll(f)
}

// quietly calls f with the program's side of the terminal, which is the shim's meanwhile, and
// neither shows, changes nor heeds what is typed. lines says whether it gives that line by line.
func (e *ends) quietly(lines bool, f func(slave int, was *unix.Termios)) (err error) {
	front := e.front()
	e.give(unix.Getpgrp())
	defer e.give(front)
	e.control(func(master int) {
		slave, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK)
		if en != 0 {
			err = en
			return
		}
		defer unix.Close(int(slave))
		var was *unix.Termios
		if was, err = unix.IoctlGetTermios(master, unix.TCGETS); err != nil {
			return
		}
		t := *was
		t.Iflag &^= unix.ICRNL | unix.INLCR | unix.IGNCR | unix.ISTRIP | unix.IUCLC | unix.PARMRK | unix.IXON
		t.Lflag &^= unix.ECHO | unix.ECHONL | unix.ISIG | unix.IEXTEN
		t.Cc[unix.VERASE], t.Cc[unix.VKILL], t.Cc[unix.VMIN], t.Cc[unix.VTIME] = 0, 0, 1, 0
		if !lines {
			t.Lflag &^= unix.ICANON
		}
		if err = unix.IoctlSetTermios(master, unix.TCSETS, &t); err == nil {
			f(int(slave), was)
			err = unix.IoctlSetTermios(master, unix.TCSETS, was)
		}
	})
	return err
}

// untype takes out of the terminal what was typed and not read.
func (e *ends) untype() error {
	return e.quietly(false, func(slave int, was *unix.Termios) {
		// So much it has shown and made ready for the program. Beyond that it was full.
		ready, _ := unix.IoctlGetInt(slave, unix.TIOCINQ)
		var all []byte
		for buf := make([]byte, copyBuf); ; {
			n, err := unix.Read(slave, buf)
			if err != nil || n <= 0 {
				break
			}
			all = append(all, buf[:n]...)
		}
		ready = min(ready, len(all))
		if e.typed, e.first = all[:ready:ready], append(all[ready:], e.first...); was.Lflag&unix.ICANON != 0 {
			e.typed = bytes.ReplaceAll(e.typed, []byte{0}, []byte{was.Cc[unix.VEOF]}) // so the kernel notes Ctrl-D
		}
	})
}

// unread puts that back, into this terminal or the next.
func (e *ends) unread() {
	if len(e.typed) == 0 {
		return
	}
	e.quietly(true, func(slave int, _ *unix.Termios) {
		for i := range e.typed { // not by the master, whose bytes arrive some time later
			unix.Syscall(unix.SYS_IOCTL, uintptr(slave), unix.TIOCSTI, uintptr(unsafe.Pointer(&e.typed[i])))
		}
	})
	e.typed = nil
}
