package process

import (
	"fmt"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/shim"
)

// startAhead is how many shims wait for their jobs. To make a process with
// namespaces and control groups and to start a Go runtime takes longer than all else
// that a short command costs; an idle shim takes about two megabytes. Two cover the
// rhythm of a shell loop.
const startAhead = 2

// maxReady bounds the idle shims that remain after a burst of jobs.
const maxReady = 8

// sandbox is a shim in its namespaces and cgroup, without a program.
type sandbox struct {
	proc    *os.Process
	link    *net.UnixConn
	cg      *cgroup
	set     *ringbuf.Set
	pidLock *os.File // see pidPool.holder
}

// groupName is the name of a job's control group, by its shim.
func groupName(pid int) string { return fmt.Sprintf("shim-%d", pid) }

// take returns an idle shim, or a new one.
func (d *Driver) take() (*sandbox, error) {
	for {
		select {
		case b := <-d.ready:
			if b.alive() {
				return b, nil
			}
			b.discard()
		default:
			return d.spawn(0)
		}
	}
}

// put returns a shim to the pool, if there is room.
func (d *Driver) put(b *sandbox) {
	select {
	case d.ready <- b:
	default:
		b.discard()
	}
}

// newLink makes a link: the manager's end, and the shim's.
func newLink() (mine *net.UnixConn, theirs *os.File, err error) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, nil, &os.SyscallError{Syscall: "socketpair", Err: err}
	}
	f, theirs := os.NewFile(uintptr(pair[0]), "link"), os.NewFile(uintptr(pair[1]), "link")
	defer f.Close()
	c, err := net.FileConn(f)
	if err != nil {
		theirs.Close()
		return nil, nil, err
	}
	return c.(*net.UnixConn), theirs, nil
}

// forking lets one shim be started at a time. Go keeps the calling thread's scheduler slot until the child has
// called exec, which takes long on a loaded machine. As few concurrent starts as there are slots would stall
// every other goroutine, including those that renew leases.
var forking sync.Mutex

// nullAbove opens the null device with a descriptor above fd. Before exec, Go's child overwrites the descriptors
// just above the highest one that it is given, so passing this file protects fd.
func nullAbove(fd int) (*os.File, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	defer null.Close()
	high, err := unix.FcntlInt(null.Fd(), unix.F_DUPFD_CLOEXEC, fd+1)
	if err != nil {
		return nil, &os.SyscallError{Syscall: "fcntl", Err: err}
	}
	return os.NewFile(uintptr(high), os.DevNull), nil
}

// spawn starts a shim in a new PID namespace, and in those that the clone flags name. The shim creates the others.
func (d *Driver) spawn(namespaces uintptr) (*sandbox, error) {
	return d.spawnWithin(func(start func() error) error { return start() }, namespaces)
}

// spawnWithin is spawn for a shim that inherits the namespaces of the thread on which enter calls its argument.
func (d *Driver) spawnWithin(enter func(start func() error) error, namespaces uintptr) (*sandbox, error) {
	link, theirs, err := newLink()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	null, err := nullAbove(d.exe)
	if err != nil {
		link.Close()
		return nil, err
	}
	defer null.Close()
	set, streams, err := ringbuf.New()
	if err != nil {
		link.Close()
		return nil, err
	}
	defer ringbuf.Close(streams)
	door, err := shim.NewDoor()
	if err != nil {
		link.Close()
		set.Close()
		return nil, err
	}
	defer ringbuf.Close(door)
	nums, err := d.pids.holder()
	if err != nil {
		link.Close()
		set.Close()
		return nil, err
	}
	forking.Lock()
	var p *os.Process
	err = enter(func() (err error) {
		p, err = os.StartProcess(fmt.Sprintf("/proc/self/fd/%d", d.exe), []string{shimName, shim.Arg}, &os.ProcAttr{
			// One waits for the program's end, one is enough for all else, and few start sooner.
			Dir: "/", Env: []string{"GOMAXPROCS=2", ShimMount + "=" + d.cfg.Mount, ShimSocket + "=" + d.cfg.Socket},
			Files: slices.Concat([]*os.File{null, null, null, theirs}, streams, []*os.File{nums}, door),
			Sys:   &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_NEWPID | namespaces},
		})
		return err
	})
	forking.Unlock()
	if err != nil {
		link.Close()
		set.Close()
		nums.Close()
		return nil, err
	}
	// Jobs must not inherit the daemon's protection from the OOM killer. Raising the score cannot fail.
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", p.Pid), []byte("0"), 0)
	cg, err := d.cg.make(groupName(p.Pid), p.Pid)
	if err == nil && cg.file("cpuset.cpus.effective") != "" { // before Linux 6.2, joining has reset the daemon's affinity
		err = cg.unbind(p.Pid)
	}
	if err != nil {
		d.cfg.Log.Warn("cannot use cgroup", "err", err)
	}
	return &sandbox{p, link, cg, set, nums}, nil
}

// alive reports whether the shim is still waiting.
func (b *sandbox) alive() bool {
	rc, err := b.link.SyscallConn()
	if err != nil {
		return false
	}
	ok := false
	rc.Control(func(fd uintptr) {
		var b [1]byte
		_, _, err := unix.Recvfrom(int(fd), b[:], unix.MSG_PEEK|unix.MSG_DONTWAIT)
		ok = err == unix.EAGAIN
	})
	return ok
}

func (b *sandbox) discard() {
	b.link.Close()
	b.proc.Kill()
	b.proc.Wait()
	b.pidLock.Close()
	b.cg.remove()
	if b.set != nil {
		b.set.Close()
	}
}

// Prewarm implements driver.Driver. It fills the pool up to startAhead shims.
func (d *Driver) Prewarm() {
	d.mu.Lock()
	if d.base == nil || d.base.Err() != nil || d.filling {
		d.mu.Unlock()
		return
	}
	d.filling = true
	d.wg.Add(1)
	d.mu.Unlock()
	defer func() {
		d.mu.Lock()
		d.filling = false
		d.mu.Unlock()
		d.wg.Done()
	}()
	for len(d.ready) < startAhead {
		b, err := d.spawn(0)
		if err != nil { // a job tries again, and reports the error
			d.cfg.Log.Warn("cannot start shim", "err", err)
			return
		}
		d.put(b)
	}
}

// DiscardIdle ends the shims in the pool.
func (d *Driver) DiscardIdle() {
	for {
		select {
		case b := <-d.ready:
			b.discard()
		default:
			return
		}
	}
}
