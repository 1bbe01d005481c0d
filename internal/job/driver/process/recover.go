package process

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/driver"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/ringbuf"
	"github.com/unum-os/unum/internal/job/shim"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// recovered is a detached task of an earlier daemon. Its link ended with that daemon, so it is signalled
// directly and its exit status comes from the job's directory.
type recovered struct {
	*task
	handle driver.Handle
	pidfd  int // of the shim, if it was alive; Wait closes it

	leaseDir     *os.File    // the job's directory, for shim.LockLease; nil if it cannot be opened; Wait closes it
	writingLease atomic.Bool // a write of the lease file has not returned
}

// Recover implements driver.Driver.
func (d *Driver) Recover(id ids.Job, dir string, h driver.Handle) (driver.Task, bool) {
	t := d.newTask(id, dir)
	t.cg = d.cg.find(h.PID, h.PastCPU)
	t.limited = t.cg.hasLimits()
	if t.cg.canFreeze() && !t.cg.frozen() { // a leftover would keep the shim from thawing the job
		_ = os.Remove(filepath.Join(dir, suspendedFile))
	}
	d.mu.Lock()
	d.adopted[groupName(h.PID)] = true
	d.mu.Unlock()
	pidfd := -1
	if h.Born != 0 && born(h.PID) == h.Born {
		if h.Program == 0 {
			h.Program = eldest(procinfo.Children(h.PID))
			h.ProgramBorn = born(h.Program)
		}
		// If the start time still matches, both refer to the shim. The pidfd is our own, because an
		// os.Process may lack one, and a live shim must never count as dead.
		if fd, err := unix.PidfdOpen(h.PID, 0); err == nil {
			if p, err := os.FindProcess(h.PID); err == nil && born(h.PID) == h.Born {
				t.proc, pidfd = p, fd
			} else {
				unix.Close(fd)
			}
		}
	}
	var leaseDir *os.File
	if t.proc == nil {
		h.Program = 0 // the PID may have been reused
	} else {
		t.recoverBinding(h.PID)
		leaseDir, _ = os.Open(dir) // without it, Renew has only the file
	}
	return &recovered{task: t, handle: h, pidfd: pidfd, leaseDir: leaseDir}, t.proc != nil
}

func (r *recovered) Signal(tell jobapi.Tell) error {
	first := r.firstPID()
	if first == 0 {
		return errs.E(errs.NotFound, "", "", "the first process of job %d has ended", r.id)
	}
	if err := unix.Kill(-first, syscall.Signal(tell.Signal)); err != nil && err != unix.ESRCH {
		return errs.Wrap(err, "signal", fmt.Sprintf("job %d", r.id))
	}
	return nil
}

func (r *recovered) Wait(ctx context.Context, _ func(*jobapi.Stopped)) (driver.Exit, error) {
	if r.proc != nil {
		r.pidLock = r.d.pids.holderOf(r.proc.Pid)
		defer unix.Close(r.pidfd)
		defer r.leaseDir.Close()
		stopWatching := r.watch()
		ended := awaitPidfd(ctx, r.pidfd)
		stopWatching()
		if !ended {
			r.pidLock.Close()
			return driver.Exit{}, ctx.Err()
		}
		r.proc.Wait() // it is a child if an earlier driver in this process started it
	}
	close(r.done)
	var x shim.Exited
	if b, err := os.ReadFile(filepath.Join(r.dir, shim.ExitFile)); err == nil && wire.Unmarshal(b, &x) == nil {
		return r.exit(status(&x)), nil
	}
	return r.exit(nil), nil
}

func (r *recovered) Reap(<-chan struct{}) time.Duration {
	r.free()
	return 0
}

// Reattach takes over an attached task of an earlier daemon from its shim, which has called shim.Verb on c.
// It returns the task's new streams. If the caller cannot use the task, it calls abandon and closes them.
func (d *Driver) Reattach(ctx context.Context, c *socket.Conn, id ids.Job, program int, h driver.Handle) (_ driver.Task, _ *ringbuf.Set, abandon func(), _ error) {
	select {
	case <-d.opened: // a shim may call before that
	case <-ctx.Done():
		return nil, nil, nil, context.Cause(ctx)
	}
	proc, err := os.FindProcess(c.Peer.PID)
	if err != nil {
		return nil, nil, nil, err
	}
	link, set, err := relink(ctx, c)
	if err != nil {
		return nil, nil, nil, err
	}
	t := d.newTask(id, "")
	t.proc, t.program, t.link, t.running = proc, program, link, true
	t.cg, t.pidLock = d.cg.find(proc.Pid, h.PastCPU), d.pids.holderOf(proc.Pid)
	t.limited = t.cg.hasLimits()
	t.recoverBinding(proc.Pid)
	return t, set, func() {
		d.processors.hold(t, unix.CPUSet{})
		link.Close()
		t.pidLock.Close()
	}, nil
}

// relink gives the shim of an earlier daemon a new link and new streams, and returns when it has switched to them.
func relink(ctx context.Context, c *socket.Conn) (*net.UnixConn, *ringbuf.Set, error) {
	link, theirs, err := newLink()
	if err != nil {
		return nil, nil, err
	}
	defer theirs.Close()
	set, files, err := ringbuf.New()
	if err != nil {
		link.Close()
		return nil, nil, err
	}
	defer ringbuf.Close(files)
	if err = c.Send(nil, append([]*os.File{theirs}, files...)...); err == nil {
		_, err = c.Recv(ctx)
	}
	if err != nil {
		link.Close()
		set.Close()
		return nil, nil, err
	}
	return link, set, nil
}

// awaitPidfd waits for the end of a process that is not a child; false if ctx
// ended first.
func awaitPidfd(ctx context.Context, fd int) bool {
	for ctx.Err() == nil {
		// Bounded, so that the end of ctx is seen.
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 500)
		if err != nil && err != unix.EINTR {
			return true
		}
		if n > 0 {
			return true
		}
	}
	return false
}
