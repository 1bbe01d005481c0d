package process

import (
	"cmp"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/migrate/waits"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/shim"
)

// writeTimeout bounds a message to a shim that does not read.
const writeTimeout = 3 * time.Second

// task implements driver.Task and all its optional interfaces.
type task struct {
	d     *Driver
	id    ids.Job
	dir   string // "" if the job is attached
	done  chan struct{}
	waits waits.Keeper // has its own lock
	bound atomic.Int32 // how many processors of its own it should have; 0: none

	// For the goroutine that runs the task.
	namespaces uintptr                        // clone flags that rule out a shim of the pool
	enter      func(start func() error) error // of JoinNetwork, which does so too
	unstarted  *net.UnixConn                  // the link, until the shim has its spec
	numbers    shim.Numbers
	stays      bool // the shim of a detached job waits for another
	reaped     bool
	memory     memoryUse       // watch has it while it runs
	deferred   jobstate.Limits // what Resume enforces
	drained    chan struct{}   // closed when a draining shim has spoken again or died
	drainErr   error           // nil if it has spoken

	control   sync.Mutex // guards what follows, and is held while the task is frozen, thawed or separated
	separated bool       // the shim has left the program's cgroup
	leaving   bool       // it has begun to
	spent     bool       // it must not serve another job

	sending   sync.Mutex    // guards what follows, and is held while writing to the shim
	link      *net.UnixConn // nil until the shim has its spec, and for a recovered task
	restoring bool          // the shim does not read its link until Resume
	running   bool          // the program exists or has existed
	queued    []shim.ToShim // what arrived before that

	mu      sync.Mutex  // guards what follows
	proc    *os.Process // the shim; nil before Create and after Recycle
	program int         // the program's PID in the shim's namespace
	cg      *cgroup
	pidLock *os.File // keeps the task's PIDs reserved; may be nil
	lease   clock.Instant
	killed  bool
	limited bool
	spared  bool

	permit clock.Instant // of RunUntil; if it is set, the shim may have left the cgroup
}

var (
	_ driver.Recyclable  = (*task)(nil)
	_ driver.Pausable    = (*task)(nil)
	_ driver.Migratable  = (*task)(nil)
	_ driver.Suspendable = (*task)(nil)
	_ driver.Freezable   = (*task)(nil)
	_ driver.Batch       = (*task)(nil)
)

func (t *task) Create() (*ringbuf.Set, error) {
	if err := raisePIDLimit(pidLimitFile(), t.d.pids.log); err != nil {
		return nil, err
	}
	t.numbers = t.d.NextPIDs()
	box, err := t.sandbox()
	if err != nil {
		return nil, err
	}
	t.occupy(box)
	t.unstarted = box.link
	return box.set, nil
}

// OwnNetwork implements driver.Networked.
func (t *task) OwnNetwork() { t.namespaces = unix.CLONE_NEWNET }

// JoinNetwork implements driver.Networked.
func (t *task) JoinNetwork(enter func(start func() error) error) { t.enter = enter }

// KeepShim precedes Start. It makes a detached task end as an attached one does, draining, so that it can be recycled.
func (t *task) KeepShim() { t.stays = true }

// spend keeps the shim from serving another job.
func (t *task) spend() {
	t.control.Lock()
	defer t.control.Unlock()
	t.spent = true
}

func (t *task) isSpent() bool {
	t.control.Lock()
	defer t.control.Unlock()
	return t.spent
}

func (t *task) sandbox() (*sandbox, error) {
	if t.enter != nil {
		return t.d.spawnWithin(t.enter, 0)
	} else if t.namespaces != 0 {
		return t.d.spawn(t.namespaces)
	}
	return t.d.take()
}

// occupy makes a sandbox the task's, except for its link.
func (t *task) occupy(box *sandbox) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.proc, t.cg, t.pidLock = box.proc, box.cg, box.pidLock
	if t.killed {
		t.proc.Kill()
	}
}

// parts returns the shim, which may be nil, and its cgroup.
func (t *task) parts() (*os.Process, *cgroup) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.proc, t.cg
}

func (t *task) Start(spec *driver.Spec) (driver.Started, error) {
	s := t.shimSpec(spec)
	var err error
	if link := t.unstarted; link != nil {
		t.cg.setNice(spec.Program.Nice)
		if err := t.limit(spec.Limits, shimAllowance); err != nil {
			t.Kill()
			return driver.Started{}, err
		}
		t.bind(spec.Limits)
		s.Deadline = t.extend(spec.Lease)
		link.SetDeadline(t.d.startDeadline())
		err = t.give(link, s, spec)
		t.connect()
	} else {
		t.sending.Lock()
		s.Deadline = t.extend(spec.Lease) // the shim has ignored renewals meanwhile
		t.link.SetDeadline(t.d.startDeadline())
		err = shim.Give(t.link, shim.ToShim{Spec: s}, nil)
		t.sending.Unlock()
	}
	var from shim.FromShim
	if err == nil {
		err = shim.Read(t.link, &from)
	}
	if err == nil && from.Unlike != "" {
		return driver.Started{Unlike: from.Unlike}, nil
	}
	t.link.SetDeadline(time.Time{})
	switch {
	case err != nil:
		return driver.Started{}, err
	case from.Failed != nil:
		return driver.Started{}, t.d.explain(spec, from.Failed)
	case from.Started == 0:
		return driver.Started{}, errs.E(errs.IO, "", "", "the shim did not accept the job")
	}
	t.Running()
	if from.Crowded {
		t.d.morePIDs()
	}
	t.mu.Lock()
	t.program = from.Started
	t.mu.Unlock()
	return driver.Started{Size: from.Size}, nil
}

func (t *task) shimSpec(spec *driver.Spec) *shim.Spec {
	s := shimSpec(spec)
	s.Job, s.Socket, s.Numbers, s.Output = uint64(t.id), t.d.cfg.Socket, t.numbers, t.d.cfg.Output
	s.Output.Times, s.Stays = spec.Server, t.stays
	s.Hosts = t.d.cfg.Dir + "/" + jobstate.HostsFile
	if t.cg.canFreeze() {
		s.Cgroup = t.cg.file(".")
	}
	return s
}

// give sends the shim its first spec, with the directory of a detached job.
func (t *task) give(link *net.UnixConn, s *shim.Spec, spec *driver.Spec) error {
	t.noteBaseline()
	var files []*os.File
	if t.dir != "" {
		_ = os.Remove(filepath.Join(t.dir, suspendedFile)) // only an earlier incarnation can have left one
		dir, err := os.Open(t.dir)
		if err != nil {
			return err
		}
		defer dir.Close()
		files = append(files, dir)
	}
	if spec.View != nil {
		s.View, s.Isolated, files = spec.View.Name(), spec.Isolated, append([]*os.File{spec.View}, files...)
	}
	s.Files = len(spec.Files)
	return shim.Give(link, shim.ToShim{Spec: s}, append(files, spec.Files...))
}

// connect opens the link to renewals, now that the spec has been sent.
func (t *task) connect() {
	t.sending.Lock()
	defer t.sending.Unlock()
	t.link, t.unstarted = t.unstarted, nil
	if end := t.extend(0); end != 0 {
		t.write(shim.ToShim{Deadline: end}) // a broken link shows in the answer to the spec
	}
}

// extend makes the lease last at least until then, and returns its end as a deadline.
func (t *task) extend(until clock.Instant) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lease = max(t.lease, until)
	return deadline(t.lease)
}

// deadline converts the end of a lease to the machine's clock, which the shim reads. 0 means no lease.
func deadline(lease clock.Instant) int64 {
	if lease == 0 {
		return 0
	}
	return int64(clock.Machine(lease))
}

// Signal queues early signals here because the shim would read nothing after one, not even renewals.
func (t *task) Signal(tell jobapi.Tell) error {
	m := shim.ToShim{Signal: tell.Signal, Window: tell.Window, Front: tell.Front, Turn: tell.Turn}
	t.sending.Lock()
	defer t.sending.Unlock()
	switch {
	case t.running:
		return t.write(m)
	case len(t.queued) == driver.MaxQueued:
		return errs.E(errs.Busy, "", "", "job %d has not started, and already has %d signals queued", t.id, driver.MaxQueued)
	}
	t.queued = append(t.queued, m)
	return nil
}

func (t *task) Running() {
	t.sending.Lock()
	defer t.sending.Unlock()
	for _, m := range t.queued {
		t.write(m)
	}
	t.running, t.queued = true, nil
}

// write sends a message to the shim, if there is a link. t.sending is held.
func (t *task) write(m shim.ToShim) error {
	if t.link == nil {
		return nil
	}
	t.link.SetWriteDeadline(time.Now().Add(writeTimeout))
	if err := shim.Write(t.link, m); err != nil {
		return errs.E(errs.NotFound, "", "", "job %d has ended", t.id)
	}
	return nil
}

func (t *task) Kill() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.killed = true; t.proc != nil {
		t.proc.Kill() // PID 1 takes its namespace along
	}
}

func (t *task) Wait(ctx context.Context, stopped func(*jobapi.Stopped)) (driver.Exit, error) {
	link := t.link
	defer context.AfterFunc(ctx, func() { link.SetReadDeadline(time.Unix(1, 0)) })()
	stopWatching := t.watch()
	var m shim.FromShim
	err := shim.Read(link, &m)
	for ; err == nil && m.Stopped != nil; err = shim.Read(link, &m) {
		stopped(m.Stopped)
		m = shim.FromShim{}
	}
	stopWatching()
	if ctx.Err() != nil && errors.Is(err, os.ErrDeadlineExceeded) {
		if t.stays { // nobody will recycle the shim, and the next daemon waits for its end
			link.Close()
		}
		return driver.Exit{}, ctx.Err()
	}
	if err != nil || m.Exited == nil {
		return t.exit(nil), nil
	}
	exit := t.exit(status(m.Exited))
	if t.stays && t.isSpent() { // a migration may be waiting for the shim's end
		t.Kill()
	} else if t.dir == "" || t.stays {
		close(t.done) // the shim has killed the rest
		t.drained = make(chan struct{})
		exit.Draining = t.drained
		go func() {
			defer close(t.drained)
			t.drainErr = shim.Read(link, &shim.FromShim{})
		}()
	}
	return exit, nil
}

func status(x *shim.Exited) *driver.Status {
	return &driver.Status{Code: x.Code, Signal: x.Signal, CPU: x.CPU, Peak: x.Peak, Taken: x.Taken, Stragglers: x.Stragglers, Leftovers: x.Leftovers, Problem: x.Problem}
}

func (t *task) Reap(giveUp <-chan struct{}) time.Duration {
	if t.reaped {
		return 0
	}
	t.reaped = true
	proc, cg := t.parts()
	gone := proc == nil || t.awaitShim(proc, giveUp)
	select {
	case <-t.done:
	default:
		close(t.done)
	}
	cpu := cg.cpu()
	if gone { // otherwise the next daemon cleans up
		t.free()
	}
	if link := cmp.Or(t.link, t.unstarted); link != nil {
		link.Close()
	}
	return cpu
}

// awaitShim waits for the end of the shim, and thus of its namespace. It returns false if it has given up.
func (t *task) awaitShim(proc *os.Process, giveUp <-chan struct{}) bool {
	gone := make(chan error, 1)
	go func() {
		_, err := proc.Wait()
		if errors.Is(err, unix.ECHILD) { // an earlier daemon started it
			err = proc.WithHandle(func(fd uintptr) { awaitPidfd(context.Background(), int(fd)) })
		}
		gone <- err
	}()
	select {
	case err := <-gone:
		if err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.d.cfg.Log.Warn("cannot wait for shim", "job", t.id, "err", err)
		}
		return true
	case <-giveUp:
		t.d.cfg.Log.Error("cannot kill job, leaving it behind: a process is blocked in the kernel or is being traced", "job", t.id, "shim", proc.Pid)
		return false
	}
}

// free releases the PIDs and the cgroup of a shim that has ended.
func (t *task) free() {
	t.pidLock.Close()
	if err := t.cg.remove(); err != nil {
		t.d.cfg.Log.Warn("cannot remove cgroup", "job", t.id, "err", err)
	}
}

// recycleLimit bounds the time in which a shim gets ready for another job.
const recycleLimit = time.Second

func (t *task) Recycle() {
	t.control.Lock()
	t.sending.Lock()
	t.mu.Lock()
	spent := t.spent || t.namespaces != 0 || t.enter != nil
	altered := t.dir != "" || t.limited || t.leaving || t.permit != 0 && t.cg.ofShim().canFreeze()
	box := &sandbox{proc: t.proc, link: t.link, cg: t.cg, pidLock: t.pidLock}
	t.proc, t.link, t.cg, t.pidLock, t.reaped = nil, nil, &cgroup{}, nil, true // late calls must not reach the next job
	t.mu.Unlock()
	t.sending.Unlock()
	t.control.Unlock()
	if spent || altered && len(t.d.ready) == maxReady {
		box.discard()
		return
	}
	box.link.SetDeadline(time.Now().Add(t.d.recycleLimit))
	set, streams, err := ringbuf.New()
	if err == nil {
		box.set = set
		err = shim.Give(box.link, shim.ToShim{Next: true}, streams)
		ringbuf.Close(streams)
	}
	if err == nil {
		<-t.drained
		err = t.drainErr
	}
	if err == nil && altered {
		err = t.d.regroup(box)
	} else if err == nil {
		box.cg = box.cg.next()
	}
	if err != nil || t.d.serving() == nil {
		box.discard()
		return
	}
	box.link.SetDeadline(time.Time{})
	t.d.put(box)
}

func (t *task) Done() <-chan struct{} { return t.done }

// Handle names no processes for an attached job, whose shim finds the next daemon by itself.
func (t *task) Handle() driver.Handle {
	proc, cg := t.parts()
	h := driver.Handle{PastCPU: cg.past}
	if t.dir == "" || proc == nil {
		return h
	}
	h.PID, h.Born = proc.Pid, born(proc.Pid)
	if pid := t.firstPID(); pid != 0 {
		h.Program, h.ProgramBorn = pid, born(pid)
	}
	return h
}

func (t *task) PID() int {
	if proc, _ := t.parts(); proc != nil {
		return proc.Pid
	}
	return 0
}

func (t *task) CPU() time.Duration {
	_, cg := t.parts()
	return cg.cpu()
}

func (t *task) Usage() (rss int64, stopped bool) {
	if proc, cg := t.parts(); proc != nil {
		return cg.usage(proc.Pid)
	}
	return 0, false
}
