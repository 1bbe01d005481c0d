package shim

import (
	"errors"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
)

// leaving is a job from the order Dump until it stays or is killed.
type leaving struct {
	tool    *tool
	images  *os.File
	ptys    []queues       // taken out of its pseudo-terminals
	halted  []int          // processes that were stopped before
	stopped []int          // and those that were for Yield
	yielded bool           // it may run elsewhere
	gone    bool           // it does
	missed  syscall.Signal // that stopped the program meanwhile, of which nobody was told
}

// host serves the daemons that come through the door, one after the other, until the job is over.
func (s *shim) host(over <-chan struct{}) {
	for {
		select {
		case conn := <-visits:
			s.visit(conn, s.leave)
			s.left()
		case <-over:
			return
		}
	}
}

// visit carries out the orders that come on conn, until it closes.
func (s *shim) visit(conn *os.File, do func(*Order, []*os.File, *Answer) error) {
	defer conn.Close()
	for err := Write(conn, s.greeting()); err == nil; {
		var o Order
		var a Answer
		r := &receiver{link: conn}
		if err = Read(r, &o); err != nil {
			return
		}
		if err := do(&o, r.files(), &a); err != nil {
			a.Problem = err.Error()
		}
		if o.Keep == 0 && o.Drop == 0 {
			err = Write(conn, a)
		}
	}
}

var (
	errEnding = errors.New("the job is exiting")
	errOrder  = errors.New("the job's shim received requests out of order")
)

// leave does a step where the job leaves. Only its goroutine changes s.leaving.
func (s *shim) leave(o *Order, files []*os.File, a *Answer) (err error) {
	l := s.leaving
	switch {
	case o.Dump != nil && l == nil && len(files) == toolFiles:
		if l, err = s.hold(files[2]); err != nil {
			ringbuf.Close(files)
			return err
		}
		if l.tool, err = s.startTool(o.Dump, files, false); err == nil {
			a.Tool = l.tool.pid
		}
		return err
	case o.LocalUse:
		a.LocalUse = s.use.localUse()
		return nil
	case o.Stay != nil:
		s.stay(o.Stay.Note)
		return nil
	case l == nil || l.tool == nil:
	case o.Drain != nil && l.ptys == nil:
		l.ptys, err = drainPtys(o.Drain, l.images)
		return err
	case o.Pack:
		a.Streams, err = s.ends.pack(s.set, l.images)
		s.mu.Lock()
		a.Streams.Turn = s.turn
		s.mu.Unlock()
		return err
	case o.Yield:
		return s.yield(l)
	case o.Gone:
		l.gone = true
		s.renew(math.MaxInt64)
		return nil
	}
	ringbuf.Close(files)
	return errOrder
}

// hold holds the streams. The job's end waits until they flow again.
func (s *shim) hold(images *os.File) (*leaving, error) {
	l := &leaving{images: images}
	s.mu.Lock()
	if s.ending {
		s.mu.Unlock()
		return nil, errEnding
	}
	s.leaving = l
	s.ends.wg.Add(1)
	s.mu.Unlock()
	s.ends.halt()
	running := s.procs.running()
	l.halted = slices.DeleteFunc(s.procs.live(), func(pid int) bool { return slices.Contains(running, pid) })
	return l, nil
}

// yield sees to it that no process runs if CRIU lets go of it: the first thing that each meets
// then is a signal to stop.
func (s *shim) yield(l *leaving) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.yielded = true
	stop := func() (pids []int) {
		return slices.DeleteFunc(s.procs.live(), func(pid int) bool { return pid == 1 || pid == l.tool.pid || unix.Kill(pid, unix.SIGSTOP) != nil })
	}
	l.stopped = slices.DeleteFunc(stop(), func(pid int) bool { return slices.Contains(l.halted, pid) })
	go func() { // a signal to go on takes that back, if one comes
		<-l.tool.dead
		s.mu.Lock()
		defer s.mu.Unlock()
		if l.yielded {
			stop()
		}
	}()
	if s.ending || !s.procs.traced(s.program) {
		return errors.New("CRIU released the job too early")
	}
	return nil
}

// left does what is safe when the daemon has gone.
func (s *shim) left() {
	switch l := s.leaving; {
	case l == nil:
	case l.gone:
		quit(s.own)
	case !l.yielded:
		s.stay(nil)
	}
}

// stay has the job go on as if nothing had been.
func (s *shim) stay(note []byte) {
	l := s.leaving
	if l == nil {
		return
	}
	s.mu.Lock()
	l.yielded = false
	s.mu.Unlock()
	refillPtys(l.ptys) // it fails only if the terminal is gone
	// Before CRIU lets go: then the signal to stop is taken back, and nobody has seen a stop.
	// Children first, for the case that it has.
	slices.SortFunc(l.stopped, func(a, b int) int { return b - a })
	for _, pid := range l.stopped {
		unix.Kill(pid, unix.SIGCONT)
	}
	s.ends.unread()
	if l.tool != nil {
		l.tool.end()
	}
	l.images.Close()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leaving = nil
	if note != nil {
		s.spec.Note = note
	}
	s.ends.resume(s.set)
	if l.missed != 0 && !s.ending && s.dir < 0 {
		s.halted(l.missed)
	}
	s.ends.wg.Done()
}

// quitting says that the program has not ended by itself, whatever wait says.
var quitting atomic.Bool

// ownPrefix is tmpfiles.Prefix. That package would make the start of each shim slower.
const ownPrefix = "unum-job-"

// quit ends the shim, after the job: no process of it runs without the descriptors kept for it. It
// removes the areas in own, and so is not called by the job's thread, whose mounts hide them.
func quit(own map[string]string) {
	quitting.Store(true)
	unix.Kill(-1, unix.SIGKILL)
	for _, dir := range own {
		if outer := filepath.Dir(dir); strings.HasPrefix(filepath.Base(outer), ownPrefix) {
			os.RemoveAll(outer)
		}
	}
	os.Exit(125)
}

// knockLimit is how long a shim that is to get a job from another node waits for its daemon.
const knockLimit = 20 * time.Second

// arrival is a job that comes from another node, until it is whole.
type arrival struct {
	s      *shim
	tool   *tool
	images *os.File
	kept   map[int][]*os.File
	run    chan *Run
	whole  bool

	release func() // frees the pseudo-terminal numbers that CRIU must not get
}

// arrive returns when the job has been restored and is this node's. It closes done when that
// needs nothing more of its old node.
func (s *shim) arrive(done chan<- struct{}) *Run {
	a := &arrival{s: s, kept: map[int][]*os.File{}, run: make(chan *Run)}
	go func() {
		defer close(done)
		select {
		case conn := <-visits:
			s.visit(conn, a.do)
		case <-time.After(knockLimit):
		}
		if !a.whole {
			quit(s.own)
		}
	}()
	return <-a.run
}

func (a *arrival) do(o *Order, files []*os.File, answer *Answer) (err error) {
	switch {
	case o.Restore != nil && a.images == nil && len(files) >= toolFiles:
		a.images, a.s.own = files[2], o.Restore.Mounts
		var numbers []int
		for _, p := range o.Restore.Ptys {
			numbers = append(numbers, p.Number)
		}
		if a.release, err = a.s.pts.reserve(numbers...); err != nil {
			return err
		}
		if a.tool, err = a.s.startTool(o.Restore, files, true); err == nil {
			answer.Tool = a.tool.pid
		}
	case a.tool == nil:
		err = errOrder
	case o.Keep != 0 && len(files) == 0: // there was no room for it
		quit(a.s.own)
	case o.Keep != 0:
		a.kept[o.Keep] = files
	case o.Drop != 0:
		ringbuf.Close(a.kept[o.Drop])
		delete(a.kept, o.Drop)
	case o.Run != nil:
		a.release()
		a.s.pts.dir.Close()
		if err = errors.Join(restorePtys(a.images), a.s.ends.unpack(a.s.set, a.images, &o.Run.Streams)); err == nil {
			a.run <- o.Run
		}
	case o.Whole:
		for _, files := range a.kept {
			ringbuf.Close(files)
		}
		a.tool.end()
		a.images.Close()
		a.whole = true
	}
	return err
}

// traced reports whether a process is.
func (p procs) traced(pid int) bool {
	stat, err := p.read(strconv.Itoa(pid) + "/stat")
	return err == nil && state(stat) == 't'
}
