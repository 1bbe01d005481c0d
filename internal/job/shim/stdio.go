package shim

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/logs"
	"github.com/unum-os/unum/internal/job/ringbuf"
)

// pipeSize is asked for a program's pipes: fewer switches for bulk output. The
// kernel's default remains where it is not granted.
const pipeSize = 256 << 10

// copyBuf is the size of one read of what a detached job prints, in bytes.
const copyBuf = 64 << 10

// stray is how long output may still come, after all processes of the job are dead,
// from a process elsewhere that was given the descriptor.
const stray = 50 * time.Millisecond

// reopen is how often a terminal that nobody has open is looked at again.
const reopen = 20 * time.Millisecond

// ends are the shim's ends of a job's streams.
type ends struct {
	files   [ringbuf.Streams]*os.File // of its pipes; nil where it has none
	pipes   [ringbuf.Streams]uint64   // their inodes
	intake  *intake                   // nil unless its input can be rewound
	meter   *meter                    // nil unless its caller Peeks
	master  *os.File                  // of its terminal
	outlets [ringbuf.Streams]*outlet  // what it writes; its terminal is 1
	kept    [2]io.Writer              // where that goes if it is detached
	opened  [2]io.Closer              // the logs behind kept, from their first write on
	first   []byte                    // input that it gets before the ring's, after a move
	typed   []byte                    // what was taken out of its terminal, for a move
	watch   func(keys []byte)         // sees what is typed before the terminal does; may be nil
	given   chan struct{}             // told when a process group gets the terminal
	dead    chan struct{}             // closed when nothing of the job runs any more
	over    chan struct{}             // closed when nobody needs the streams any more
	wg      sync.WaitGroup            // who carries them

	carried context.Context // ends when they are to be held (halt)
	stop    context.CancelFunc
	pumps   sync.WaitGroup // those of wg that return then
}

// lay makes the pipes and the terminal that the program needs, and puts its ends of
// them where it will find them.
func (e *ends) lay(sp *Spec, in *ringbuf.Ring) error {
	e.given, e.dead, e.over = make(chan struct{}, 1), make(chan struct{}), make(chan struct{})
	p := &sp.Program
	slave := -1
	if p.NeedsTTY() {
		var err error
		if slave, err = e.openTerminal(p, sp.UID); err != nil {
			return err
		}
		defer unix.Close(slave)
		e.outlets[1] = &outlet{f: e.master, dead: e.dead, empty: make(chan struct{})}
	}
	for fd, kind := range p.Stdio {
		switch kind {
		case jobapi.Null, jobapi.Full: // opened among the job's mounts, or it could not move
			path := os.DevNull
			if kind == jobapi.Full {
				path = "/dev/full"
			}
			device, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
			if err != nil {
				return &os.PathError{Op: "open", Path: path, Err: err}
			}
			unix.Dup3(device, fd, 0)
			unix.Close(device)
		case jobapi.Broken:
			theirs, mine, err := pipe(false)
			if err != nil {
				return err
			}
			mine.Close()
			unix.Dup3(theirs, fd, 0)
			unix.Close(theirs)
		case jobapi.TTY:
			unix.Dup3(slave, fd, 0)
		case jobapi.Same:
			unix.Dup3(1, fd, 0)
		case jobapi.Pipe:
			theirs, mine, err := pipe(fd == 0)
			if err != nil {
				return err
			}
			if err := unix.Fchown(theirs, int(sp.UID), int(sp.GID)); err != nil { // it may open it anew, as /dev/stdout
				return &os.SyscallError{Syscall: "fchown", Err: err}
			}
			var st unix.Stat_t
			unix.Fstat(theirs, &st)
			if unix.Dup3(theirs, fd, 0); fd == 0 && p.Rewinds {
				e.intake = &intake{pipe: mine, theirs: theirs}
			} else {
				unix.Close(theirs)
			}
			if e.files[fd], e.pipes[fd] = mine, st.Ino; fd > 0 {
				e.outlets[fd] = &outlet{f: mine, dead: e.dead}
			} else if p.Peeks {
				e.meter = &meter{pipe: mine, ring: in, exact: p.Child != nil}
			}
		}
	}
	return nil
}

// pipe makes a pipe: theirs is for the program and blocks, mine is for the
// poller and does not. Each end has a state of its own.
func pipe(theyRead bool) (theirs int, mine *os.File, err error) {
	var p [2]int
	if err := unix.Pipe2(p[:], unix.O_CLOEXEC); err != nil {
		return 0, nil, &os.SyscallError{Syscall: "pipe2", Err: err}
	}
	unix.FcntlInt(uintptr(p[0]), unix.F_SETPIPE_SZ, pipeSize)
	if !theyRead {
		p[0], p[1] = p[1], p[0]
	}
	unix.SetNonblock(p[1], true)
	return p[0], os.NewFile(uintptr(p[1]), "pipe"), nil
}

// ttyGroup is the group that may write to terminals, by convention on Linux.
const ttyGroup = 5

// openTerminal opens a pseudo-terminal that belongs to uid, as the caller's is
// set. It is that of the shim's session, in which the shim is to the program what a
// shell is.
func (e *ends) openTerminal(p *jobapi.Program, uid uint32) (slave int, err error) {
	m, err := unix.Open("/dev/ptmx", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return 0, &os.PathError{Op: "open", Path: "/dev/ptmx", Err: err}
	}
	e.master = os.NewFile(uintptr(m), "/dev/ptmx")
	if err := unix.IoctlSetPointerInt(m, unix.TIOCSPTLCK, 0); err != nil {
		return 0, err
	}
	// By the master, not by name: /dev may show another instance.
	fd, _, en := unix.Syscall(unix.SYS_IOCTL, uintptr(m), unix.TIOCGPTPEER, unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC)
	if en != 0 {
		return 0, en
	}
	slave = int(fd)
	if err := errors.Join(unix.Fchown(slave, int(uid), ttyGroup), unix.Fchmod(slave, 0o620), unix.IoctlSetInt(slave, unix.TIOCSCTTY, 0)); err != nil {
		unix.Close(slave)
		return 0, err
	}
	if t := p.Termios; t != nil {
		if now, err := unix.IoctlGetTermios(slave, unix.TCGETS); err == nil {
			now.Iflag, now.Oflag, now.Lflag = t.Iflag, t.Oflag, t.Lflag
			// Speed and character size are the device's own matter.
			copy(now.Cc[:], t.Cc)
			unix.IoctlSetTermios(slave, unix.TCSETS, now)
		}
	}
	if p.Window != nil {
		e.resize(p.Window)
	}
	return slave, nil
}

// resize gives the terminal a new size; the kernel tells the foreground group.
func (e *ends) resize(w *jobapi.Window) {
	e.control(func(fd int) {
		unix.IoctlSetWinsize(fd, unix.TIOCSWINSZ, &unix.Winsize{Row: w.Rows, Col: w.Cols, Xpixel: w.X, Ypixel: w.Y})
	})
}

// give gives the terminal to a process group: only that may read it.
func (e *ends) give(pgid int) {
	e.control(func(fd int) { unix.IoctlSetPointerInt(fd, unix.TIOCSPGRP, pgid) })
	select {
	case e.given <- struct{}{}:
	default:
	}
}

// front returns the process group that has the terminal.
func (e *ends) front() (pgid int) {
	e.control(func(fd int) { pgid, _ = unix.IoctlGetInt(fd, unix.TIOCGPGRP) })
	return pgid
}

// control calls f with the terminal, if the program has one.
func (e *ends) control(f func(fd int)) {
	if e.master == nil {
		return
	}
	if rc, err := e.master.SyscallConn(); err == nil {
		rc.Control(func(fd uintptr) { f(int(fd)) })
	}
}

// shown returns how much the terminal has shown so far, when all of that is in its ring.
func (e *ends) shown(set *ringbuf.Set) uint64 {
	if e.master == nil {
		return 0
	}
	e.outlets[1].settle()
	return set.Rings[1].At()
}

// flow carries the streams between the program and their rings, until ctx ends.
func (e *ends) flow(ctx context.Context, set *ringbuf.Set) {
	if e.master != nil {
		e.pump(func() { // what is typed
			if e.feed(ctx, set.Rings[0], keys{e}) == nil {
				e.finish(ctx)
			}
		})
		e.pump(func() {
			if set.Rings[1].FillUntil(ctx, e.outlets[1]) == ringbuf.ErrGone {
				io.Copy(io.Discard, e.outlets[1]) // as a terminal whose window was closed
			}
		})
	}
	for fd, f := range e.files {
		r := set.Rings[fd]
		switch {
		case f == nil:
		case fd == 0:
			e.pump(func() {
				var w io.Writer = f
				if e.intake != nil {
					w = e.intake
				} else if e.meter != nil {
					w = e.meter.resume(ctx)
				}
				if e.feed(ctx, r, w); ctx.Err() == nil {
					f.Close()
				}
			})
		default:
			e.pump(func() {
				if r.FillUntil(ctx, e.outlets[fd]); ctx.Err() == nil {
					f.Close()
				}
			})
			e.pump(func() {
				select {
				case <-r.Gone():
					f.Close() // the program meets a pipe without a reader, as it would have where it was typed
				case <-e.over:
				case <-ctx.Done():
				}
			})
		}
	}
}

// feed gives the program its input.
func (e *ends) feed(ctx context.Context, r *ringbuf.Ring, w io.Writer) error {
	if len(e.first) > 0 {
		n, err := w.Write(e.first)
		if e.first = e.first[n:]; err != nil {
			if ctx.Err() == nil {
				r.Refuse()
			}
			return err
		}
	}
	return r.DrainUntil(ctx, w)
}

// keys types at the program's terminal. A key is for the program: while the shim itself
// has the terminal, an interrupt would reach nobody.
type keys struct{ e *ends }

func (k keys) Write(p []byte) (int, error) {
	for k.e.front() == unix.Getpgrp() {
		select {
		case <-k.e.given:
		case <-time.After(typeAgain): // a program can take the terminal by itself
		case <-k.e.dead:
			return 0, os.ErrClosed
		case <-k.e.carried.Done():
			return 0, os.ErrDeadlineExceeded
		case <-k.e.over:
			return 0, os.ErrClosed
		}
	}
	if k.e.watch != nil {
		k.e.watch(p)
	}
	return k.e.master.Write(p)
}

// keepIn has what the program of a detached job prints written to the job's directory.
func (e *ends) keepIn(dir int, b logs.Bound) {
	for i, name := range logs.Streams {
		e.kept[i] = lazyLog(sync.OnceValue(func() io.Writer {
			log := logs.Open(dir, name, b)
			e.opened[i] = log
			return log
		}))
	}
}

// lazyLog opens a log at its first write, because the earlier output of a live task arrives after its start.
type lazyLog func() io.Writer

func (l lazyLog) Write(b []byte) (int, error) { return l().Write(b) }

// keep writes it there, until the streams are held.
func (e *ends) keep() {
	for i, w := range e.kept {
		e.pump(func() {
			if io.CopyBuffer(w, e.outlets[1+i], make([]byte, copyBuf)); e.carried.Err() == nil {
				e.files[1+i].Close()
			}
		})
	}
}

// typeAgain is the pause between two ends of input, and between two looks at who has the
// terminal.
const typeAgain = 200 * time.Millisecond

// finish types the end of input, as a person does at a program that goes on to read: once
// for a line that was begun, once for the end, and again for whoever reads next.
func (e *ends) finish(ctx context.Context) {
	for {
		key := byte(4) // Ctrl-D
		e.control(func(fd int) {
			if t, err := unix.IoctlGetTermios(fd, unix.TCGETS); err == nil && t.Cc[unix.VEOF] != 0 {
				key = t.Cc[unix.VEOF]
			}
		})
		e.master.Write([]byte{key})
		select {
		case <-e.dead:
			return
		case <-ctx.Done():
			return
		case <-time.After(typeAgain):
		}
	}
}

// free returns when nobody carries the streams any more.
func (e *ends) free(set *ringbuf.Set) {
	close(e.over)
	ringbuf.Close(e.all())
	set.Rings[0].End(set.Rings[0].At())
	for _, out := range set.Rings[1:] {
		out.Refuse()
	}
	e.wg.Wait()
	for _, log := range e.opened {
		if log != nil {
			log.Close()
		}
	}
}

// close is told that no process of the job is left.
func (e *ends) close() {
	close(e.dead)
	e.hurry()
}

// hurry has output end soon.
func (e *ends) hurry() {
	for _, f := range append(e.files[1:], e.master) {
		if f != nil {
			f.SetReadDeadline(time.Now().Add(stray))
		}
	}
}

// mostHeld is more than a terminal holds, in bytes.
const mostHeld = 64 << 10

// outlet is where output comes from: a pipe, or the master of a terminal.
type outlet struct {
	f    *os.File
	dead <-chan struct{}
	halt <-chan struct{} // closed while the streams are held

	first []byte        // what was taken out of it for a move
	late  int           // bytes read since somebody settles; for who reads
	one   sync.Mutex    // settles at a time
	empty chan struct{} // for settle: it holds nothing, and all before is in the ring
}

// settle returns when what the program has written by now is in the ring.
func (o *outlet) settle() {
	o.one.Lock()
	defer o.one.Unlock()
	o.f.SetReadDeadline(time.Unix(1, 0))
	select {
	case <-o.empty:
	case <-o.dead:
	case <-o.halt:
	}
}

// settled lets settle return, and whoever reads wait again.
func (o *outlet) settled() {
	o.late = 0
	o.f.SetReadDeadline(time.Time{})
	select {
	case o.empty <- struct{}{}:
	case <-o.dead:
	case <-o.halt:
	}
	select {
	case <-o.dead: // close may have set that time before
		o.f.SetReadDeadline(time.Now().Add(stray))
	default:
	}
}

func (o *outlet) Read(p []byte) (n int, err error) {
	if len(o.first) > 0 {
		n = copy(p, o.first)
		o.first = o.first[n:]
		return n, nil
	}
	if o.late >= mostHeld { // all that was there is in the ring, and more comes all the time
		o.settled()
	}
	for !o.halted() {
		n, err = o.f.Read(p)
		switch {
		case err != nil && o.halted():
		case errors.Is(err, os.ErrDeadlineExceeded):
			n, err = o.rest(p)
			select {
			case <-o.dead:
				return n, err
			default:
			}
			if err == nil {
				o.late += n
				return n, nil
			}
			o.settled()
		case errors.Is(err, unix.EIO):
			// Nobody has the terminal open just now, but someone of its session may
			// open it again; to close it would hang up on them.
			select {
			case <-o.dead:
				return o.rest(p) // of who opened it meanwhile
			case <-o.halt:
			case <-time.After(reopen):
			}
		default:
			return n, err
		}
	}
	return 0, os.ErrDeadlineExceeded
}

// More is of ringbuf.PartReader.
func (o *outlet) More() bool {
	n := len(o.first)
	if rc, err := o.f.SyscallConn(); n == 0 && err == nil {
		rc.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) })
	}
	return n > 0
}

func (o *outlet) halted() bool {
	select {
	case <-o.halt:
		return true
	default:
		return false
	}
}

// rest reads what a pipe or terminal still holds, without waiting for more.
func (o *outlet) rest(p []byte) (n int, err error) {
	rc, err := o.f.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = unix.EINTR
	for err == unix.EINTR {
		if cerr := rc.Control(func(fd uintptr) { n, err = unix.Read(int(fd), p) }); cerr != nil {
			return 0, cerr
		}
	}
	if err != nil || n <= 0 {
		return 0, io.EOF
	}
	return n, nil
}
