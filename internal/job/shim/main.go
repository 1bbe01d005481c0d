package shim

import (
	"context"
	"errors"
	"io"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/spread"
	"github.com/unum-os/unum/internal/sys/kernel"
	"github.com/unum-os/unum/internal/sys/proctitle"
)

// Main is the shim's whole life. It does not return.
func Main() {
	runtime.LockOSThread() // no job gets this thread, which stays
	// A program of root's that signals process 1 must not take the shim with it.
	signal.Ignore(unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
		unix.SIGPIPE, unix.SIGALRM, unix.SIGTSTP, unix.SIGTTIN, unix.SIGTTOU)
	proctitle.Set()
	if err := kernel.CloseOnExecFrom(linkFD); err != nil { // a job must not get the link to the daemon
		os.Stderr.WriteString("unum: " + err.Error() + "\n")
		os.Exit(125)
	}
	if os.Getpid() != 1 {
		os.Stderr.WriteString("unum: this internal command is started by the daemon; do not run it directly\n")
		os.Exit(125)
	}
	link := os.NewFile(linkFD, "link")
	var streams []*os.File
	for i := range ringbuf.Files {
		streams = append(streams, os.NewFile(uintptr(ringFD+i), "streams"))
	}
	warm()
	go openDoor()
	for first := true; ; first = false {
		next := make(chan []*os.File)
		go func() {
			// Never unlocked: the thread ends with the job, and with it the job's view of the
			// mounts and its IPC namespace.
			runtime.LockOSThread()
			next <- (&shim{link: link}).main(streams, first)
		}()
		streams = <-next
	}
}

// shim is one job's.
type shim struct {
	link *os.File // written by listen alone, under mu
	spec Spec
	dir  int // the job's directory, for a detached job

	share uintptr // of shares
	null  int     // /dev/null of the node, for the shim itself when the program has its descriptors
	timer *timer  // of the lease
	set   *ringbuf.Set
	ends  ends
	procs procs
	nums  *numbers
	next  chan []*os.File // the streams of the next job

	pipes     []redirection   // until the start
	child     childFiles      // if the program is a spread one
	watcher   *spread.Watcher // nil unless the job has spread programs
	unwatched bool            // the watcher has ended before the program

	thread int               // that has the job's mounts
	own    map[string]string // Tool.Mounts of its restore
	pts    devpts            // of a job that arrives, until it runs
	renew  func(int64)       // moves the end of the lease
	permit *permit           // nil: the job is never frozen

	frozen  atomic.Bool  // by stopAll
	forking atomic.Bool  // the program is being started
	lingers atomic.Int64 // see ToShim.Linger

	interruption interruption
	use          useWatcher

	mu      sync.Mutex // guards what follows, and writes on link
	program int        // its pid
	size    int64      // of its file, if it is known
	pgid    int        // its process group; 0 before its start and after its end
	end     *Exited    // how it ended
	turn    int        // of the last jobapi.Tell that continued it
	halts   int        // counts its stops and continues
	stopped *jobapi.Stopped
	ending  bool // the program has ended
	leaving *leaving
}

// main waits for a job, with all done that can be done before, and runs it. It returns
// the streams of the next one when the manager has another use for the shim.
func (s *shim) main(streams []*os.File, first bool) []*os.File {
	s.prepare(streams)
	if !first {
		Write(s.link, FromShim{Ready: true}) // the manager's end shows in what follows
	}
	r := &receiver{link: s.link, still: true}
	s.hear(r)
	if path := s.spec.unlike(); path != "" {
		Write(s.link, FromShim{Unlike: path})
		s.hear(r)
	}
	err := setup()
	if err == nil {
		err = s.spec.isolate()
	}
	if err == nil {
		r.fds, err = s.spec.mountView(r.fds)
	}
	if err == nil {
		err = s.spec.confine()
	}
	if err == nil {
		err = s.child.createSpool(&s.spec)
	}
	if err == nil {
		if err := s.spec.enterWithGrafts(); err != nil {
			s.fail(&Failed{Step: StepRoot, Errno: int(errno(err)), Text: err.Error()})
		}
		s.procs, err = openProcs()
	}
	if err == nil {
		err = s.spec.mountSecrets()
	}
	if err != nil {
		s.fail(&Failed{Step: StepSetup, Errno: int(errno(err)), Text: err.Error()})
	}
	if f := s.spec.look(); f != nil {
		s.fail(f)
	}
	if s.spec.Only {
		Write(s.link, FromShim{Ready: true})
		os.Exit(0)
	}
	if r.fds, err = s.takeFiles(r.fds); err != nil {
		s.fail(&Failed{Step: StepSetup, Text: err.Error()})
	}
	if s.spec.Root == nil && s.spec.View == "" {
		s.use.start(s.spec.UID)
	}
	s.dir = -1
	if len(r.fds) == 1 {
		s.dir = r.fds[0]
	}
	if s.spec.Arrives {
		err = s.layArriving()
	} else if err = s.ends.lay(&s.spec, s.set.Rings[0]); err == nil {
		err = s.child.lay(&s.spec)
	}
	if err != nil {
		s.fail(&Failed{Step: StepSetup, Errno: int(errno(err)), Text: err.Error()})
	}
	s.thread, s.renew = unix.Gettid(), func(int64) {}
	arrived, over := make(chan struct{}), make(chan struct{})
	if s.spec.Arrives {
		// Until now the numbers were low, and none of the job's.
		run := s.arrive(arrived)
		s.program, s.turn, s.spec.Deadline, s.spec.Note = run.Program, run.Streams.Turn, run.Deadline, run.Note
	} else {
		close(arrived)
	}
	s.nums = number(s.spec.Numbers, s.procs)
	s.mu.Lock() // until the program exists
	if err := s.enforceLease(); err != nil {
		s.fail(&Failed{Step: StepSetup, Errno: int(errno(err)), Text: "lease timer: " + err.Error()})
	}
	permit := s.permit
	go s.listen()
	var host sync.WaitGroup
	host.Go(func() {
		<-arrived
		s.host(over)
	})
	if permit != nil && !s.spec.Arrives { // the start may have been slow
		permit.await()
	}
	s.run()
	s.use.stop()
	streams = <-s.next  // the streams are kept until the manager has no more need of them, or the lease ends
	if streams == nil { // the next daemon waits for the shim's end, and reads the exit file
		os.Exit(0)
	}
	close(over)
	host.Wait()
	s.timer.close()
	if s.permit != nil {
		s.permit.close()
	}
	s.procs.dir.Close()
	s.ends.free(s.set)
	s.set.Close()
	if s.dir >= 0 {
		unix.Close(s.dir)
	}
	return streams
}

// hear waits for a spec.
func (s *shim) hear(r *receiver) {
	var m ToShim
	for m.Spec == nil {
		if err := Read(r, &m); err != nil {
			os.Exit(125) // the manager has gone, or gave the job up before it began
		}
	}
	s.spec = *m.Spec
}

// warm goes through what a job will need once: code is paged in, the codec knows its
// types. It halves the time from the first spec to its program.
func warm() {
	sample := ToShim{Spec: &Spec{Groups: []uint32{0}, Program: jobapi.Program{Argv: [][]byte{{'x'}}, Env: [][]byte{{'x'}}, Rlimits: []jobapi.Rlimit{{}}},
		Like: &jobapi.Likeness{Files: []jobapi.Stamp{{}}}}}
	var back ToShim
	if wire.Unmarshal(wire.MustMarshal(sample), &back) != nil {
		os.Exit(125)
	}
	wire.MustMarshal(FromShim{Started: 1})
}

// prepare does for the next job what can be done before it is known.
func (s *shim) prepare(streams []*os.File) {
	debug.SetGCPercent(-1) // fork says why
	s.next, s.share = make(chan []*os.File, 1), shares()
	err := unix.Unshare(unix.CLONE_NEWIPC)
	if err == nil {
		// Opened anew while this thread sees the node's mounts: that of the job before
		// has its flags and locks, and a name among mounts that are gone.
		if s.null, err = unix.Open("/dev/null", unix.O_RDWR|unix.O_CLOEXEC, 0); err == nil {
			err = s.hush()
		}
	}
	if err == nil {
		s.timer, err = newTimer()
	}
	if err == nil {
		s.set, err = ringbuf.Open(streams)
	}
	if err != nil {
		os.Exit(125)
	}
}

// hush makes the shim's own descriptors 0, 1 and 2 /dev/null.
func (s *shim) hush() error {
	for fd := range 3 {
		if err := unix.Dup3(s.null, fd, 0); err != nil {
			return err
		}
	}
	return nil
}

// receiver reads the link and keeps the descriptors that come with it.
type receiver struct {
	link  *os.File
	still bool // the thread itself waits: the program starts sooner than by way of the poller
	fds   []int
}

// files returns the descriptors that have come.
func (r *receiver) files() (fs []*os.File) {
	for _, fd := range r.fds {
		fs = append(fs, os.NewFile(uintptr(fd), "given"))
	}
	return fs
}

func (r *receiver) Read(p []byte) (n int, err error) {
	rc, err := r.link.SyscallConn()
	if err != nil {
		return 0, err
	}
	oob := make([]byte, unix.CmsgSpace(4*maxFiles))
	oobn := 0
	err = unix.EAGAIN
	for err == unix.EAGAIN || err == unix.EINTR {
		if r.still {
			unix.Poll([]unix.PollFd{{Fd: linkFD, Events: unix.POLLIN}}, -1)
		}
		if rerr := rc.Read(func(fd uintptr) bool {
			n, oobn, _, _, err = unix.Recvmsg(int(fd), p, oob, unix.MSG_CMSG_CLOEXEC|unix.MSG_DONTWAIT)
			return err != unix.EAGAIN || r.still
		}); rerr != nil {
			return 0, rerr
		}
	}
	if err != nil {
		return 0, err
	}
	if oobn > 0 {
		ms, err := unix.ParseSocketControlMessage(oob[:oobn])
		if err != nil {
			return 0, err
		}
		for i := range ms {
			fds, err := unix.ParseUnixRights(&ms[i])
			if err != nil {
				return 0, err
			}
			r.fds = append(r.fds, fds...)
		}
	}
	if n == 0 {
		return 0, io.EOF
	}
	return n, nil
}

// setup makes this thread's own view of the mounts, and the program's, which is
// forked from it: mounts made later on the node still appear here, none made
// here appear there, and /proc shows the job alone. It is done now and not at the
// shim's own start so that what was mounted in between is there.
func setup() error {
	if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
		return &os.SyscallError{Syscall: "unshare", Err: err}
	}
	if err := unix.Chdir("/"); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
		return &os.PathError{Op: "make mounts private", Path: "/", Err: err}
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return &os.PathError{Op: "mount", Path: "/proc", Err: err}
	}
	return nil
}

// listen obeys the manager, and after the death of a daemon the next one's. Signals come
// when the program exists.
func (s *shim) listen() {
	for {
		var m ToShim
		r := &receiver{link: s.link}
		if err := Read(r, &m); err != nil {
			if s.dir >= 0 {
				if s.permit != nil {
					s.permit.note()
				}
				close(s.next)
				return
			}
			s.back()
			continue
		}
		if m.Next {
			s.next <- r.files()
			return
		}
		if m.Deadline != 0 {
			s.renew(m.Deadline)
		}
		if m.RunUntil != 0 {
			s.runUntil(m.RunUntil)
		}
		if m.Linger != 0 {
			s.lingers.Store(m.Linger)
		}
		if m.Window != nil {
			s.ends.resize(m.Window)
		}
		if m.Front || m.Signal != 0 {
			s.tell(&m)
		}
	}
}

// backAgain is the pause before the next daemon is looked for again.
const backAgain = 100 * time.Millisecond

// back gives the job to the next daemon. The end of the lease bounds it, for it ends
// this process.
func (s *shim) back() {
	for {
		link, err := s.offer()
		if err == nil {
			s.mu.Lock()
			s.link.Close()
			s.link = link
			// The one before may not have heard it.
			if s.end != nil {
				Write(s.link, FromShim{Exited: s.end})
			} else if s.stopped != nil {
				Write(s.link, FromShim{Stopped: s.stopped})
			}
			s.mu.Unlock()
			return
		}
		time.Sleep(backAgain)
	}
}

// offer offers the job to the daemon that runs now.
func (s *shim) offer() (*os.File, error) {
	c, err := socket.Dial(context.Background(), s.spec.Socket)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	s.mu.Lock()
	b := Back{Program: s.program, Note: s.spec.Note, Argv: s.spec.Program.Argv, Size: s.size}
	s.mu.Unlock()
	if err := c.Start(Verb, wire.MustMarshal(b)); err != nil {
		return nil, err
	}
	_, files, err := c.Recv()
	if err != nil {
		return nil, err
	}
	if len(files) != 1+ringbuf.Files {
		ringbuf.Close(files)
		return nil, errors.New("the daemon's answer is malformed")
	}
	if err = s.set.Move(files[1:]); err == nil {
		if err = c.Send(nil); err == nil {
			_, _, err = c.Recv()
		}
	}
	if err != io.EOF {
		files[0].Close()
		return nil, errors.Join(errors.New("the daemon did not accept the job"), err)
	}
	return files[0], nil
}

// tell gives the program's process group the terminal, or a signal.
func (s *shim) tell(m *ToShim) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pgid == 0 {
		return
	}
	cont := m.Signal == int(unix.SIGCONT)
	if cont && m.Turn > 0 && m.Turn <= s.turn {
		return // said again
	}
	if m.Front && s.ends.front() == unix.Getpgrp() { // else a shell there has given it to somebody
		s.ends.give(s.pgid)
	}
	if cont {
		s.turn = max(s.turn, m.Turn)
		s.halts++
		s.stopped = nil
	}
	if m.Signal != 0 {
		s.interruption.sent(syscall.Signal(m.Signal))
		unix.Kill(-s.pgid, syscall.Signal(m.Signal))
	}
}

// halted takes the terminal from the program, which was stopped, and tells the manager
// when what it has shown before is on its way. s.mu is held.
func (s *shim) halted(sig syscall.Signal) {
	s.ends.give(unix.Getpgrp())
	s.halts++
	now, m := s.halts, &jobapi.Stopped{Signal: int(sig), Turn: s.turn}
	s.ends.pump(func() {
		m.Shown = s.ends.shown(s.set)
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.halts == now && s.pgid != 0 {
			s.stopped = m
			Write(s.link, FromShim{Stopped: m})
		}
	})
}

func (s *shim) run() {
	pid, size := s.program, int64(0)
	if !s.spec.Arrives {
		var failed *Failed
		s.forking.Store(true)
		s.watchPrograms()
		if pid, size, failed = start(&s.spec, s.share, s.pipes); failed != nil {
			s.mu.Unlock()
			s.fail(failed)
		}
	}
	s.forking.Store(false)
	s.closeFiles()
	s.program, s.pgid, s.size = pid, pid, size
	Write(s.link, FromShim{Started: pid, Size: size, Crowded: s.nums.crowded()})
	debug.SetGCPercent(100)

	// From here on the program alone holds its descriptors, so that their ends
	// are seen as ends.
	if err := s.hush(); err != nil {
		os.Exit(125) // cannot be: nothing new is opened
	}
	unix.Close(s.null)
	if s.dir >= 0 {
		s.ends.keepIn(s.dir, s.spec.Output)
	}
	if s.spec.View != "" {
		s.watchKeys(pid)
	}
	s.ends.resume(s.set)
	s.mu.Unlock()
	for {
		var ws syscall.WaitStatus
		var ru syscall.Rusage
		err := unix.Waitid(unix.P_ALL, 0, nil, unix.WEXITED|unix.WSTOPPED|unix.WNOWAIT, nil)
		p := 0
		if err == nil {
			s.mu.Lock() // a stop that a signal of ours has ended is none
			frozen := s.frozen.Load()
			switch p, err = syscall.Wait4(-1, &ws, unix.WNOHANG|unix.WUNTRACED, &ru); {
			case p != pid:
				s.unwatched = s.unwatched || s.watcher != nil && p == s.watcher.PID && !ws.Stopped()
			case !ws.Stopped():
				s.ending = true
			case s.dir >= 0 || frozen || s.frozen.Load():
			case s.leaving == nil:
				s.halted(ws.StopSignal())
			case s.leaving.stopped == nil: // else it is the shim's own
				s.leaving.missed = ws.StopSignal()
			}
			s.mu.Unlock()
		}
		if err != nil && err != unix.EINTR {
			os.Exit(125) // no child left, and the program not seen: cannot be
		}
		if p == pid && !ws.Stopped() {
			s.exited(ws, &ru)
			return
		}
	}
}

func (s *shim) exited(ws syscall.WaitStatus, ru *syscall.Rusage) {
	if quitting.Load() {
		select {} // until quit is through
	}
	e := Exited{CPU: ru.Utime.Nano() + ru.Stime.Nano(), End: time.Now().UnixNano(), Peak: ru.Maxrss << 10}
	if ws.Signaled() {
		e.Signal = int(ws.Signal())
	} else {
		e.Code = ws.ExitStatus()
	}
	if s.unwatched && ws == 0 { // a script may have ignored that
		e.Code, e.Problem = jobapi.CodeFailed, "the job's process "+spread.WatcherName+" was killed, after which the job could not execute programs"
	}
	if s.dir >= 0 {
		leave(s.dir, e)
	}
	if s.spec.View != "" && ws == 0 {
		e.Stragglers = s.interruption.signal() == 0 && !awaitStragglers()
		e.Signal = s.interruption.signal()
	}
	if s.spec.Program.Child != nil && ws.Exited() { // the code 1 of grep or diff is a result too
		e.Stragglers = !awaitStragglers()
	}
	s.linger()
	if ws == 0 && !e.Stragglers && e.Signal == 0 { // after a failure, nobody takes the work for complete
		if e.Leftovers = s.leftovers(); len(e.Leftovers) > 0 && s.dir >= 0 {
			leave(s.dir, e)
		}
	}
	s.watcher.Stop()
	// What the program leaves behind ends with it, before anybody hears of its end.
	unix.Kill(-1, unix.SIGKILL)
	for {
		if _, err := syscall.Wait4(-1, nil, 0, nil); err != nil && err != unix.EINTR {
			break
		}
	}
	s.nums.close()
	e.Taken = s.ends.intake.end()
	s.child.end(&e)
	s.ends.meter.end()
	s.ends.close()
	if s.dir >= 0 {
		s.ends.wg.Wait() // until all that it has printed is in its files
	}
	s.mu.Lock()
	s.pgid, s.end = 0, &e
	Write(s.link, FromShim{Exited: &e})
	if s.dir >= 0 && !s.spec.Stays {
		os.Exit(0)
	}
	s.mu.Unlock()
}

// leave writes the exit file, whole or not at all. It is not synced, because it does not count after a reboot.
func leave(dir int, e Exited) {
	const tmp = ExitFile + ".new"
	fd, err := unix.Openat(dir, tmp, unix.O_WRONLY|unix.O_CREAT|unix.O_TRUNC|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return // the manager has it by the link, if it lives
	}
	f := os.NewFile(uintptr(fd), tmp)
	defer f.Close()
	if _, err := f.Write(wire.MustMarshal(e)); err != nil {
		return
	}
	unix.Renameat(dir, tmp, dir, ExitFile)
}

func (s *shim) fail(f *Failed) {
	Write(s.link, FromShim{Failed: f})
	os.Exit(0)
}

func errno(err error) syscall.Errno {
	var en syscall.Errno
	errors.As(err, &en)
	return en
}
